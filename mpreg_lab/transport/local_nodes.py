"""The nodes in this process, which a client cannot tell from others by their addresses."""

from __future__ import annotations

from typing import Protocol

from mpreg_lab.protocol.messages import Member
from mpreg_lab.support.weak_set import WeakSet


class _Node(Protocol):
    @property
    def member(self) -> Member: ...


nodes_here = WeakSet[_Node]()


def is_here(member: Member) -> bool:
    """Return whether a node runs in this process. A later one of the same name and address has a higher generation."""
    own = [node.member for node in tuple(nodes_here)]
    return any(
        (each.name, each.url) == (member.name, member.url) and each.generation >= member.generation for each in own
    )

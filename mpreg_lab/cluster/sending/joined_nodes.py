"""Nodes from `mpreg-lab node --join` do not receive the program's functions, and can have others of their names."""

from __future__ import annotations

import weakref
from collections.abc import Collection, Mapping, Sequence

from mpreg_lab.cluster.launcher import Launcher
from mpreg_lab.node.functions import Function
from mpreg_lab.node.router import JOINED_NODES
from mpreg_lab.protocol.messages import Member
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.values.comparing.code_digest import are_unrelated, code_digest, code_in
from mpreg_lab.workflow.steps.resources import covers

from .guest_functions import difference, is_meant, offers_of
from .sent_functions import Registration


class JoinedNodes:
    """Warns once for each joined node that is left out, or has another function. Can be used on any thread."""

    def __init__(self, launcher: Launcher) -> None:
        self._launcher = launcher
        self._warned: set[tuple[NodeName, int]] = set()
        self._compared: dict[tuple[NodeName, int, FunctionName], weakref.ref[Registration] | None] = {}
        """The registration that each function of a node was last compared with. None: they have differed."""
        self._said: set[str] = set()

    def check(self, names: Collection[FunctionName], placed: Mapping[FunctionName, Registration]) -> None:
        """Warn if such a node would run one of these functions if it had it, or has another version of one."""
        for member in self._launcher.joined:
            self._compare(member, names, placed)
            if (member.name, member.generation) in self._warned:
                continue
            lacking = sorted({*names} - {info.name for info in member.functions})
            for name in lacking:
                found = placed.get(name)
                if found is not None and found.nodes is None and covers(member.resources, found.resources):
                    self._warned.add((member.name, member.generation))
                    text = f"{name}() does not run on node {member.name!r}. {JOINED_NODES}"
                    user_line().warn(text, is_doubt=False)
                    break

    def left_to_others(
        self, functions: Mapping[FunctionName, Function], members: Sequence[Member]
    ) -> set[FunctionName]:
        """Return the names that mean functions of some members, although the program has these unregistered ones."""
        joined = {member.name for member in self._launcher.joined}
        theirs = {info.name for member in members if member.name not in joined for info in member.functions}
        offers = offers_of(member for member in members if member.name in joined)
        for name in sorted(functions.keys() & offers.keys() - theirs):
            code = code_in(code_digest(functions[name]))
            if code and all(code_in(info.digest) == code for info in offers[name]):
                theirs.add(name)
            elif not is_meant(name, functions[name], offers[name]):
                theirs.add(name)
                if (text := difference(name, functions[name], offers[name])) and text not in self._said:
                    self._said.add(text)
                    user_line().warn(text)
        return theirs

    def _compare(self, member: Member, names: Collection[str], placed: Mapping[FunctionName, Registration]) -> None:
        for info in member.functions:
            key = member.name, member.generation, info.name
            own = placed.get(info.name) if info.name in names else None
            if own is None or (key in self._compared and ((last := self._compared[key]) is None or last() is own)):
                continue
            digest = code_digest(own.function)
            if digest and code_in(digest) == code_in(info.digest):
                self._compared[key] = weakref.ref(own)
                continue
            self._compared[key] = None
            has = f"node {member.name!r} has its own function {info.name!r}"
            if are_unrelated(digest, info.digest):
                text = f"{has}, which differs from yours. It only gets the steps that your nodes cannot run"
            else:
                text = f"{has}, which may differ from yours. Steps run either of them"
            user_line().warn(f"{text}. Rename one, or start that node with your version")

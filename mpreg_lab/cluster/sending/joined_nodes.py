"""Tells the user that nodes from `mpreg-lab node --join` do not receive the functions of the program."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from mpreg_lab.cluster.launcher import Launcher
from mpreg_lab.node.router import JOINED_NODES
from mpreg_lab.support.deprecation import user_line
from mpreg_lab.types import FunctionName, NodeName

from .sent_functions import Registration


class JoinedNodes:
    """Warns once for each node that has joined by itself and is left out. Can be used on any thread."""

    def __init__(self, launcher: Launcher) -> None:
        self._launcher = launcher
        self._warned: set[tuple[NodeName, int]] = set()

    def check(self, names: Collection[FunctionName], placed: Mapping[FunctionName, Registration]) -> None:
        """Warn if such a node would run one of these functions if it had it."""
        for member in self._launcher.joined:
            if (member.name, member.generation) in self._warned:
                continue
            lacking = sorted({*names} - {info.name for info in member.functions})
            for name in lacking:
                found = placed.get(name)
                if found is not None and found.nodes is None and found.resources <= {*member.resources}:
                    self._warned.add((member.name, member.generation))
                    text = f"{name}() does not run on node {member.name!r}. {JOINED_NODES}"
                    user_line().warn(text, is_doubt=False)
                    break

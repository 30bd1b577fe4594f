"""Raises if the calls of a `map` share a file that one of them changes, such as a scratch file.

Calls may make a missing file that all of them read, as with a download. Their code then tests whether it exists, and
only the first call of each slot can write it. They may also reuse a scratch file that is named after their slot.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import PurePath
from types import FunctionType
from typing import Any

from mpreg_lab.client.runs.code_versions import parts_without_data
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.effects import Effect, is_race
from mpreg_lab.errors import RunError
from mpreg_lab.protocol.messages import Member
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.workflow.steps.findings import Findings
from mpreg_lab.workflow.steps.output_codec import find

_MOST_PATHS = 100_000
"""An endless map forgets its files at this number. A shared one is soon seen again."""
_TESTS = frozenset(("exists", "is_file", "isfile"))
_LOCKS = re.compile(r"flock|lockf|\w*Lock|(\w+_)?(lock|LOCK)|filelock|portalocker")
_OF_THREAD = frozenset(("get_ident", "get_native_id", "current_thread"))
_OF_PROCESS = frozenset(("getpid", "current_process"))
_OF_MAKING = {Effect.READ, Effect.REPLACED, Effect.REMOVED, Effect.MADE}
"""A download can be written under another name first."""

_Call = tuple[int, int]


@dataclass
class _Use:
    """What the calls have done to one path. `first` is None if there are several."""

    first: _Call | None
    effects: set[Effect] = field(default_factory=set)
    writers: set[_Call] = field(default_factory=set)
    nodes: set[str | None] = field(default_factory=set)


class SharedFiles:
    """The files that the calls of one loop have reported so far.

    Args:
        members: Returns the nodes of the cluster.

    Attributes:
        has_race: Whether the order of the calls matters for a file.
    """

    def __init__(self, name: str, function: Any, members: Callable[[], Iterable[Member]]) -> None:
        self._members = members
        self._name = name
        self._function = function
        self._uses: dict[str, _Use] = {}
        self.has_race = False

    def error_for(self, run: RowRun, keys: Iterable[int]) -> RunError | None:
        """Read the findings of some calls that have ended, and return what to raise. A call can be read repeatedly."""
        if len(self._uses) > _MOST_PATHS:
            self._uses.clear()
        for key in keys:
            for findings in find(run.table.printed.get(key, ""), Findings):
                for path, effect in findings.files:
                    if self._is_disturbed(path, effect, (id(run), key), run.table.node[key]):
                        return RunError(
                            f"the calls of {self._name!r} run in parallel, but one has changed "
                            f"{PurePath(path).name!r}, and another has used it. Give each call its own file, as "
                            "tempfile.TemporaryDirectory() does, or pass n_jobs=1"
                        )
        return None

    def _is_disturbed(self, path: str, effect: Effect, call: _Call, node: str | None) -> bool:
        use = self._uses.setdefault(path, _Use(call))
        if use.first != call:
            use.first = None
        use.effects.add(effect)
        use.nodes.add(node)
        if effect not in (Effect.READ, Effect.APPENDED, Effect.LOGGED, Effect.DATABASE):
            use.writers.add(call)
        # A database orders its transactions itself. Whether these depend on each other shows only in the code.
        if use.first is not None or not is_race(use.effects - {Effect.DATABASE}):
            return False
        if self._belongs_to_slot(path, use):
            return False
        self.has_race = True
        if self._slots == 1 or Effect.LOGGED in use.effects or any(map(_LOCKS.fullmatch, self._names)):
            return False
        # A second call that makes a memory map erases the part that the first has filled.
        most_writers = 1 if Effect.MADE in use.effects else self._slots
        is_made_once = use.effects <= _OF_MAKING and len(use.writers) <= most_writers
        return not is_made_once or _TESTS.isdisjoint(self._names)

    def _belongs_to_slot(self, path: str, use: _Use) -> bool:
        """Whether the calls write a file anew, and name it after a process or a thread that runs one at a time."""
        if len(use.nodes) > 1 or Effect.READ in use.effects or not any(map(str.isdigit, path)):
            return False
        has_one_slot = use.nodes <= self._with_one_slot
        return not _OF_THREAD.isdisjoint(self._names) or (has_one_slot and not _OF_PROCESS.isdisjoint(self._names))

    @cached_property
    def _with_one_slot(self) -> set[str]:
        return {member.name for member in self._members() if member.slots == 1}

    @cached_property
    def _slots(self) -> int:
        return sum(member.slots for member in self._members())

    @cached_property
    def _names(self) -> set[str]:
        try:
            references = parts_without_data(self._function).references
        except Exception:  # noqa: BLE001  # It reads objects of the user.
            return set()
        return {name for each in references if type(each) is FunctionType for name in mentions(each.__code__).names}

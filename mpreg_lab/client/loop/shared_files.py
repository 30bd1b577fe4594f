"""Warns if the calls of a `map` share a file that one of them changes."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import PurePath

from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.effects import Effect, is_race
from mpreg_lab.protocol.messages import Member
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.workflow.steps.findings import Findings
from mpreg_lab.workflow.steps.output_codec import find

_MOST_PATHS = 100_000
"""An endless map forgets its files at this number. A shared one is soon seen again."""


class SharedFiles:
    """The files that the calls of one loop have reported so far.

    Args:
        members: Returns the nodes of the cluster.
    """

    def __init__(self, function: str, members: Callable[[], Iterable[Member]]) -> None:
        self._members = members
        self._function = function
        self._users: dict[str, tuple[int, int] | None] = {}
        """The only call that has used each path. None: there are several."""
        self._effects: dict[str, set[Effect]] = {}
        self.has_race = False

    def add(self, run: RowRun, keys: Iterable[int]) -> None:
        """Read the findings of some calls that have ended. A call can be added repeatedly."""
        if len(self._users) > _MOST_PATHS:
            self._users.clear()
            self._effects.clear()
        for key in () if self.has_race else keys:
            for findings in find(run.table.printed.get(key, ""), Findings):
                for path, effect in findings.files:
                    self._note(path, effect, (id(run), key))

    def _note(self, path: str, effect: Effect, call: tuple[int, int]) -> None:
        if self._users.setdefault(path, call) != call:
            self._users[path] = None
        effects = self._effects.setdefault(path, set())
        effects.add(effect)
        # A database orders its transactions itself. Whether these depend on each other shows only in the code.
        if self._users[path] is None and is_race(effects - {Effect.DATABASE}) and not self.has_race:
            self.has_race = True
            if sum(member.slots for member in self._members()) == 1:
                return
            warn_caller(
                f"the calls of {self._function!r} run in parallel, but one has changed {PurePath(path).name!r}, and "
                "another has used it. The results may differ from those of a plain loop. Give each call its own "
                "file, as tempfile.TemporaryDirectory() does, or pass n_jobs=1",
                RuntimeWarning,
            )

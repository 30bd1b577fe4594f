"""Looks into node processes, also while a function holds the GIL and keeps them from reporting its start."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from mpreg_lab.engine.calling import stacks
from mpreg_lab.node.execution.stack_probe import StackProbe
from mpreg_lab.node.node import Node
from mpreg_lab.types import NodeName, RunId

_EVERY_S = 0.5
_FIRST_ROUNDS = 2
_MOST_ROUNDS = 16


@dataclass
class _Silence:
    """For how many rounds a node with steps has given no sign of life, and after how many its journal is read."""

    seen_s: float
    rounds: int = 0
    patience: int = _FIRST_ROUNDS


class BlockedNodes:
    """Tells an entry node which steps its silent nodes are running. Implements StackSource.

    Args:
        probes: Returns the probes of the nodes that are running.
    """

    def __init__(self, entry: Node, probes: Callable[[], Mapping[NodeName, StackProbe]]) -> None:
        self._entry = entry
        self._probes = probes
        self._silences: dict[NodeName, _Silence] = {}

    def start(self) -> None:
        """Watch until the entry node stops."""
        stacks.sources.add(self)
        self._entry.background.spawn(self._watch())

    def stacks_of(self, run: RunId, key: int, node: NodeName) -> list[list[stacks.Place]]:
        probe = self._probes().get(node) if run in self._entry.runs else None
        return [] if probe is None else probe.stacks_of(run, key)

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(_EVERY_S)
            for node, probe in self._probes().items():
                if self._entry.router.steps_on(node):
                    self._check(node, probe.seen_s)
                else:
                    self._silences.pop(node, None)

    def _check(self, node: NodeName, seen_s: float) -> None:
        silence = self._silences.setdefault(node, _Silence(seen_s))
        if seen_s != silence.seen_s:
            if silence.rounds >= silence.patience:
                # It was not stuck. Reading a journal takes milliseconds, and each item may hold the GIL for as long.
                silence.patience = min(_MOST_ROUNDS, 2 * silence.rounds)
            silence.seen_s, silence.rounds = seen_s, 0
            return
        silence.rounds += 1
        # Again from time to time, because one such call can follow another without a sign of life.
        if silence.rounds % _MOST_ROUNDS == silence.patience % _MOST_ROUNDS:
            read = self._entry.sender.journal_of(node)
            if read is not None:
                self._entry.runs.note_starts(node, read())

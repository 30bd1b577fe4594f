"""The files behind a value that is built once and that later calls use."""

from __future__ import annotations

from mpreg_lab.protocol.file_states import Observed, unescaped

from . import hooks
from .ledger import Inputs, Ledger
from .states import changes_of


class KeptFiles:
    """The inputs of the call that has built the value."""

    def __init__(self, observed: Observed) -> None:
        self._untracked = observed.untracked
        states = [state.converted(unescaped) for state in observed.files if not state.is_output]
        self._inputs: Inputs = {(state.path, state.aspect): state for state in states if state.aspect != "directory"}

    def are_outdated(self) -> bool:
        """Whether the current call is observed, and one of the files has changed."""
        return bool(hooks.current_ledgers()) and any(map(changes_of, self._inputs.values()))

    def add_to_call(self) -> None:
        """Let the files count as inputs of the current call, if it is observed."""
        for ledger in hooks.current_ledgers():
            if isinstance(ledger, Ledger):
                ledger.inherit(self._inputs)
                ledger.untracked.update(dict.fromkeys(self._untracked))

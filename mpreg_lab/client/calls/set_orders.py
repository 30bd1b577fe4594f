"""Warns if the function of a loop, a future or a step uses the order of a set of which it has a copy.

It also warns of `hash` and `__subclasses__` on node processes. These entrances work on copies by definition, as joblib
does, so they go on. The magics keep such work in the notebook.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import CodeType, FunctionType, MethodType
from typing import Any

from mpreg_lab.cells.reading.set_search import MOST_PARTS, FoundSet, Reach, sets_in
from mpreg_lab.engine.calling.loop_batches import is_checked
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.types import ATOMS
from mpreg_lab.values.copies.reducers import CopyWarning
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.steps.wrappers import contents_of, layers_of, user_function

_MOST_KNOWN = 1000
_Given = frozenset[tuple[int | str, frozenset[FoundSet]]]
"""The arguments with sets, by their positions or keywords."""
_NO_SETS: _Given = frozenset()


class SetOrders:
    """Examines each function once for each way in which its arguments have sets."""

    def __init__(self) -> None:
        self._known: set[tuple[CodeType, _Given]] = set()

    def check(self, function: Any, arguments: Mapping[Any, Sequence[Any]], is_apart: Callable[[], bool]) -> None:
        """Warn about some calls of a function.

        Args:
            arguments: For each position or keyword, the values that the calls have there.
            is_apart: Returns whether they run in other processes, where variables and results are copies too.
        """
        if not arguments and type(function) is FunctionType and (function.__code__, _NO_SETS) in self._known:
            return  # The usual future.
        entry = _entry_of(function)
        if entry is None:
            return
        others = [(slot, values) for slot, values in arguments.items() if not ATOMS.issuperset(map(type, values))]
        given = frozenset((slot, found) for slot, values in others if (found := sets_in(values, MOST_PARTS)))
        if (entry.__code__, given) in self._known:
            return
        if len(self._known) >= _MOST_KNOWN:
            self._known.clear()
        self._known.add((entry.__code__, given))
        has_copies = is_apart()
        if given or has_copies:
            examples = [values[0] for _, values in others]
            for text in _warnings(function, entry, given, examples, is_apart=has_copies):
                warn_caller(text, CopyWarning, repeats=False)


def _entry_of(function: Any) -> FunctionType | None:
    """Return the user's function that receives the arguments."""
    entry = user_function(function)
    if type(entry) is not FunctionType:
        entry = next((vars(base)["__call__"] for base in type(entry).__mro__ if "__call__" in vars(base)), None)
    return entry if type(entry) is FunctionType and not is_library(entry.__globals__.get("__name__")) else None


def _warnings(function: Any, entry: FunctionType, given: _Given, examples: list[Any], *, is_apart: bool) -> list[str]:
    layers = list(layers_of(function))
    reach = Reach(
        [*layers, *(value for layer in layers for value in contents_of(layer)[1:]), *examples], [entry.__name__]
    )
    variables = [*reach.variables, *(("", layer) for layer in layers)] if is_apart else []
    found = [(name, sets) for name, value in variables if (sets := sets_in([value], MOST_PARTS))]
    of_process = _of_process([entry, *reach.functions]) if is_apart and not is_checked(entry) else []
    if not given and not found and not reach.makes_sets:
        return of_process
    from mpreg_lab.cells.reading.set_flow import SetFlow, warning_of  # Few functions need it.

    flow = SetFlow((), entry.__globals__)
    flow.add_functions([entry, *reach.functions])
    for name, sets in found:
        flow.add_variable(name, sets)
    parameters = _free_parameters(layers, entry)
    for slot, sets in given:
        flow.add_argument(entry, parameters.get(slot, str(slot)), sets)
    uses = [use for use in flow.uses() if use.can_mispair]
    returned = flow.returned_by(entry) if is_apart else set()
    crossing = [use for use in uses if any(isinstance(each, str) or each in returned for each in use.origins)]
    return [*of_process, *dict.fromkeys(map(warning_of, crossing))]


def _of_process(functions: list[FunctionType]) -> list[str]:
    found = []
    for function in dict.fromkeys(functions):
        if not {"hash", "__subclasses__"}.isdisjoint(mentions(function.__code__).names):
            from mpreg_lab.cells.reading.process_uses import ProcessUses  # Few functions need it.

            uses = ProcessUses((), function.__globals__, [function]).of_calls()
            found += [f"{function.__name__}() {use.reason}. {use.remedy}" for use in uses if use.remedy]
    return list(dict.fromkeys(found))


def _free_parameters(layers: list[Any], entry: FunctionType) -> dict[int | str, str]:
    """Return the parameter for each position of a call."""
    bound = int(layers[-1] is not entry)
    for layer in layers:
        if type(layer) is MethodType:
            bound += 1
        elif isinstance(layer, partial) and contents_of(layer)[0] is layer.func:  # Our wrappers pass the item first.
            bound += len(layer.args)
    return dict(enumerate(entry.__code__.co_varnames[bound : entry.__code__.co_argcount]))

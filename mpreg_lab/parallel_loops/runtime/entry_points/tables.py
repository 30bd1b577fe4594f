"""`apply` and `map` of pandas as loops. pandas itself calls our function for each item, and builds the result.

So only the items must be known ahead. They are predicted, and each is compared with what pandas really passes.

If a prediction is wrong, that is a conflict like any other, and the rest runs in the notebook. Where pandas would
replace the function by one of its own, the call is left alone.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from mpreg_lab.cells.reading import kinds
from mpreg_lab.parallel_loops.analysis.accesses import is_trivial
from mpreg_lab.parallel_loops.runtime.loop import LoopExecution
from mpreg_lab.parallel_loops.runtime.planning.meter import Stopwatch
from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.inspection.libraries import module_of

_FUNCTION, _ARGS, _KWARGS, _NAMED = "applied_function", "applied_args", "applied_kwargs", "with_group_name"


class Applied(NamedTuple):
    """A call of a method of pandas.

    Attributes:
        item: What its function receives: "value", "row", "column" or "group".
    """

    method: Any
    name: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    item: str
    total: int

    @property
    def targets(self) -> str:
        """The variables of its loop."""
        return "name, group" if self.item == "group" else self.item

    @property
    def value(self) -> str:
        """The expression for each result."""
        argument = f"{_NAMED}(group, name)" if self.item == "group" else self.item
        return f"{_FUNCTION}({argument}, *{_ARGS}, **{_KWARGS})"

    def variables_for(self, item: Any) -> dict[str, Any]:
        """Return the variables of an iteration."""
        if self.item != "group":
            return {self.item: item}
        # Cached iterations have the name of a DataFrame only once in their keys. The shallow copy lacks it.
        return {"name": item.name, "group": item.copy(deep=False) if "name" in vars(item) else item}

    def predicted(self, start: int, *, is_cached: bool) -> Iterator[Any]:
        """Yield the items that the function will probably receive, from a position on."""
        table = self.method.__self__
        if self.item == "row" and not self.kwargs.get("raw"):  # pandas passes one object again and again.
            if is_cached:  # The keys of cached iterations have these rows, whose dtype can differ.
                yield from (row for _, row in table.iloc[start:].iterrows())
            else:
                yield from adapter("pandas").separate_rows_of(table.iloc[start:])
            return
        items: list[Any] = []

        def record(item: Any, /, *_: Any, **__: Any) -> Any:
            items.append(item)
            return None if self.item == "group" else 0

        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            getattr(table, self.name.removeprefix("progress_"))(record, *self.args, **self.kwargs)
        yield from items[start:]


def is_method_of_table(method: Any) -> bool:
    """Whether a value is a method of a Series, a DataFrame or their groups."""
    owner = getattr(method, "__self__", None)
    names = {kind.__name__ for kind in type(owner).__mro__ if kind.__module__.startswith("pandas")}
    return not names.isdisjoint(("Series", "DataFrame", "SeriesGroupBy", "DataFrameGroupBy"))


def applied(method: Any, name: str, function: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Applied | None:
    """Describe a call. None: it has no loop over a function that may be slow."""
    # pandas knows many functions of these packages, and replaces them.
    is_known = (
        module_of(function).partition(".")[0] in ("builtins", "numpy", "pandas")
        or kinds.package_of(function) == "numpy"
    )
    if not callable(function) or isinstance(function, type | Mapping) or is_known or is_trivial(function):
        return None
    if kwargs.get("engine") is not None or kwargs.get("by_row") is False:
        return None
    table = method.__self__
    if type(table).__name__.endswith("GroupBy"):
        return Applied(method, name, args, kwargs, "group", table.ngroups)
    if table.ndim == 1 or "map" in name:
        return Applied(method, name, args, kwargs, "value", table.size)
    is_by_row = kwargs.get("axis", args[0] if args else 0) in (1, "columns")
    return Applied(method, name, args, kwargs, "row" if is_by_row else "column", table.shape[not is_by_row])


def private_variables(function: Any) -> dict[str, Any]:
    """Return the variables of the loop of a call. pandas tells the further arguments with the first item."""
    from mpreg_lab.parallel_loops.worker.work import with_name

    return {_FUNCTION: function, _ARGS: (), _KWARGS: {}, _NAMED: with_name}


def in_loop(
    function: Callable[..., Any], call: Applied, loop: LoopExecution, private: dict[str, Any]
) -> Callable[..., Any]:
    """Return what pandas calls in place of a function."""
    here = 0
    is_first = True
    called = function

    def logged(item: Any, /, *args: Any, **kwargs: Any) -> Any:
        with Stopwatch.all_paused():
            loop.logbook.begin(call.variables_for(item))
        result = function(item, *args, **kwargs)
        with Stopwatch.all_paused():
            loop.logbook.end([result])
        return result

    def each(item: Any, /, *args: Any, **kwargs: Any) -> Any:
        nonlocal here
        if here:
            here -= 1
            return called(item, *args, **kwargs)
        return after_stretch(item, args, kwargs)

    def each_alone(item: Any) -> Any:
        # Passing on arguments takes longer than a brief function does, even if there are none.
        nonlocal here
        if here:
            here -= 1
            return called(item)
        return after_stretch(item, (), {})

    def after_stretch(item: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        nonlocal here, is_first, called
        if loop.parallel_run is None:
            private.update({_ARGS: args, _KWARGS: kwargs})
            if loop.begins_in_parallel() if is_first else loop.goes_parallel_after_stretch(item):
                predicted = enumerate(
                    map(call.variables_for, call.predicted(loop.planner.done, is_cached=loop.nodes.use_cache))
                )
                loop.begin_run(predicted, source=None, is_predicted=True)
            is_first = False
        if (parallel_run := loop.parallel_run) is not None:
            # The run must end inside the method: pandas 2 sets an option there, and its reset would count as a change.
            try:
                is_replayed = parallel_run.peek() is not None and parallel_run.replay(call.variables_for(item))
            except BaseException as error:
                loop.end_run(error)
                raise
            loop.planner.done += is_replayed
            if not is_replayed or loop.planner.done == call.total:
                loop.end_run(None)
            if is_replayed:
                return loop.values.pop()
        here = loop.size - 1
        loop.begin_stretch()
        called = logged if loop.logbook.is_detailed else function
        result = called(item, *args, **kwargs)
        # Making a Series can be most of the work, and the notebook would have to make it again.
        loop.planner.results = [result] if type(result).__name__ == "Series" else []
        return result

    return each if call.args or call.kwargs else each_alone

"""The groups of `apply` in cache keys.

A group has the levels and the categories of its whole table, so one new group would outdate all others. The labels that
a group does not use are left out of its key, unless the function may see them. The function gets the group as it is.
"""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable
from functools import partial
from itertools import accumulate, takewhile
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.copies.class_rules import package_of
from mpreg_lab.values.inspection.bytecode import mentions, with_inner
from mpreg_lab.workflow.steps.wrappers import contents_of, layers_of

_SHOW_LEVELS = frozenset(
    (
        *("levels", "levshape", "codes", "set_levels", "set_codes", "to_xarray", "to_coo", "memory_usage", "nbytes"),
        *("info", "to_pickle", "to_hdf", "pickle", "getattr", "attrgetter", "methodcaller", "vars", "getsizeof"),
        *("RangeIndex", "start", "stop", "step", "type", "__class__", "repr", "_levels", "_codes", "dump", "dumps"),
    )
)
"""With these names, code can reach the unused labels of a MultiIndex, or tell a RangeIndex from its numbers."""
_SHOW_LEVELS_WITH = {"drop": "level", "unstack": "sort"}
"""The methods whose outcome depends on unused labels if they get this keyword."""
_IGNORE_LEVELS = sys.stdlib_module_names | {"mpreg_lab", "numpy", "pandas", "scipy", "sklearn", "statsmodels"}
_WITHOUT_VALUES = frozenset(("columns", "empty", "index", "shape", "size"))
"""The attributes of a table that do not lead to its values."""
_OF_LITERAL = frozenset(("LOAD_CONST", "BUILD_LIST", "LIST_EXTEND"))


class Sight(NamedTuple):
    """What a function may see of a group.

    Attributes:
        levels: Whether it may see the labels of a MultiIndex that the group does not use, or the class of the index.
        columns: The only columns that it reads. None: it may read all.
    """

    levels: bool = True
    columns: frozenset[str] | None = None


def visible_part(group: Any, sight: Callable[[], Sight]) -> Any:
    """Return a group without the labels that the function cannot see. If there are none, it is the same object."""
    pandas = sys.modules["pandas"] if package_of(type(group)) == "pandas" else None
    if pandas is None or type(group) not in (pandas.DataFrame, pandas.Series):
        return group
    index = group.index
    if type(index) is pandas.MultiIndex and not sight().levels:
        group = group.set_axis(_with_used_levels(index))
    elif type(index) is pandas.RangeIndex and not sight().levels:
        group = group.set_axis(_without_range(index))
    if group.ndim == 1 and group.name is not None and not sight().levels:
        group = group.rename(None)  # The label replaces it. Only groups that travel apart have kept it.
    if group.ndim == 1 or group.columns.inferred_type != "string":
        return group
    for position, (name, dtype) in enumerate(group.dtypes.items()):
        if type(dtype) is pandas.CategoricalDtype and (read := sight().columns) is not None and name not in read:
            group = group.copy(deep=False)
            group.isetitem(position, group.iloc[:, position].array.remove_unused_categories())
    return group


def sight_of(function: Any) -> Sight:
    """Return what a function may see. That is everything, unless `apply` has wrapped it for groups."""
    if type(function) is not partial or getattr(function.func, "takes_groups", None) is not True:
        return Sight()
    parts = Parts(only_references, for_cache=True).add("the function", function)
    codes = [part.value for part in parts.found if type(part.value) is CodeType]
    found = list(map(mentions, codes))
    *wrappers, inner = layers_of(function)
    if not found or any(each.computes_names for each in found):
        return Sight()
    names = {name for each in found for name in (*each.names, *each.in_texts)}
    sees_levels = not _SHOW_LEVELS.isdisjoint(names) or not parts.libraries <= _IGNORE_LEVELS
    keywords = names.union(*map(_keywords_in, codes))
    sees_levels |= any(name in names and keyword in keywords for name, keyword in _SHOW_LEVELS_WITH.items())
    if type(inner) is FunctionType and all(map(_passes_item_first, wrappers)):
        return Sight(sees_levels, _columns_read_by(inner.__code__))
    return Sight(sees_levels)


def _keywords_in(code: CodeType) -> set[str]:
    """The keywords of a call are a tuple among the constants."""
    tuples = [each for inner in with_inner(code) for each in inner.co_consts if type(each) is tuple]
    return {name for each in tuples for name in each if type(name) is str}


def _with_used_levels(index: Any) -> Any:
    # `remove_unused_levels` can change the order of a level, which `unstack` shows.
    numpy = sys.modules["numpy"]
    levels = []
    codes = []
    for level, own in zip(index.levels, index.codes, strict=True):
        used = numpy.unique(own[own >= 0])
        levels.append(_without_range(level.take(used)))
        codes.append(numpy.where(own < 0, -1, used.searchsorted(own)))
    return type(index)(levels, codes, names=index.names, verify_integrity=False)


def _without_range(index: Any) -> Any:
    """A group has a RangeIndex only while its whole table is sorted."""
    pandas = sys.modules["pandas"]
    return pandas.Index(index.to_numpy(), name=index.name) if type(index) is pandas.RangeIndex else index


def _passes_item_first(wrapper: Any) -> bool:
    """Whether a wrapper is one of `apply`, or only adds keywords."""
    return type(wrapper) is partial and (not wrapper.args or contents_of(wrapper)[0] is not wrapper.func)


def _columns_read_by(code: CodeType) -> frozenset[str] | None:
    """Return the columns that code takes from its first argument by their names. None: it uses it in other ways too."""
    if not code.co_argcount:
        return None
    group = code.co_varnames[0]
    if group in (*code.co_cellvars, *mentions(code).in_texts) or {"locals", "vars"} & set(code.co_names):
        return None
    steps = list(dis.get_instructions(code))
    columns: set[str] = set()
    for at, step in enumerate(steps):
        # Since Python 3.13, one instruction can load two variables.
        *earlier, last = _values_of(step) if step.opcode in dis.haslocal else (None,)
        if group in earlier:
            return None
        if last != group:
            continue
        before = step if earlier else steps[at - 1]
        taken = _columns_taken(before, steps[at + 1 :]) if "LOAD_FAST" in step.opname else None
        if taken is None:
            return None
        columns.update(taken)
    return frozenset(columns)


def _columns_taken(before: dis.Instruction, after: list[dis.Instruction]) -> list[str] | None:
    """Return the columns in `len(group)`, `group.a`, `group["a"]` or `group[["a", "b"]]`. None for any other use."""
    first = after[0]
    if first.opname in ("PRECALL", "CALL"):
        return [] if (before.opname, before.argval, first.arg) == ("LOAD_GLOBAL", "len", 1) else None
    if first.opname == "LOAD_ATTR":
        is_of_table = first.argval.startswith("_") or hasattr(sys.modules["pandas"].DataFrame, first.argval)
        return [first.argval] if first.argval in _WITHOUT_VALUES or not is_of_table else None
    literal = list(takewhile(lambda step: step.opname in _OF_LITERAL, after))
    heights = list(accumulate(dis.stack_effect(step.opcode, step.arg) for step in literal))
    last = after[len(literal)]
    is_subscript = last.opname == "BINARY_SUBSCR" or (last.opname, last.argrepr) == ("BINARY_OP", "[]")
    if not is_subscript or not literal or min(heights) < 1 or heights[-1] != 1:
        return None  # The group is not what is indexed, as in `[group][0]`.
    names = [name for step in literal if step.opname == "LOAD_CONST" for name in _values_of(step)]
    return names if set(map(type, names)) == {str} else None


def _values_of(step: dis.Instruction) -> tuple[Any, ...]:
    return step.argval if type(step.argval) is tuple else (step.argval,)

"""Exports of a workflow as text: in the notation, and as a Python script."""

from __future__ import annotations

import ast
import builtins
import inspect
import keyword
import math
import re
import sys
import unicodedata
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from graphlib import TopologicalSorter
from itertools import islice, pairwise
from types import ModuleType
from typing import Any

import msgspec

from mpreg_lab.cells.reading.scopes import assigned_names, free_names
from mpreg_lab.errors import WorkflowError
from mpreg_lab.support.parsing import parse_expression
from mpreg_lab.types import StepName
from mpreg_lab.workflow.model import (
    EACH,
    MAX_DEPTH,
    OPTION_DEFAULTS,
    Attr,
    Group,
    GrowingWorkflow,
    Ref,
    Step,
    Workflow,
    inputs_of,
    with_references,
)
from mpreg_lab.workflow.plan import SENT_FUNCTION, expression_of, map_steps
from mpreg_lab.workflow.steps.blocks import AFTER, UNPACKS, body_of, without_waits
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.step_options import STEP_OPTIONS, StepOption

from .withheld import Withheld

GATE = "after "
"""The beginning of the name of a step that only waits, so that others can wait for this one step."""
_VERSION = re.compile(r"^(\w+) \(\d+\)")
_NEEDS = "\n# From the notebook:"
_MOST_ITEMS = 1000


def described_cell(text: str, variables: Mapping[str, object]) -> str:
    """Return a cell with the variables that it uses. Its steps keep this, as they cannot be turned back into it."""
    lines, missing = [], []
    for name, value in variables.items():
        if isinstance(value, ModuleType):
            lines.append(f"import {value.__name__} as {name}")
        elif _is_small_literal(value):
            lines.append(f"{name} = {_text(value)}")
        else:
            missing.append(name)
    return "\n".join([" ".join([text + _NEEDS, *missing]), *lines, ""])


def _is_small_literal(value: object) -> bool:
    parts: list[Any] = [value]
    for part in islice(parts, _MOST_ITEMS):
        if type(part) in (list, tuple, set, dict):
            parts += islice(part.items() if type(part) is dict else part, _MOST_ITEMS)
        elif type(part) not in (type(None), bool, int, float, str) or sys.getsizeof(part) > _MOST_ITEMS:
            return False
    return len(parts) < _MOST_ITEMS


def _cell_of(workflow: Workflow) -> tuple[str, list[str]] | None:
    """Return the text of `described_cell` if a step has it, and the variables that it lacks."""
    for step in _all_steps(workflow).values():
        function = expression_of(step) or body_of(step.args[0] if step.args else None)
        if function is not None and _NEEDS in (function.__doc__ or ""):
            text, _, rest = str(function.__doc__).rpartition(_NEEDS)
            missing, _, variables = rest.partition("\n")
            return variables + text.strip("\n") + "\n", missing.split()
    return None


def to_notation(workflow: Workflow, *, secrets: bool = False) -> str:
    """Return the workflow in the notation, which `parse_workflow` can parse.

    Arguments may be references, None, booleans, numbers, strings, bytes, and lists, tuples, sets and dicts of them. The
    members of a fan-out may have different values. They may have different references only if these are, in order, the
    members of another fan-out. Expressions with results keep the names of their variables. A cell with other
    statements is returned as it was written.

    Args:
        secrets: Whether to write secrets. Otherwise, the text has the names of variables, which `parse_workflow` needs.

    Raises:
        WorkflowError: If the notation cannot express a part of the workflow.
    """
    text = _notation(workflow)
    return text if secrets else Withheld()(text)


def _notation(workflow: Workflow) -> str:
    if cell := _cell_of(workflow):
        return cell[0]
    workflow = map_steps(workflow, lambda step: msgspec.structs.replace(step, kwargs=without_waits(step.kwargs)))
    return _Notation(_with_named_waits(workflow)).text()


def _with_named_waits(workflow: Workflow) -> Workflow:
    """Return a workflow without gates, in which each `after` has the names of lines."""
    steps = _all_steps(workflow)
    if not any(step.after for step in steps.values()):
        return workflow
    gates = {name for name, step in steps.items() if name.startswith(GATE) and step.function == SENT_FUNCTION}
    lines = {member: group.name for group in workflow.groups for member in group.steps}

    def awaited(step: Step) -> Iterator[StepName]:
        for name in step.after:
            # An earlier run has ended. The notation cannot say that an item waits for another one.
            if isinstance(name, str) and lines.get(name, name) != lines.get(step.name):
                yield from awaited(steps[name]) if name in gates else [lines.get(name, name)]

    workflow = msgspec.structs.replace(workflow, steps=tuple([s for s in workflow.steps if s.name not in gates]))
    return map_steps(workflow, lambda step: msgspec.structs.replace(step, after=tuple(dict.fromkeys(awaited(step)))))


class _Notation:
    """Writes the steps of a workflow as lines of the notation."""

    def __init__(self, workflow: Workflow) -> None:
        self._workflow = workflow
        fan_outs = workflow.fan_outs if isinstance(workflow, GrowingWorkflow) else ()
        self._fan_outs = {each.step.name: each for each in fan_outs}
        self._steps = _all_steps(workflow)
        self._names: set[str] = {*self._steps} | {group.name for group in workflow.groups}
        self._group_of = {name: group for group in workflow.groups for name in group.steps}
        self._used = {ref.step for step in self._steps.values() for ref in inputs_of(step)}
        self._used |= {self._group_of[name].name for name in self._used & self._group_of.keys()}
        self._used |= {fan_out.items for fan_out in fan_outs}
        awaited = dict.fromkeys(str(name) for step in self._steps.values() for name in step.after)
        unnamed = [name for name in awaited if not _is_name(_variable(name))]
        self._given = {name: _fresh(f"done_{number}", self._names) for number, name in enumerate(unnamed, 1)}
        """A name for each line that has none, and that others wait for."""
        for step in self._steps.values():
            if (unpacked := _unpacked(step)) is not None and unpacked[1] in self._given:
                self._given[unpacked[1]] = _variable(step.name)

    def _after(self, step: Step) -> str:
        names = [self._given.get(str(name)) or _variable(str(name)) for name in step.after]
        return f" | after({', '.join(names)})" if names else ""

    def text(self) -> str:
        """Return all lines."""
        lines = {self._given.get(name, name): value for name, value in self._values().items()}
        order: Iterable[str] = lines
        if self._fan_outs:  # They are listed after all other steps, even after those that use them.
            uses = {name: [used for used in _used(parse_expression(lines[name])) if used in lines] for name in lines}
            order = TopologicalSorter(uses).static_order()
        # A line without a name in the text is named after its call.
        unused = self._names - self._used - self._given.keys()
        unnamed = {name for name in unused if not _is_name(name) and _is_source(name, lines.get(name, ""))}
        returns = self._workflow.returns
        returned = unnamed & {*(returns or ())}
        text = [
            lines[name] if name in unnamed else f"{_plain(name) if name in self._names else name} = {lines[name]}"
            for name in order
            if name not in returned
        ]
        if returns is not None:
            last = [lines[name] if name in returned else self._given.get(name, name) for name in returns]
            text.append(", ".join(last) + "," * (len(last) == len(returned) == 1) or "()")
        return with_needs_first("\n".join(text) + "\n")

    def _values(self) -> dict[str, str]:
        """Return the right side of each line, by its left side."""
        lines: dict[str, str] = {}
        waiting = list(self._workflow.groups)

        def write_group() -> None:
            group = waiting.pop(0)
            members = [self._steps[name] for name in group.steps]
            lines[group.name] = _fan_out(group, members, self._workflow, self._names)
            lines[group.name] += self._after(members[0]) if members else ""

        for name, step in self._steps.items():
            if name in self._fan_outs and not self._is_inner(name):
                if not (variables := self._fan_outs[name].variables):
                    raise WorkflowError(
                        "a fan-out over a result can only be exported if it was written in the notation"
                    )
                lines[name] = f"[{self._call(step, variables)} {self._fan_outs[name].loops}]{self._after(step)}"
            elif (unpacked := _unpacked(step)) is not None:
                targets, whole = unpacked
                lines[targets] = self._call(self._steps[whole]) if self._is_inner(whole) else _plain(whole)
                lines[targets] += self._after(self._steps[whole]) if self._is_inner(whole) else ""
            elif name not in self._group_of and not self._is_inner(name):
                lines[name] = self._call(step) + self._after(step)
            # This includes empty fan-outs before this one, as they have no steps.
            while self._group_of.get(name) in waiting:
                write_group()
        while waiting:
            write_group()
        return lines

    def _is_inner(self, name: str) -> bool:
        """Whether a step is a part of an argument. Its name is the source code of this part."""
        step = self._steps.get(StepName(name))
        if step is None or name in self._group_of or _is_name(name) or name not in self._used:
            return False
        return expression_of(step) is not None or name.startswith(f"{step.function}(")

    def _call(self, step: Step, variables: Sequence[str] = ()) -> str:
        """Return the call or expression. The variables are those of a fan-out over a result."""

        def written(ref: Ref) -> Ref:
            is_item = ref.path[:1] == (EACH,)
            if self._is_inner(ref.step) and (ref.step in self._fan_outs or not is_item):
                return Ref(self._call(self._steps[ref.step], variables))
            if not is_item:
                return ref
            if len(variables) == 1:
                return Ref(variables[0], ref.path[1:])
            return Ref(variables[ref.path[1]], ref.path[2:])  # type: ignore[index]  # the position in the item

        if (expression := expression_of(step)) is None:
            return _call(step, list(map(_text, _values(with_references(step, written)))), self._names)
        options = _options(map(_text, _values(msgspec.structs.replace(step, args=(), kwargs={}))))
        return f"({expression.__name__}){options}" if options else expression.__name__


def _unpacked(step: Step) -> tuple[str, StepName] | None:
    """For a step of a line such as `a, b = f()`, return the text before the `=`, and the step that is unpacked."""
    expression = expression_of(step)
    if expression is None or not expression.__name__.endswith(UNPACKS):
        return None
    if type(whole := step.args[1]) is not Ref:
        raise WorkflowError("a fan-out that is unpacked cannot be exported. Give it a name", step=step.name)
    return expression.__name__.removesuffix(UNPACKS), whole.step


def _is_source(name: str, line: str) -> bool:
    """Whether the name of a step is the source code of its call or expression, and not one that a user has chosen."""
    start = name.partition("(")[0] + "(" if "(" in name else name.removesuffix("…")
    return line.startswith((start, f"[{start}", f"({start}"))


def _all_steps(workflow: Workflow) -> dict[StepName, Step]:
    """Return the steps by name, and then the templates of fan-outs over results."""
    fan_outs = workflow.fan_outs if isinstance(workflow, GrowingWorkflow) else ()
    return {step.name: step for step in (*workflow.steps, *(fan_out.step for fan_out in fan_outs))}


def with_needs_first(text: str, known: Collection[str] = ()) -> str:
    """Return a text in which each line follows those whose names it uses. The steps of a workflow can have any order.

    The text itself is returned if it has that order, if its lines need each other, or if it is invalid.

    Args:
        known: The names that have a value before the first line.
    """
    try:
        statements = ast.parse(text).body
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return text
    counts = Counter(name for each in statements for name in assigned_names(each))
    lines = [each for each in statements if isinstance(each, ast.Assign | ast.Expr)]
    makers = {name: each for each in lines for name in assigned_names(each) if counts[name] == 1 and name not in known}
    needs: dict[ast.stmt, list[ast.stmt]] = {
        each: [makers[name] for name in _used(each.value) if makers.get(name, each) is not each] for each in lines
    }
    done: dict[ast.stmt, None] = {}
    waiting: set[ast.stmt] = set()
    todo = statements[::-1]
    while todo:
        each = todo.pop()
        missing = [maker for maker in needs.get(each, ()) if maker not in done]
        if not missing:
            done[each] = None
        elif each in waiting:
            return text
        else:
            waiting.add(each)
            todo += each, *reversed(missing)
    if not waiting:
        return text
    rows = text.split("\n")
    starts = {each: min(part.lineno for part in (each, *getattr(each, "decorator_list", ()))) for each in done}
    if any(above.end_lineno == starts[below] for above, below in pairwise(statements)):
        return text  # Exports have no semicolons.
    return "".join(f"{row}\n" for each in done for row in rows[starts[each] - 1 : each.end_lineno])


def _used(value: ast.expr) -> list[str]:
    """Return the names that an expression reads at once, except those of functions, which steps can have too."""
    functions = {call.func for call in ast.walk(value) if isinstance(call, ast.Call)}
    return [] if isinstance(value, ast.Lambda) else [name.id for name in free_names(value) if name not in functions]


def _values(step: Step) -> list[Any]:
    """Return all values that may differ between the members of a fan-out, in the order that `_call` expects."""
    resources: Any = tuple(sorted(step.resources))
    resources = resources[0] if len(resources) == 1 else resources
    options = [getattr(step, value.field) for _, option in _after_bars() for value in option.values]
    return [*step.args, *step.kwargs.values(), resources, *options]


def _call(step: Step, texts: Sequence[str], names: set[str]) -> str:
    root, *fields = step.function.split(".")
    if not all(map(_is_name, (root, *fields))) or (fields and root in names):
        raise WorkflowError(
            f"the notation cannot call {step.function!r}, because it is not a plain or dotted name", step=step.name
        )
    remaining = iter(texts)
    positional = list(islice(remaining, len(step.args)))
    keywords = [
        f"{key}={text}" if _is_name(key) else f"**{{{key!r}: {text}}}"
        for key, text in zip(step.kwargs, islice(remaining, len(step.kwargs)), strict=True)
    ]
    return f"{step.function}({', '.join([*positional, *keywords])})" + _options(remaining)


def _options(remaining: Iterator[str]) -> str:
    """Return the resources and options that follow a call."""
    call = ""
    if (resources := next(remaining)) != "()":
        call += f" @ {resources}"
    for name, option in _after_bars():
        value, *others = islice(remaining, len(option.values))
        keywords = zip(option.keywords.items(), others, strict=True)
        given = [f"{key}={text}" for (key, each), text in keywords if not _is_default(each.field, text)]
        if given or not _is_default(option.value.field, value):
            call += f" | {name}({', '.join(given if option.is_switch else [value, *given])})"
    return call


def _after_bars() -> list[tuple[str, StepOption]]:
    """Return the options that are written after `|`. Resources follow `@`."""
    return [(name, option) for name, option in STEP_OPTIONS.items() if name != "resources"]


def _is_default(field: str, text: str) -> bool:
    return text.removesuffix(".0") == _text(OPTION_DEFAULTS[field]).removesuffix(".0")


def _fan_out(group: Group, members: Sequence[Step], workflow: Workflow, names: set[str]) -> str:
    if not members:
        return f"[{group.name}() for {_fresh('_', names)} in ()]"
    first = members[0]
    for i, step in enumerate(members):
        if step.name != f"{group.name}[{i}]" or _shape(step) != _shape(first):
            raise _unlike(group, step)
    columns = list(zip(*map(_values, members), strict=True))
    texts = [[_text(value) for value in column] for column in columns]
    call = [column[0] for column in texts]
    varying = [i for i, column in enumerate(texts) if len(set(column)) > 1]
    taken = {*names, first.function.split(".")[0]}
    if not varying:
        return f"[{_call(first, call, names)} for {_fresh('_', taken)} in [None] * {len(members)}]"
    variables: list[str] = []
    for n, i in enumerate(varying):
        variables.append(_fresh(_parameter(group, columns[i]) or f"x{n}", {*taken, *variables}))
        call[i] = variables[-1]
    iterable = _tuples([texts[i] for i in varying])
    if any(_has_reference(value) for i in varying for value in columns[i]):
        run = _run_through(columns[varying[0]], workflow) if len(varying) == 1 else None
        if run is None:
            raise _unlike(group, members[1])
        iterable, path = run
        call[varying[0]] += path
    return f"[{_call(first, call, names)} for {', '.join(variables)} in {iterable}]"


def _parameter(group: Group, values: tuple[Any, ...]) -> str | None:
    """Return the name of the parameter with these values."""
    return next((name for name, known in group.parameters.items() if known == values and _is_name(name)), None)


def _shape(step: Step) -> tuple[object, ...]:
    # A switch takes no value, so it cannot use a loop variable.
    switches = (getattr(step, option.value.field) for option in STEP_OPTIONS.values() if option.is_switch)
    return step.function, len(step.args), tuple(step.kwargs), step.after, *switches


def _tuples(columns: Sequence[Sequence[str]]) -> str:
    rows = (", ".join(row) for row in zip(*columns, strict=True))
    return f"[{', '.join(rows if len(columns) == 1 else (f'({row})' for row in rows))}]"


def _run_through(values: Sequence[Any], workflow: Workflow) -> tuple[str, str] | None:
    """If the references are the members of a fan-out in order, return its name and the path into each result."""
    if any(type(value) is not Ref or value.path != values[0].path for value in values):
        return None
    steps = tuple(ref.step for ref in values)
    name = next((group.name for group in workflow.groups if group.steps == steps), None)
    return (_variable(name), _path(values[0])) if name else None


def _has_reference(value: object) -> bool:
    if isinstance(value, dict):
        return any(map(_has_reference, value.values()))
    if isinstance(value, (list, tuple, set)):
        return any(map(_has_reference, value))
    return type(value) is Ref


def _text(value: Any) -> str:
    if value is None or type(value) in (bool, int, str, bytes):
        return repr(value)
    if type(value) is float:
        # Python has no literals for infinity and NaN, but parses a number that is too large as infinity.
        return (
            repr(value) if math.isfinite(value) else "1e999 - 1e999" if value != value else f"{'-' * (value < 0)}1e999"
        )
    if type(value) is Ref:
        return _variable(value.step) + _path(value)
    if type(value) is dict:
        return f"{{{', '.join(f'{_text(key)}: {_text(item)}' for key, item in value.items())}}}"
    if type(value) not in (list, tuple, set):
        raise WorkflowError(f"a {type(value).__name__} cannot be written in the notation. Pass it in a variable")
    items = ", ".join(map(_text, value))
    if type(value) is list:
        return f"[{items}]"
    if type(value) is set:
        return f"{{{items or '*()'}}}"
    return f"({items},)" if len(value) == 1 else f"({items})"


def _path(ref: Ref) -> str:
    return "".join(f".{_plain(part.name)}" if isinstance(part, Attr) else f"[{part!r}]" for part in ref.path)


def _fresh(name: str, taken: set[str]) -> str:
    while name in taken:
        name += "_"
    return name


def _variable(step: str) -> str:
    """Return the name by which a cell refers to a step: `df` for the version `df (1)`."""
    return _VERSION.sub(r"\1", step)


def _plain(name: str) -> str:
    name = _variable(name)
    if not _is_name(name):
        raise WorkflowError(f"the notation needs plain names, but {name!r} is not one. Rename it")
    return name


def _is_name(text: str) -> bool:
    # Python normalises identifiers.
    return text.isidentifier() and not keyword.iskeyword(text) and unicodedata.normalize("NFKC", text) == text


def _unlike(group: Group, step: Step) -> WorkflowError:
    return WorkflowError(
        f"the fan-out {group.name!r} cannot be written as one line, because {step.name!r} differs from its first step",
        step=step.name,
    )


# --- Python -------------------------------------------------------------------------------------------------------


def python_script(workflow: Workflow, doubts: Sequence[str] = (), *, secrets: bool = False) -> str:
    """Return a script that defines `workflow`, and runs it when started from the command line.

    Args:
        doubts: The warnings of its run. The script repeats them, because it lacks the functions that they come from.
        secrets: Whether to write secrets. Otherwise, the script reads them from environment variables.

    Raises:
        WorkflowError: If an argument cannot be written as a Python literal. Names the step and the argument.
    """
    if any(step.after and step.name.startswith(GATE) for step in workflow.steps):
        workflow = _with_named_waits(workflow)
    withheld = None if secrets else Withheld()
    expressions = [step for step in _all_steps(workflow).values() if expression_of(step) is not None]
    if cell := _cell_of(workflow):
        functions = {step.function.partition(".")[0] for step in _all_steps(workflow).values()}
        functions -= {name for step in expressions for name in inspect.signature(step.args[0]).parameters}
        functions -= {name for step in _all_steps(workflow).values() for name in step.kwargs}
        for name in sorted({*cell[1]} - functions):
            raise WorkflowError(
                f"the cell uses {name!r}, for which Python has no literal. Define or load it in the cell"
            )
    if cell or expressions or isinstance(workflow, GrowingWorkflow):
        text = _notation(workflow) if withheld is None else withheld(_notation(workflow))
        quoted = repr(text) if '"""' in text else f'r"""\n{text}"""'
        names = _variables(() if cell else expressions, withheld.names if withheld else ())
        lines = [f"workflow = parse_workflow(text, {names}).workflow"]
        if workflow.keep != "all":
            lines.append(f"workflow = workflow.keeping({workflow.keep!r})")
        return _script("parse_workflow", [f"text = {quoted}", *_without(withheld, lines)], doubts, withheld)
    uses_group = ["Group, "] if workflow.groups else []
    uses_ref = ["Ref, "] if any(map(inputs_of, workflow.steps)) else []
    parts = ["    [", *(f"        {_step(step)}," for step in workflow.steps), "    ],"]
    if workflow.returns is not None:
        parts.append(f"    returns={_tuple(map(repr, workflow.returns))},")
    if workflow.groups:
        parts.append(f"    groups=[{', '.join(map(_group, workflow.groups))}],")
    if workflow.name:
        parts.append(f"    name={workflow.name!r},")
    if workflow.keep != "all":
        parts.append(f"    keep={workflow.keep!r},")
    imports = f"{''.join(uses_group)}{''.join(uses_ref)}Step, Workflow"
    return _script(imports, _without(withheld, ["workflow = Workflow(", *parts, ")"]), doubts, withheld)


def _without(withheld: Withheld | None, lines: list[str]) -> list[str]:
    return lines if withheld is None else [withheld("\n".join(lines))]


def _variables(expressions: Iterable[Step], secrets: Iterable[str]) -> str:
    """Return a dict of the secrets, and of the variables in expressions that are not results, with their literals."""
    values = {repr(name): name for name in secrets}
    for step in expressions:
        for name, value in zip(inspect.signature(step.args[0]).parameters, step.args[1:], strict=True):
            if _is_name(name) and not _has_reference(value) and value is not getattr(builtins, name, None):
                values[repr(name)] = _literal(value, step, repr(name))
    return _container(dict, [*values, *values.values()])


def _script(imports: str, lines: Iterable[str], doubts: Sequence[str], withheld: Withheld | None) -> str:
    warnings = [f"The exported run has warned: {Mask().message(doubt)}" for doubt in doubts]
    secrets = [f'{name} = os.environ["{name.upper()}"]' for name in (withheld.names if withheld else ())]
    return "\n".join(
        [
            '"""A workflow that was exported from a run. Run it on a cluster: python FILE ws://HOST:PORT"""',
            "",
            *(["import os"] if secrets else []),
            "import sys",
            "",
            f"from mpreg_lab import Client, {imports}",
            "",
            *(["# The export has left out these secrets.", *secrets, ""] if secrets else []),
            *lines,
            "",
            'if __name__ == "__main__":',
            *(f"    print({text!r}, file=sys.stderr)" for text in warnings),
            "    with Client(sys.argv[1]) as client:",
            "        print(client.run(workflow).results)",
            "",
        ]
    )


def _group(group: Group) -> str:
    parameters = f", {group.parameters!r}" if group.parameters else ""
    return f"Group({group.name!r}, {_tuple(map(repr, group.steps))}{parameters})"


def _step(step: Step) -> str:
    parts = [repr(step.name), repr(step.function)]
    if step.args:
        parts.append(_tuple(_literal(value, step, f"argument {i}") for i, value in enumerate(step.args, 1)))
    if step.kwargs:
        pairs = [
            f"{key!r}: {_literal(value, step, f'argument {key!r}')}"
            for key, value in without_waits(step.kwargs).items()
        ]
        if AFTER in step.kwargs:
            pairs.append(f"{AFTER!r}: {_literal([Ref(ref.step) for ref in step.kwargs[AFTER]], step, AFTER)}")
        parts.append(f"kwargs={{{', '.join(pairs)}}}")
    if step.resources:
        parts.append(f"resources={sorted(step.resources)!r}")
    if step.after:
        parts.append(f"after={_literal(list(step.after), step, 'after')}")
        parts += [] if step.outdated_by_after else ["outdated_by_after=False"]
    for name, default in OPTION_DEFAULTS.items():
        if (value := getattr(step, name)) != default:
            parts.append(f"{name}={_literal(value, step, name) if name == 'on_error' else _option(value)}")
    return f"Step({', '.join(parts)})"


def _option(value: object) -> str:
    return _number(value) if isinstance(value, float) else repr(value)


def _literal(value: Any, step: Step, argument: str, depth: int = 0) -> str:
    kind = type(value)
    if value is None or kind in (bool, int, str, bytes):
        return repr(value)
    if kind is float:
        return _number(value)
    if (
        kind is Ref
        and value.run is None
        and not (value.otherwise is not None and any(type(part) is Attr for part in value.path))
    ):
        return _ref(value)
    if kind in (dict, list, tuple, set, frozenset) and depth <= MAX_DEPTH:
        parts = [*value, *value.values()] if kind is dict else value
        texts = [_literal(part, step, argument, depth + 1) for part in parts]
        return _container(kind, texts)
    what = "a circular reference" if depth > MAX_DEPTH else f"a value of type {kind.__name__}"
    function = "its function" if step.function == SENT_FUNCTION else step.function
    raise WorkflowError(
        f"step {step.name!r}: {argument} of {function} contains {what}, for which Python has no literal. "
        "Load the value in a separate step",
        step=step.name,
    )


def _container(kind: type, items: list[str]) -> str:
    if kind is tuple:
        return _tuple(items)
    if kind is dict:
        half = len(items) // 2
        return f"{{{', '.join(f'{key}: {item}' for key, item in zip(items[:half], items[half:], strict=True))}}}"
    inside = ", ".join(items)
    if kind is list:
        return f"[{inside}]"
    braces = f"{{{inside}}}" if items else ""
    return braces or "set()" if kind is set else f"frozenset({braces})"


def _number(value: float) -> str:
    return repr(value) if math.isfinite(value) else f'float("{value}")'


def _ref(ref: Ref) -> str:
    if ref.otherwise is not None:
        return f"Ref({ref.step!r}, {ref.path!r}, {ref.otherwise!r})"
    return f"Ref({ref.step!r})" + "".join(f".attr({p.name!r})" if type(p) is Attr else f"[{p!r}]" for p in ref.path)


def _tuple(items: Iterable[str]) -> str:
    texts = list(items)
    return f"({texts[0]},)" if len(texts) == 1 else f"({', '.join(texts)})"

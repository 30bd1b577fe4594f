"""The model of a workflow: Step, Ref and Workflow, and the references inside arguments."""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, compress
from operator import attrgetter, index, is_not
from os import PathLike
from typing import TYPE_CHECKING, Any, Literal, NoReturn, Self, SupportsIndex, cast

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import astuple, force_setattr

from mpreg_lab.errors import InvalidStepError, ReferenceValueError, UnknownStepError, WorkflowError
from mpreg_lab.support.parsing import parse_expression
from mpreg_lab.support.public import public_dir
from mpreg_lab.types import ATOMS, FunctionName, NodeName, Resource, StepName
from mpreg_lab.workflow.steps.resources import AMOUNT_RULE, GivenResources, from_mapping

from .cell_lines import CellLines
from .review import Watch
from .steps.containers import TooDeepError, find, is_container, replaced
from .steps.limits import limited
from .steps.names import known_name, normal_name
from .steps.step_options import RAISE, SPELLINGS, STEP_OPTIONS, VALUES, exceptions_in, paths_in
from .steps.wrappers import name_of

SENT_FUNCTION = FunctionName("sent function")
"""Calls its first argument, a function that was sent, with the other arguments."""


class Attr(msgspec.Struct, frozen=True, tag_field="$", tag="attr"):
    """A field of a result, `result.name`. For a mapping, the item with this key."""

    name: str


class ReferenceKeyError(TypeError):
    """The key in `reference[key]` is neither a string nor an integer."""


PathItem = str | int | Attr
"""One element of the path into a result: a key, an index, or a field."""


class Ref(msgspec.Struct, frozen=True, tag_field="$", tag="ref"):
    """A reference to the result of another step, or to a part of it, for use as an argument.

    `Ref("rows")` is the whole result, `Ref("rows")["total"]` and `Ref("rows")[0]` are items of it, and
    `Ref("rows").attr("total")` is a field.
    """

    step: StepName
    path: tuple[PathItem, ...] = ()
    otherwise: str | None = None
    """The value to use if the result has no such part. None: an error is raised."""
    run: Any = None
    """The earlier run that the step belongs to: see `Run.ref`. None: it belongs to the same workflow."""

    if TYPE_CHECKING:
        # Callers pass plain strings instead of the string types of `mpreg_lab.types`.
        def __init__(
            self, step: str, path: tuple[PathItem, ...] = (), otherwise: str | None = None, run: Any = None
        ) -> None: ...

    def __getitem__(self, key: str | SupportsIndex) -> Ref:
        if not isinstance(key, str):
            number: Any = None if isinstance(key, bool) else key
            try:
                key = index(number)
            except TypeError:  # Not every object with `__index__` is a number, for example an array.
                message = f"a reference takes a string or an integer in [ ], not {type(key).__name__}"
                raise ReferenceKeyError(message) from None
        return Ref(self.step, (*self.path, key), run=self.run)

    def attr(self, name: str) -> Ref:
        """Return a reference to the field `name` of the result."""
        return Ref(self.step, (*self.path, Attr(name)), run=self.run)

    # Without this method, iteration would call __getitem__ with 0, 1, 2 and so on, and never end.
    def __iter__(self) -> Iterator[NoReturn]:
        raise TypeError(f"{self} cannot be iterated: its value exists only when the workflow runs")

    def __str__(self) -> str:
        return self.step + "".join(f".{p.name}" if isinstance(p, Attr) else f"[{p!r}]" for p in self.path)


class Step(msgspec.Struct, frozen=True, omit_defaults=True):
    """A call of a function in a workflow.

    Its options are spelled as in a cell and in `parallel_map`: `Step("a", "load", retries=3, backoff=0.2, timeout=30)`.
    See docs/reference/options.md.

    Raises:
        InvalidStepError: If a field has the wrong type or an invalid value.
    """

    name: StepName
    function: FunctionName
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = {}
    resources: frozenset[Resource] = frozenset()
    """The resources that a node needs to run the step. It holds amounts such as `{"gpu": 0.5}` while it runs."""
    retries: int = 0
    """The maximum number of retries after a failure."""
    backoff_s: float = 0.0
    """Seconds before the first retry. Doubled for each further retry."""
    timeout_s: float | None = None
    """The time limit of an attempt in seconds, from its start. None: no limit."""
    node: NodeName | None = None
    """The only node that may run the step. None: any suitable node."""
    wait_for_s: float | None = None
    """How long a ready step waits for a suitable node, in seconds. None: it fails at once if there is none."""
    cache: bool = False
    """Whether to use the cached result of an equal call, and to cache the result of this one."""
    cache_ttl_s: float | None = None
    """The maximum age of a cached result in seconds. None: any age."""
    cache_only: bool = False
    """Whether the step fails instead of calling its function if the cache has no current result."""
    always_run: bool = False
    """Whether the step stays out of the cache if the cell or the cluster caches all steps."""
    cache_files: tuple[str, ...] | None = None
    """Files, folders and patterns that are inputs of a cached step, in addition to those that it is seen to read."""
    retry_on: tuple[str, ...] | None = None
    """The exceptions that are retried, with their subclasses. Classes are replaced by their names. None: all."""
    jitter: float = 0.0
    """Each delay before a retry is longer by a random share, from 0 to this."""
    limit: int | None = None
    """The maximum number of attempts at once, of all steps with a limit and the same key. None: any number."""
    limit_per_node: bool = False
    """Whether the limit holds for each node instead of the cluster."""
    limit_key: str | None = None
    """Steps with the same key share their limit. None: the name of the function."""
    rate: float | None = None
    """The maximum number of starts in `rate_per_s`, of all steps with a rate and the same key. None: any number."""
    rate_per_s: float = 1.0
    """The period of the rate in seconds."""
    rate_key: str | None = None
    """Steps with the same key share their rate. None: the name of the function."""
    on_error: Any = RAISE
    """If the step fails: "raise" fails the run, "skip" leaves its result out, and any other value replaces it."""
    max_failures: int | float | None = None
    """How many steps of its fan-out may fail with `on_error`. Below 1: which share of them. None: all."""
    seed: int | None = None
    """With its position, it decides the random numbers of the step. None: nothing is seeded."""
    seed_position: int | None = None
    """The position for `seed`. None: that of the step in its fan-out or loop, and otherwise 0."""

    # A struct takes no keywords but its fields, and the fields above keep their names in messages and stores. So these
    # only receive a value: `_check_options` moves it to the field above, and reading them returns that field.
    backoff: float | UnsetType | None = UNSET
    """The spelling of `backoff_s` in all options."""
    timeout: float | UnsetType | None = UNSET
    """The spelling of `timeout_s` in all options."""
    wait_for: float | UnsetType | None = UNSET
    """The spelling of `wait_for_s` in all options."""
    rate_per: float | UnsetType | None = UNSET
    """The spelling of `rate_per_s` in all options."""
    ttl: float | UnsetType | None = UNSET
    """The spelling of `cache_ttl_s` in all options."""
    files: tuple[str, ...] | UnsetType | None = UNSET
    """The spelling of `cache_files` in all options."""

    # The last fields, because stored pickles have the others by position.
    after: tuple[StepName | Ref, ...] = ()
    """The steps and fan-outs that must end first, by name or as references. It does not receive their results."""
    outdated_by_after: bool = True
    """Whether its cached result is outdated when one of these has run again. False suits steps that only check."""

    if TYPE_CHECKING:

        def __init__(
            self,
            name: str,
            function: str,
            args: Iterable[Any] = (),
            kwargs: Mapping[str, Any] = {},
            resources: GivenResources = (),
            retries: int = 0,
            backoff_s: float = 0.0,
            timeout_s: float | None = None,
            node: str | None = None,
            wait_for_s: float | None = None,
            cache: bool = False,
            cache_ttl_s: float | None = None,
            cache_only: bool = False,
            always_run: bool = False,
            cache_files: str | PathLike[str] | Iterable[str | PathLike[str]] | None = None,
            retry_on: type[BaseException] | str | Iterable[type[BaseException] | str] | None = None,
            jitter: float = 0.0,
            limit: int | None = None,
            limit_per_node: bool = False,
            limit_key: str | None = None,
            rate: float | None = None,
            rate_per_s: float = 1.0,
            rate_key: str | None = None,
            on_error: Any = RAISE,
            max_failures: float | None = None,
            seed: int | None = None,
            seed_position: int | None = None,
            *,
            backoff: float | None = None,
            timeout: float | None = None,
            wait_for: float | None = None,
            rate_per: float | None = None,
            ttl: float | None = None,
            files: str | PathLike[str] | Iterable[str | PathLike[str]] | None = None,
            after: str | Ref | Iterable[str | Ref] = (),
            outdated_by_after: bool = True,
        ) -> None: ...

    def __post_init__(self) -> None:
        name = self.name
        if callable(name):
            called = getattr(name, "__name__", "function")
            raise InvalidStepError(
                f"expected the name of a registered function, not {name!r:.60}. To call any function, use "
                f"submit({called}, ...).result()"
            )
        if not isinstance(name, str) or not name:
            raise InvalidStepError(f"a step's name must be a non-empty string, not {name!r}")
        if not isinstance(self.function, str) or not self.function:
            raise _wrong(name, "function", "the name of a function", self.function)
        if not self.function.isascii():
            force_setattr(self, "function", normal_name(self.function))
        if type(self.args) is not tuple:
            if isinstance(self.args, (str, bytes, dict)) or not isinstance(self.args, Iterable):
                raise _wrong(name, "args", "a tuple of arguments, such as (x,)", self.args)
            force_setattr(self, "args", limited(self.args, "arguments of a step", InvalidStepError))
        if self.kwargs and not all(isinstance(k, str) for k in self.kwargs):
            raise _wrong(name, "kwargs", "a dict with string keys", self.kwargs)
        if type(self.resources) is not frozenset:
            force_setattr(self, "resources", _resources(name, self.resources))
        if type(self.after) is not tuple or self.after:
            force_setattr(self, "after", _awaited(name, self.after))
        if type(self.outdated_by_after) is not bool:
            raise _wrong(name, "outdated_by_after", "True or False", self.outdated_by_after)
        # `cache=0` equals the default, but nodes would reject it. An array as `on_error` cannot be compared.
        options = astuple(self)[5 : 5 + len(_KEYWORDS)]  # A subclass can have further fields.
        if (
            self.on_error is not RAISE
            or options != _NO_OPTIONS
            or self.jitter is False
            or not self.cache is self.always_run is self.cache_only is self.limit_per_node is False
        ):
            self._check_options(options)

    def _check_options(self, options: tuple[Any, ...]) -> None:
        for keyword, given in compress(zip(_KEYWORDS, options, strict=True), map(is_not, options, _NO_OPTIONS)):
            value, switch = _OPTION_VALUES[keyword]
            is_off = given is None and OPTION_DEFAULTS[value.field] is None
            if not is_off and not value.accepts(given):
                raise _wrong(self.name, keyword, value.expected, given)
            if not is_off and switch and not getattr(self, switch):
                raise _wrong(self.name, keyword, f"given together with {switch}=True", given)
            if keyword != value.field:
                self._move(keyword, value.field, given)
        if self.cache_files is not None:
            force_setattr(self, "cache_files", paths_in(self.cache_files))
        if self.retry_on is not None:
            force_setattr(self, "retry_on", exceptions_in(self.retry_on))
        for field in ("jitter", "rate", "rate_per_s"):  # Messages accept neither True nor the numbers of NumPy.
            if type(given := getattr(self, field)) not in (int, float, type(None)):
                force_setattr(self, field, float(given))
        for field in ("seed", "seed_position"):
            if (given := getattr(self, field)) is not None:
                force_setattr(self, field, int(given))
        for field, main in _ONLY_WITH.items():
            if getattr(self, field) != OPTION_DEFAULTS[field] and getattr(self, main) == OPTION_DEFAULTS[main]:
                raise _wrong(self.name, SPELLINGS[field], f"given together with {main}", getattr(self, field))
        if self.function == SENT_FUNCTION and self.args:  # The entry node does not see the function.
            for main, field in (("limit", "limit_key"), ("rate", "rate_key")):
                if getattr(self, main) is not None and getattr(self, field) is None:
                    force_setattr(self, field, name_of(self.args[0]))
        if self.cache and self.always_run:
            if self.name == OF_CALLS:
                raise InvalidStepError("a call cannot have both cache and always_run. Remove one")
            raise InvalidStepError(f"step {self.name!r} has both cache and always_run. Remove one", step=self.name)

    def _move(self, keyword: str, field: str, given: object) -> None:
        # Both are equal in a copy that is made field by field.
        if getattr(self, field) not in (OPTION_DEFAULTS[field], given):
            raise InvalidStepError(
                f"step {self.name!r} has both {keyword} and {field}. Remove one. To change a step, replace its {field}",
                step=self.name,
            )
        force_setattr(self, field, given)
        _RECEIVERS[keyword].__set__(self, UNSET)

    def __repr__(self) -> str:
        fields = [field for field in self.__struct_fields__ if field not in _RECEIVERS]
        if not self.after:
            fields = [field for field in fields if field not in ("after", "outdated_by_after")]
        return f"{type(self).__name__}({', '.join(f'{field}={getattr(self, field)!r}' for field in fields)})"


_KEYWORDS = Step.__struct_fields__[5:-2]
_NO_OPTIONS = Step.__struct_defaults__[3:-2]
OPTION_DEFAULTS = {field: default for field, default in zip(_KEYWORDS, _NO_OPTIONS, strict=True) if field in SPELLINGS}
"""The fields of `Step` after `resources` that hold options, and their defaults."""

_RECEIVERS = {keyword: vars(Step)[keyword] for keyword in _KEYWORDS if keyword not in OPTION_DEFAULTS}
"""The slots of the fields that only receive a value. They are UNSET in every finished step."""
for _keyword in _RECEIVERS:
    _field_name = VALUES[_keyword].field
    setattr(Step, _keyword, property(attrgetter(_field_name), doc=f"The same as `{_field_name}`."))

_ONLY_WITH = {
    "limit_per_node": "limit",
    "limit_key": "limit",
    "rate_per_s": "rate",
    "rate_key": "rate",
    "max_failures": "on_error",
    "seed_position": "seed",
}
_OPTION_VALUES = {
    keyword: (value, option.value.field if option.is_switch else "")
    for option in STEP_OPTIONS.values()
    for value in option.values
    for keyword in (value.field, SPELLINGS[value.field])
}
"""The description of each keyword, and the switch that must be on if it is given."""


ParameterValue = str | int | float | bool | None
"""The value of a parameter of a fan-out, or a short text that represents it."""


class Group(msgspec.Struct, frozen=True, omit_defaults=True):
    """A fan-out: several steps that were written as one. Its result is the list of their results.

    Raises:
        InvalidStepError: If a parameter does not have one value for each step.
    """

    name: StepName
    steps: tuple[StepName, ...]
    parameters: dict[str, tuple[ParameterValue, ...]] = {}
    """What differs between the steps, such as `{"model": ("svc", "svc"), "C": (1, 10)}`: one value for each step."""

    if TYPE_CHECKING:

        def __init__(
            self, name: str, steps: Iterable[str], parameters: Mapping[str, Iterable[ParameterValue]] = {}
        ) -> None: ...

    def __post_init__(self) -> None:
        if type(self.steps) is not tuple:
            force_setattr(self, "steps", limited(self.steps, "steps in a fan-out"))
        if self.parameters:
            columns = {name: limited(values, "values of a parameter") for name, values in self.parameters.items()}
            force_setattr(self, "parameters", columns)
            for name, values in self.parameters.items():
                if len(values) != len(self.steps):
                    raise InvalidStepError(
                        f"the parameter {name!r} of {self.name!r} has {len(values)} values, but there are "
                        f"{len(self.steps)} steps. Give one value for each step"
                    )

    def __hash__(self) -> int:
        return hash((self.name, self.steps))


Keep = Literal["all", "returned"]


class _WorkflowOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Fields that are passed by keyword. They come after those of subclasses, whose positions stored pickles use."""

    keep: Keep = "all"
    cell: CellLines | None = None
    watch: Watch | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        # Pickles are the format of the store, which keeps neither the cell nor the watch.
        rebuild, (kind, fields) = cast("Any", msgspec.Struct.__reduce__(self))
        del fields["cell"], fields["watch"]
        return rebuild, (kind, fields)


class Workflow(_WorkflowOptions, frozen=True):
    """A set of steps in any order, and the results to return.

    Attributes:
        steps: The steps.
        returns: The names of the steps or groups whose results are returned. None: all steps without dependents.
        groups: The fan-outs. Their names can be used in `returns`.
        name: The name that views show. May be empty.
        keep: "all": the result of each step can be read afterwards, from disk if it is large. "returned": the other
            results are discarded as soon as no step needs them.
    """

    steps: tuple[Step, ...]
    returns: tuple[StepName, ...] | None = None
    groups: tuple[Group, ...] = ()
    name: str = ""

    __dir__ = public_dir

    if TYPE_CHECKING:

        def __init__(
            self,
            steps: Iterable[Step],
            returns: Iterable[str] | str | None = None,
            groups: Iterable[Group] = (),
            name: str = "",
            *,
            keep: Keep = "all",
            cell: CellLines | None = None,
            watch: Watch | None = None,
        ) -> None: ...

    def __post_init__(self) -> None:
        if type(self.keep) is not str or self.keep not in ("all", "returned"):
            raise WorkflowError(f'keep must be "all" or "returned", not {self.keep!r:.60}')
        if isinstance(self.steps, (Step, str)) or not isinstance(self.steps, Iterable):
            raise InvalidStepError(f"a workflow needs a list of steps, Workflow([Step(...)]), not {self.steps!r:.60}")
        if type(self.steps) is not tuple:
            force_setattr(self, "steps", limited(self.steps, "steps in a workflow"))
        for step in self.steps:
            if type(step) is not Step:
                raise InvalidStepError(f"a workflow needs Step objects, not {type(step).__name__}: {step!r:.60}")
        if self.returns is not None and type(self.returns) is not tuple:
            names = (self.returns,) if isinstance(self.returns, str) else limited(self.returns, "results to return")
            force_setattr(self, "returns", names)
        if type(self.groups) is not tuple:
            force_setattr(self, "groups", limited(self.groups, "fan-outs in a workflow"))

    def keeping(self, keep: Keep | None) -> Self:
        """Return the same workflow with another value of `keep`. None: it is unchanged."""
        if keep is None:
            return self
        changed = msgspec.structs.replace(self, keep=keep)
        changed.__post_init__()  # Older versions of msgspec do not call it.
        return changed

    def step(self, name: str) -> Step:
        """Return the step with this name.

        Raises:
            UnknownStepError: If the workflow has no step with this name.
        """
        for step in self.steps:
            if step.name == name:
                return step
        if (known := known_name(name, [step.name for step in self.steps])) != name:
            return self.step(known)
        raise UnknownStepError(f"the workflow has no step {name!r}", step=name)

    def __repr__(self) -> str:
        return f"Workflow({len(self.steps)} step{'' if len(self.steps) == 1 else 's'})"


EACH = Attr("")
"""Represents the position of the item in the path of a reference. No attribute has this name."""


class FanOut(msgspec.Struct, frozen=True):
    """Steps that call a function for each item of a result.

    Attributes:
        step: The call for one item. It has the name of the fan-out.
        items: The step whose result is the list of items, or another fan-out.
        loops: The source code of the loops in the notation, such as `for part in parts`. Empty: unknown.
        whole: The step that computes all items if they are too many for a step each. Fan-outs for its arguments have
            the same one. None: the run fails then.
        follows: The fan-out for whose previous item each step waits. It can be this one. None: they do not wait.
    """

    step: Step
    items: StepName
    loops: str = ""
    whole: Step | None = None
    follows: StepName | None = None

    @property
    def variables(self) -> tuple[str, ...]:
        """The names of the loop variables, in the order of their values in an item. Empty: unknown."""
        fan_out = parse_expression(f"[0 {self.loops}]")
        loops = fan_out.generators if isinstance(fan_out, ast.ListComp) else []
        targets = (node for loop in loops for node in ast.walk(loop.target))
        return tuple(dict.fromkeys(node.id for node in targets if isinstance(node, ast.Name)))


class GrowingWorkflow(Workflow, frozen=True):
    """A workflow with fan-outs over results. Their names can be used like those of groups."""

    fan_outs: tuple[FanOut, ...] = ()

    def __repr__(self) -> str:
        count = len(self.fan_outs)
        return f"{super().__repr__()[:-1]} and {count} fan-out{'' if count == 1 else 's'} of unknown length)"


def _resources(step: str, resources: object) -> frozenset[Resource]:
    items = (resources,) if isinstance(resources, str) else resources
    if isinstance(items, Mapping):
        try:
            items = from_mapping(items)
        except ValueError:
            raise _wrong(step, "resources", f"names, each with an amount that is {AMOUNT_RULE}", resources) from None
    if not isinstance(items, Iterable):
        raise _wrong(step, "resources", "names of resources", resources)
    names = limited(items, "resources of a step", InvalidStepError)
    if not all(isinstance(name, str) and name for name in names):
        raise _wrong(step, "resources", "names of resources", resources)
    return frozenset(names)


def _awaited(step: str, after: object) -> tuple[StepName | Ref, ...]:
    """Return the value of `Step.after`. Only the steps of other runs remain references."""
    items = (after,) if isinstance(after, str | Ref) or not isinstance(after, Iterable) else after
    found: list[StepName | Ref] = []
    for each in limited(items, "steps to wait for", InvalidStepError):
        if isinstance(each, Ref):
            found.append(each.step if each.run is None else each)
        elif isinstance(each, str) and each:
            found.append(StepName(each))
        else:
            raise _wrong(step, "after", "names of steps", after)
    return tuple(found)


OF_CALLS = "options()"
"""The name of the step that checks the options of calls. Errors leave it out, because the user has written no step."""
_WRONG_FIELD = "_mpreg_wrong_field"


def _wrong(step: str, field: str, expected: str, got: object) -> InvalidStepError:
    demand = f"{expected}, not {got!r:.60}"
    if step == OF_CALLS:
        return InvalidStepError(f"{field} must be {demand}")
    error = InvalidStepError(f"step {step!r}: {field} must be {demand}", step=step)
    vars(error)[_WRONG_FIELD] = field, demand
    return error


def wrong_field(error: Exception) -> tuple[str, str] | None:
    """Return the field of a step that an error is about, and what it should have been. None: it is about no field."""
    found: tuple[str, str] | None = vars(error).get(_WRONG_FIELD)
    return found


MAX_DEPTH = 200
"""The maximum nesting of containers in an argument. Pickle and JSON have limits of their own."""

PlainArguments = dict[int, Any]
"""Arguments without references, by their ids. With it, a large argument of many steps is searched only once."""


def awaited_by(step: Step) -> list[Ref]:
    """Return references to the steps in `Step.after`."""
    return [Ref(each) if isinstance(each, str) else each for each in step.after]


def references(step: Step, plain: PlainArguments | None = None) -> list[Ref]:
    """Return references to all steps that a step needs or waits for. See `inputs_of` for `plain`."""
    return inputs_of(step, plain) + awaited_by(step) if step.after else inputs_of(step, plain)


def inputs_of(step: Step, plain: PlainArguments | None = None) -> list[Ref]:
    """Return all references in the arguments of a step, including those in containers.

    Args:
        plain: These arguments are not searched. Further arguments without references are added.

    Raises:
        InvalidStepError: If arguments are nested too deeply.
    """
    found: list[Ref] = []
    deeper: list[Any] = []
    for value in (*step.args, *step.kwargs.values()) if step.kwargs else step.args:
        if type(value) is Ref:
            found.append(value)
        elif type(value) not in ATOMS and is_container(value) and (plain is None or id(value) not in plain):
            deeper.append(value)
    for value in deeper:
        try:
            inside = find((value,), Ref, MAX_DEPTH)
        except TooDeepError:
            raise InvalidStepError(
                f"step {step.name!r}: an argument has more than {MAX_DEPTH} levels of nesting. Flatten it",
                step=step.name,
            ) from None
        found += inside
        if plain is not None and not inside:
            plain[id(value)] = value
    return found


def substitute(value: Any, resolve: Callable[[Any], object], kind: type = Ref) -> Any:
    """Replace all references in a value. Containers keep their types. Those without references are not copied.

    Args:
        value: The value, in which references may be nested.
        resolve: Returns the value for a reference, usually with `follow`.
        kind: The type of the objects to replace.

    Raises:
        ReferenceValueError: If a result has no such field or item, or its container cannot hold it.
    """
    if type(value) is kind:
        return resolve(value)
    return replaced(value, resolve, kind) if is_container(value) else value


def with_references(
    step: Step, resolve: Callable[[Any], object], kind: type = Ref, plain: PlainArguments | None = None
) -> Step:
    """Return a step whose references are replaced. See `substitute`, and `references` for `plain`."""
    if step.after and kind is Ref:
        # A fan-out resolves to a list of steps.
        resolved = [each if isinstance(each, list) else [each] for each in map(resolve, awaited_by(step))]
        step = msgspec.structs.replace(step, after=_awaited(step.name, chain.from_iterable(resolved)))
    if plain is not None and not inputs_of(step, plain):
        return step
    values = [*step.args, *step.kwargs.values()]
    # Together, because several arguments can have the same container.
    searched = [None if id(value) in plain else value for value in values] if plain else values
    values = [
        value if old is None else new
        for value, old, new in zip(values, searched, replaced(searched, resolve, kind), strict=True)
    ]
    count = len(step.args)
    kwargs = dict(zip(step.kwargs, values[count:], strict=True))
    return msgspec.structs.replace(step, args=tuple(values[:count]), kwargs=kwargs)


def follow(result: Any, ref: Ref) -> Any:
    """Return the part of a result that a reference specifies.

    For a mapping, a field is the item with this key, or an attribute if there is no such item.

    Raises:
        ReferenceValueError: If the result has no such part.
    """
    value = result
    for i, part in enumerate(ref.path):
        try:
            value = _field(value, part.name) if isinstance(part, Attr) else value[part]
        except (LookupError, TypeError, AttributeError) as exc:
            if ref.otherwise is not None:
                return ref.otherwise
            whole = Ref(ref.step, ref.path[:i])
            raise ReferenceValueError(
                f"the reference {ref} has no value: {whole} is {_kind(value)}{_has(value)} and has no {_name(part)}",
                step=ref.step,
            ) from exc
    return value


def _field(value: Any, name: str) -> Any:
    if name.startswith("_"):
        raise AttributeError(name)
    if isinstance(value, Mapping) and name in value:
        return value[name]
    return getattr(value, name)


def _name(part: object) -> str:
    if isinstance(part, Attr):
        return f"field {part.name!r}"
    return f"item {part!r}"


def _kind(value: object) -> str:
    if value is None:
        return "None"
    kind = type(value).__name__
    return f"{'an' if kind[0].lower() in 'aeiou' else 'a'} {kind}"


def _has(value: object) -> str:
    if isinstance(value, Mapping):
        keys = ", ".join(f"{key!r:.40}" for key in list(value)[:8])
        count = "1 key" if len(value) == 1 else f"{len(value)} keys"
        return f" with {count} ({keys}{', ...' if len(value) > 8 else ''})" if value else " with no keys"
    if isinstance(value, (list, tuple)):
        return f" of length {len(value)}"
    return ""

"""The options as typed keywords, each with one line of help.

Type checkers read the classes below. `lists_options` makes signatures and docstrings from the same classes, for
Shift-Tab and `help`, and `scripts/magics.py` the table in docs/reference/options.md.

The verbs have four overloads for a function. The first two match its parameters with the arguments, which gives a
lambda or a generic function its types. The others take any arguments, because a future stands for its result and
`star` unpacks items. Each pair begins with the async function, whose result a node awaits: mypy cannot infer T from
`Awaitable[T] | T`.
"""

# No `from __future__ import annotations`: the lines of help are read from the annotations.

import inspect
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import Future
from os import PathLike
from typing import Annotated, Any, Literal, NamedTuple, TypedDict, TypeVar

from mpreg_lab.workflow.model import OPTION_DEFAULTS
from mpreg_lab.workflow.steps.resources import GivenResources
from mpreg_lab.workflow.steps.step_options import LOOP_OPTIONS, VALUES

from .loop.settings import LoopSettings

F = TypeVar("F", bound=Callable[..., Any])

NoResult = Literal["raise", "skip"]
"""The values of `on_error` that do not become results."""
Errors = type[BaseException] | str | Iterable[type[BaseException] | str]
Paths = str | PathLike[str] | Iterable[str | PathLike[str]]
Futures = Future[Any] | Collection[Future[Any]]


class Options(TypedDict, total=False):
    """All options but `on_error`, which decides the type of the results."""

    n_jobs: Annotated[int | None, "At most so many calls at once. -1: all processors, -2: all but one."]
    desc: Annotated[str | None, "The name in the progress line."]
    progress: Annotated[bool, "False hides the progress line, and the advice after a slow loop."]
    star: Annotated[bool, "Unpack each item into arguments, as `starmap` does."]
    threads: Annotated[bool, "Run the calls on `n_jobs` threads of this process: for calls that wait."]
    share_values: Annotated[bool, "Give the calls their arguments without copies. Threads get your own objects."]
    retries: Annotated[int, "How often a failed call is tried again."]
    backoff: Annotated[float, "Seconds before the first retry. Each further one waits twice as long."]
    jitter: Annotated[float, "Make each of these delays longer by a random share, up to this."]
    retry_on: Annotated[Errors | None, "Retry only these exceptions and their subclasses."]
    timeout: Annotated[float | None, "Seconds for each attempt of each call, not for the whole loop."]
    wait_for: Annotated[float | None, "Seconds to wait for a node that can make the call."]
    limit: Annotated[int | None, "At most so many calls of the function at once, in all runs."]
    limit_per_node: Annotated[bool, "The limit holds for each node instead of the cluster."]
    limit_key: Annotated[str | None, "Functions with the same key share their limit."]
    rate: Annotated[float | None, "At most so many calls start in `rate_per` seconds."]
    rate_per: Annotated[float, "The period of the rate in seconds: 60 makes it a rate per minute."]
    rate_key: Annotated[str | None, "Functions with the same key share their rate."]
    max_failures: Annotated[float | None, "How many calls may fail with `on_error`. 0.05 means 5 % of them."]
    seed: Annotated[int | None, "Random numbers depend only on this and on the position of the item."]
    seed_position: Annotated[int | None, "Give a single call the random numbers of the item at this position."]
    cache: Annotated[bool | None, "Reuse the result of an equal call. None: if the cluster caches all steps."]
    ttl: Annotated[float | None, "Use a cached result for so many seconds only."]
    cache_only: Annotated[bool, "Fail instead of computing if there is no cached result."]
    files: Annotated[Paths | None, "Further files, folders or patterns that a cached result depends on."]
    always_run: Annotated[bool, "Compute each time, even if the cell or the cluster caches all steps."]
    node: Annotated[str | None, "Run on this node only."]
    resources: Annotated[
        GivenResources, 'Run on a node that has all these resources, and hold amounts such as `{"gpu": 0.5}`.'
    ]
    after: Annotated[Futures, "For `submit`: wait for these futures, without receiving their results."]


class MapArguments(TypedDict, total=False):
    """The keywords of `map` that do not affect the type of its results."""

    timeout: float | None
    chunksize: int
    buffersize: int | None


class Keyword(NamedTuple):
    """What help shows about an option."""

    annotation: Any
    default: Any
    line: str


def _keywords() -> dict[str, Keyword]:
    on_error = Annotated[Any, 'The result of a failed call, such as None. "skip" leaves it out.']
    annotations = Options.__annotations__ | {"on_error": on_error}
    defaults = {name: OPTION_DEFAULTS.get(value.field) for name, value in VALUES.items()}
    defaults |= LoopSettings._field_defaults | {"cache": None, "resources": (), "after": ()}
    found = {}
    for name in (*LOOP_OPTIONS, *VALUES, "after"):
        annotated: Any = annotations[name]
        found[name] = Keyword(annotated.__origin__, defaults[name], annotated.__metadata__[0])
    return found


KEYWORDS = _keywords()
"""All options by their one spelling."""

_SHORT_TYPES = {
    "retry_on": "type[Exception] | tuple | None",
    "files": "str | Path | list | None",
    "after": "Future | list",
}
"""Their full types would fill the tooltip."""


def lists_options(function: F) -> F:
    """Decorator that adds the options to the signature of a function with `**options`, and to its docstring.

    It does not wrap the function, so calls cost the same.
    """
    signature = inspect.signature(function)
    *own, others = signature.parameters.values()
    added = []
    for name, keyword in KEYWORDS.items():
        written = inspect.formatannotation(keyword.annotation).replace("collections.abc.", "")
        kind = inspect.Parameter.KEYWORD_ONLY
        added.append(inspect.Parameter(name, kind, default=keyword.default, annotation=_SHORT_TYPES.get(name, written)))
    others = others.replace(annotation=others.empty)
    function.__signature__ = signature.replace(parameters=[*own, *added, others])  # type: ignore[attr-defined]
    if function.__doc__ is not None:  # `python -OO` removes docstrings.
        text, raises, exceptions = inspect.cleandoc(function.__doc__).partition("\n\nRaises:")
        lines = "".join(f"\n    {name}: {keyword.line}" for name, keyword in KEYWORDS.items())
        function.__doc__ = f"{text}\n\nKeyword Args:{lines}{raises}{exceptions}"
    return function

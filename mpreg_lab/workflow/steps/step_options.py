"""The options of a step: one table that cells, `Step`, `options`, `parallel_map`, exports, help and completion read.

An option has one spelling: `retries=3` in Python is `| retries(3)` in a cell. To add one, add its fields to `Step`, a
row here, and its type in `client/keywords.py`. What it does belongs elsewhere: for example, `retries` is in
`retries.py`, `limit` in `throttles.py`, `node` in `node/router.py`, and `cache` in `node/execution/cached_call.py`.
"""

from __future__ import annotations

import difflib
import math
import os
import re
from collections import ChainMap
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from numbers import Integral
from typing import Any

RAISE, SKIP = "raise", "skip"
"""The values of `on_error` that are not results."""
_MISTAKEN = (RAISE, SKIP, "ignore", "continue", "drop", "coerce")
"""Other tools use the further words. In any spelling, none of these may become a result unnoticed."""
_DEEPEST_DATA = 8


@dataclass(frozen=True)
class OptionValue:
    """A value of an option.

    Attributes:
        field: The field of `Step` that holds it.
        placeholder: Represents the value in help, such as `s` for seconds. Empty for the value of a switch.
        expected: What the value must be, for error messages.
        accepts: Whether a value is valid.
    """

    field: str
    placeholder: str
    expected: str
    accepts: Callable[[object], bool]


@dataclass(frozen=True)
class StepOption:
    """An option, which the notation allows after `|`.

    Attributes:
        text: A description. Its first sentence is the summary.
        value: The positional value. A switch needs none in the notation: naming the option sets its field to True.
        keywords: Optional values that are passed by name.
    """

    text: str
    value: OptionValue
    keywords: Mapping[str, OptionValue] = field(default_factory=dict)

    @property
    def summary(self) -> str:
        """The first sentence of the text."""
        return self.text.partition(". ")[0].rstrip(".")

    @property
    def values(self) -> tuple[OptionValue, ...]:
        """All values, the positional one first."""
        return (self.value, *self.keywords.values())

    @property
    def is_switch(self) -> bool:
        """Whether the positional value can be left out."""
        return not self.value.placeholder

    @property
    def takes_string(self) -> bool:
        """Whether the positional value is a string, such as the name of a node."""
        return self.value.placeholder.startswith('"')

    @property
    def arguments(self) -> str:
        """The arguments as help shows them: `n, backoff=s`."""
        keywords = (f"{keyword}={value.placeholder}" for keyword, value in self.keywords.items())
        return ", ".join(filter(None, [self.value.placeholder, *keywords]))

    def keyword(self, word: str | None) -> OptionValue | None:
        """Return the value that a keyword in the parentheses sets, in any spelling. None: there is no such keyword."""
        for keyword, value in self.keywords.items():
            if word in (keyword, EXPORTED_WORDS.get(keyword, keyword)):
                return value
        return None


def _is_number(value: object) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool) and value == value


def _is_bool(value: object) -> bool:
    return isinstance(value, bool)


def paths_in(value: object) -> tuple[str, ...] | None:
    """Return one path or a collection of paths as strings. None if the value is something else."""
    items = value if isinstance(value, (list, tuple, set, frozenset)) else [value]
    paths: list[Any] = [os.fspath(item) if isinstance(item, os.PathLike) else item for item in items]
    if not all(isinstance(path, str) and path and not re.search("[\0\ud800-\udfff]", path) for path in paths):
        return None
    return tuple(sorted(paths))


def _paths(field: str) -> OptionValue:
    return OptionValue(field, "paths", "a path or a list of paths", lambda value: paths_in(value) is not None)


def class_name(kind: type) -> str:
    """Return the name of a class with its module, unless it is built in or belongs to the main program."""
    return kind.__name__ if kind.__module__ in ("builtins", "__main__") else f"{kind.__module__}.{kind.__name__}"


def exceptions_in(value: object) -> tuple[str, ...] | None:
    """Return the names of one or several exception classes. None if the value is something else."""
    names = []
    for item in value if isinstance(value, (list, tuple, set, frozenset)) else [value]:
        if isinstance(item, type) and issubclass(item, BaseException):
            names.append(class_name(item))
        elif isinstance(item, str) and all(map(str.isidentifier, item.split("."))):
            names.append(item)
        else:
            return None
    return tuple(sorted(names)) or None


def _count(field: str, least: int = 0) -> OptionValue:
    def accepts(value: object) -> bool:
        return isinstance(value, int) and not isinstance(value, bool) and value >= least

    return OptionValue(field, "n", f"a whole number, {least} or more", accepts)


def _seed(field: str) -> OptionValue:
    def accepts(value: object) -> bool:
        return isinstance(value, Integral) and not isinstance(value, bool) and 0 <= int(value) < 1 << 63

    return OptionValue(field, "n", "a whole number from 0 to 2**63 - 1", accepts)


def _is_between(value: object, low: float, high: float) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool) and low < value < high


def _is_positive(value: object) -> bool:
    return _is_between(value, 0, math.inf)


def _is_mistaken(value: Any) -> bool:
    return type(value) is str and value not in (RAISE, SKIP) and value.casefold().strip(" \t\n'\"") in _MISTAKEN


def _is_data(value: object, depth: int = 0) -> bool:
    """Whether a value arrives unchanged without pickle, which an entry node does not use for other programs."""
    if type(value) is list:
        return depth < _DEEPEST_DATA and all(_is_data(item, depth + 1) for item in value)
    if type(value) is dict:
        return all(type(key) is str for key in value) and _is_data(list(value.values()), depth)
    if type(value) is int:
        return abs(value) < 1 << 63
    return value is None or type(value) in (bool, float, str)


def _key(field: str) -> OptionValue:
    return OptionValue(field, "name", "a name", lambda value: isinstance(value, str) and value != "")


def _seconds(field: str, *, zero: bool = False) -> OptionValue:
    def accepts(value: object) -> bool:
        return _is_number(value) and (value > 0 or (zero and value == 0))  # type: ignore[operator]  # it is a number

    return OptionValue(field, "s", f"a number of seconds{', 0 or more' if zero else ' greater than 0'}", accepts)


def _node(field: str) -> OptionValue:
    return OptionValue(field, '"node"', "the name of a node", lambda value: isinstance(value, str) and value != "")


def _switch(field: str) -> OptionValue:
    return OptionValue(field, "", "True or False", _is_bool)


STEP_OPTIONS: dict[str, StepOption] = {
    "retries": StepOption(
        "Retry the step up to n times if it fails, on another node if possible. The first retry starts after `backoff` "
        "seconds, and each further one after twice as long. Without `backoff`, retries start at once. If the "
        "exception asks for a longer delay, such as with Retry-After, that is used. `jitter=0.5` makes each delay up "
        "to 50 % longer, at random. With `retry_on`, only these exceptions and their subclasses are retried.",
        _count("retries"),
        {
            "backoff": _seconds("backoff_s", zero=True),
            "jitter": OptionValue(
                "jitter",
                "share",
                "a number, 0 or more",
                lambda v: _is_bool(v) or (_is_number(v) and not v) or _is_positive(v),
            ),
            "retry_on": OptionValue(
                "retry_on", "errors", "an exception class or a tuple of them", lambda v: exceptions_in(v) is not None
            ),
        },
    ),
    "timeout": StepOption(
        "Limit each attempt to s seconds. The time counts from its start. An attempt that takes longer fails.",
        _seconds("timeout_s"),
    ),
    "wait_for": StepOption(
        "Wait up to s seconds for a node that can run the step. Without this option, a run is refused if there "
        "is none.",
        _seconds("wait_for_s"),
    ),
    "limit": StepOption(
        "Run at most n such steps at once. All steps of the function with this option count, in all runs. With "
        "`limit_per_node=True`, the limit holds for each node. Functions with the same `limit_key` share a limit.",
        _count("limit", 1),
        {
            "limit_per_node": OptionValue("limit_per_node", "True", "True or False", _is_bool),
            "limit_key": _key("limit_key"),
        },
    ),
    "rate": StepOption(
        "Start at most n such steps per second. Retries count. `rate_per=60` makes it n per minute. Functions with "
        "the same `rate_key` share a rate.",
        OptionValue("rate", "n", "a number greater than 0", _is_positive),
        {
            "rate_per": OptionValue("rate_per_s", "s", "a number of seconds greater than 0", _is_positive),
            "rate_key": _key("rate_key"),
        },
    ),
    "on_error": StepOption(
        'If the step fails, go on with this value as its result. With "skip", it is left out of its fan-out. The run '
        "is then partial. If more than `max_failures` steps of the fan-out fail, the run fails. A number below 1 is a "
        "share.",
        OptionValue(
            "on_error",
            "value",
            '"skip", or a value to use instead: None, a number, a string, or a list or dict of these',
            lambda value: _is_data(value) and not _is_mistaken(value),
        ),
        {
            "max_failures": OptionValue(
                "max_failures",
                "n",
                "a whole number, or a share between 0 and 1",
                lambda value: (type(value) is int and value >= 0) or _is_between(value, 0, 1),
            )
        },
    ),
    "seed": StepOption(
        "Give the step random numbers that depend only on n and on its position in its fan-out. This holds for the "
        "global generators of `random`, NumPy and PyTorch, and for `current_step().seed`. With `seed_position`, it "
        "gets the numbers of that item.",
        _seed("seed"),
        {"seed_position": _seed("seed_position")},
    ),
    "cache": StepOption(
        "Reuse the result of an equal step that ran before, and store this one. With `ttl`, a stored result is used "
        "for that many seconds only. `files` adds files, folders and patterns to the inputs that are found "
        "automatically. With `cache_only=True`, the step fails if there is no stored result.",
        _switch("cache"),
        {
            "ttl": _seconds("cache_ttl_s"),
            "cache_only": OptionValue("cache_only", "True", "True or False", _is_bool),
            "files": _paths("cache_files"),
        },
    ),
    "always_run": StepOption(
        "Run the step each time, even if the cell or the cluster caches. `cache(False)` means the same.",
        _switch("always_run"),
    ),
    "node": StepOption("Run the step on this node only.", _node("node")),
    "resources": StepOption(
        'Run the step on a node that holds this resource, or all of a tuple. `@ "gpu"` is short for it.',
        OptionValue("resources", '"resource"', "names of resources", lambda _: True),  # `Step` checks them.
    ),
}
"""The options by name, in the order in which `to_notation` writes them."""

_OF_STATEMENTS = {
    "after": StepOption(
        "Wait for these steps or fan-outs, without receiving their results. If one of them fails, the step is skipped. "
        "`after()` declines the waits that the cell infers from files, databases, services and programs.",
        OptionValue("after", "steps", "names of steps", lambda _: True),
    )
}
CELL_OPTIONS = ChainMap(_OF_STATEMENTS, STEP_OPTIONS)
"""All options that help and completion offer in a cell. `after` takes no values, so `stated_waits.py` reads it."""

VALUES = {
    keyword: value
    for name, option in STEP_OPTIONS.items()
    for keyword, value in {name: option.value, **option.keywords}.items()
}
"""The values of all options, by their spellings."""
SPELLINGS = {value.field: keyword for keyword, value in VALUES.items()}
"""The spelling of the option that each field of `Step` holds."""

EXPORTED_WORDS = {
    "retries": "retry",
    "retry_on": "on",
    "limit_per_node": "per_node",
    "limit_key": "key",
    "rate_per": "per",
    "rate_key": "key",
    "cache_only": "only",
    "node": "on",
}
"""The words that `to_notation` has written into files up to 1.5.0. The notation reads them, and nothing writes them."""
_IN_CELLS = {word: name for name, word in EXPORTED_WORDS.items() if name in STEP_OPTIONS}

LOOP_OPTIONS = ("n_jobs", "desc", "progress", "star", "threads", "share_values")
"""The options that concern a loop as a whole. A step has none of them."""


def keywords_for(word: str) -> list[str]:
    """Return the options that a word may be meant for: a field of `Step`, or an exported word."""
    if word in SPELLINGS:
        return [SPELLINGS[word]]
    return [keyword for keyword, exported in EXPORTED_WORDS.items() if exported == word]


def option_name(word: str) -> str | None:
    """Return the key in STEP_OPTIONS for a word after `|`, in any spelling. None: it is no option."""
    name = _IN_CELLS.get(word, word)
    return name if name in STEP_OPTIONS else None


def cell_words() -> set[str]:
    """Return all words that begin an option in a cell."""
    return {*STEP_OPTIONS, *_IN_CELLS}


def hint_in_cell(word: str) -> str:
    """Return what to write instead of a word after `|` that is no option."""
    if word in LOOP_OPTIONS:
        instead = ". In a cell, write limit(n)" if word == "n_jobs" else ""
        return f"In Python, it is one of parallel_map, map and apply{instead}"
    if difflib.get_close_matches(word, ["after"], 1, 0.8):
        return "Did you mean 'after'? That option is not available if the notebook has a function of this name"
    keyword = next(iter(keywords_for(word)), word)
    for name, option in STEP_OPTIONS.items():
        if keyword in option.keywords:
            return f"It is a keyword: write {signature(name)}"
    near = difflib.get_close_matches(keyword, sorted(cell_words()), 1)
    return f"Did you mean {option_name(near[0])!r}?" if near else f"Write {signatures()}"


def signature(name: str) -> str:
    """Return an option with its arguments, such as `retries(n, backoff=s)`."""
    return f"{name}({CELL_OPTIONS[name].arguments})"


def signatures() -> str:
    """Return a list of all options for error messages."""
    *others, last = map(signature, STEP_OPTIONS)
    return f"{', '.join(others)} or {last}"


def hint_for_argument(keyword: str) -> str:
    """Return how to set the option that a function has refused as a keyword argument. Empty: it names none."""
    option = {"locs": "resources", "resources": "resources", "timeout": "timeout"}.get(keyword)
    if option is None:
        return ""
    return (
        f"Keywords go to the function. For the option, write options({option}=...).call(...) or .submit(...), "
        f"or give {option}= to the Step"
    )

"""Describes the call that a statement would be without stages, and sends none of its arguments twice.

A statement with stages keeps one step, its *rest*, which takes their results: see `mpreg_lab.stages`. To the cache, it
must still be the whole statement. So the rest carries the arguments of that call, and refers to those that it has too:

    whole_call((files, 3), {}, {"files": files}) == ([("files", None), ("", 3)], {})
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

_Argument = tuple[str, Any]
"""The keyword under which the rest has the same value, or else an empty text and the value."""
WholeCall = tuple[list[_Argument], dict[str, _Argument]]


def whole_call(args: Sequence[Any], kwargs: Mapping[str, Any], of_rest: Mapping[str, Any]) -> WholeCall:
    """Return the value for the keyword `WHOLE` of a rest with some keyword arguments."""
    keywords = {id(value): keyword for keyword, value in of_rest.items()}

    def described(value: object) -> _Argument:
        return (keywords[id(value)], None) if id(value) in keywords else ("", value)

    return [described(value) for value in args], {keyword: described(value) for keyword, value in kwargs.items()}


def arguments_of(whole: WholeCall, of_rest: Mapping[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return the arguments that `whole_call` has described."""

    def value(argument: _Argument) -> Any:
        keyword, given = argument
        return of_rest[keyword] if keyword else given

    args, kwargs = whole
    return tuple([value(each) for each in args]), {keyword: value(each) for keyword, each in kwargs.items()}

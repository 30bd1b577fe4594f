"""Find out why a step has no cached result, by comparing the parts of its key with those of its last run.

The steps of a fan-out count as one line of a workflow. A step is compared with all steps of its line, so their
positions do not matter.
"""

from __future__ import annotations

import difflib
import functools
import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator

import msgspec

from mpreg_lab.protocol.lookups import KeyArgument, KeyPart, Lookup
from mpreg_lab.types import StepName
from mpreg_lab.workflow.cache_notes import Reason, ReasonKind
from mpreg_lab.workflow.steps.names import line_of

from .key_parts import SETTINGS

NEW = Reason(ReasonKind.NEW, "new")
_MOST_NAMED_INPUTS = 3
_MOST_DIFF_LINES = 40
_MOST_FORMER = 300
_KEYS, _INPUTS, _FORMER, _FORGOTTEN = "keys", "inputs", "former", "forgotten"
_MEMBERS = "members"


class Line(msgspec.Struct):
    """What the steps of one line of a workflow consisted of in a run."""

    seen: dict[str, dict[str, str]] = {}
    """For each part and argument: its digests, with their texts."""

    def add(self, lookup: Lookup) -> None:
        """Add a step that has succeeded."""
        seen = self.seen
        seen.setdefault(_KEYS, {})[lookup.note.key] = lookup.note.problem
        for part in lookup.parts:
            seen.setdefault(f"{part.kind} {part.name}", {})[part.digest] = part.text
        for argument in lookup.arguments:
            seen.setdefault(argument.name, {})[argument.digest] = argument.text
            if argument.inputs:
                seen.setdefault(_INPUTS, {}).update((digest, "") for _, digest in argument.inputs)

    @property
    def members(self) -> int:
        """The number of its steps. `set_members` adds those that have failed, and so have no key."""
        noted = next(iter(self.seen.get(_MEMBERS, ())), "")
        return int(noted) if noted.isdecimal() else len(self.seen.get(_KEYS, ()))

    def set_members(self, count: int) -> None:
        """Note the number of its steps."""
        self.seen[_MEMBERS] = {str(count): ""}

    def add_members_of(self, earlier: Line) -> None:
        """Add the values that differed between the steps of an earlier run, because some steps have not run now."""
        for name, digests in earlier.seen.items():
            if len(digests) > 1:
                self.seen[name] = digests | self.seen.get(name, {})

    def add_former(self, earlier: Line) -> None:
        """Note which digests earlier runs had. The cache may still have their results."""
        former = dict(earlier.seen.get(_FORMER, {}))
        for name, digests in earlier.seen.items():
            if name not in (_KEYS, _INPUTS, _FORMER, _FORGOTTEN, _MEMBERS):
                former |= {f"{name} {digest}": "" for digest in digests if digest not in self.seen.get(name, ())}
        names = {entry: entry.rpartition(" ")[0] for entry in former}
        counts, forgotten = Counter(names.values()), {*earlier.seen.get(_FORGOTTEN, ())}
        # The items of a fan-out go first, so that the few versions of its code stay.
        for entry in sorted(former, key=lambda entry: -counts[names[entry]])[:-_MOST_FORMER]:
            del former[entry]
            forgotten.add(names[entry])
        if former:
            self.seen[_FORMER] = former
        if forgotten := forgotten & self.seen.keys():
            self.seen[_FORGOTTEN] = dict.fromkeys(sorted(forgotten), "")

    def may_have_had(self, name: str, digest: str) -> bool:
        """Whether a part or an argument had this digest in this run or an earlier one, or that is not known."""
        if name in self.seen.get(_FORGOTTEN, ()):
            return True
        return digest in self.seen.get(name, ()) or f"{name} {digest}" in self.seen.get(_FORMER, ())


def reasons_for(
    lookup: Lookup,
    last: Line | None,
    *,
    is_member: bool,
    is_new: Callable[[StepName], bool],
    ttl_s: float | None,
    members: int = 0,
) -> tuple[Reason, ...]:
    """Return why a step was not found in the cache. If some arguments are pending: why it will run in any case.

    Args:
        last: The last run of its line. None: there is none.
        is_member: Whether the step belongs to a fan-out.
        is_new: Returns whether another step of this run is new.
        ttl_s: The maximum age of its cached result.
        members: The number of steps that its fan-out has now.
    """
    if any(argument.is_pending for argument in lookup.arguments):
        return () if last is None else _own_changes(lookup, last, is_member=is_member)
    if last is None:
        return (NEW,)
    if (problem := last.seen.get(_KEYS, {}).get(lookup.note.key)) is not None:
        text = "its result is not in the cache" if ttl_s is None else f"the cache has no result of the last {ttl_s:g} s"
        return (Reason(ReasonKind.MISSING, f"not cached: {problem}" if problem else text),)
    changed = [argument for argument in lookup.arguments if argument.digest not in last.seen.get(argument.name, ())]
    if is_member and any(_makes_new_step(argument, last, is_new) for argument in changed):
        return (NEW,)
    # An object among the items may have been edited. But if there are more items than before, it is an added one.
    earlier = last.members
    items = [each for each in changed if not each.inputs and len(last.seen.get(each.name, ())) >= min(2, earlier)]
    if items and members > earlier:
        return (NEW,)
    unknown = NEW if is_member else Reason(ReasonKind.ARGUMENT, "its arguments or variables changed")
    return _described(lookup.parts, changed, last) or _added_or_removed(lookup, last) or (unknown,)


def _own_changes(lookup: Lookup, last: Line, *, is_member: bool) -> tuple[Reason, ...]:
    parts = [part for part in lookup.parts if not last.may_have_had(f"{part.kind} {part.name}", part.digest)]
    changed = [
        each for each in lookup.arguments if not each.is_pending and not last.may_have_had(each.name, each.digest)
    ]
    if is_member and any(_makes_new_step(argument, last, lambda _: False) for argument in changed):
        return (NEW,)
    return _described(parts, changed, last)


def _described(parts: Iterable[KeyPart], changed: Iterable[KeyArgument], last: Line) -> tuple[Reason, ...]:
    reasons = [
        _changed(part.kind, name, before, part.text)
        for part in parts
        if (before := last.seen.get(f"{part.kind} {part.name}")) and part.digest not in before
        for name in _names_of_changes(part, before)
    ]
    for argument in changed:
        reasons += _of_argument(argument, last)
    return tuple({reason.text: reason for reason in reasons}.values())


def _names_of_changes(part: KeyPart, before: Iterable[str]) -> list[str]:
    """Return the name of a changed part. The digest of the settings is their JSON, which names the attributes."""
    if part.name != SETTINGS:
        return [part.name]
    old = json.loads([*before][-1] or "{}")
    new = json.loads(part.digest or "{}")
    changed = [name for name in old | new if old.get(name) != new.get(name)]
    return [f"`{name}`" if "." in name else SETTINGS for name in changed] or [SETTINGS]


def _added_or_removed(lookup: Lookup, last: Line) -> tuple[Reason, ...]:
    added = [part for part in lookup.parts if f"{part.kind} {part.name}" not in last.seen]
    names = {argument.name for argument in lookup.arguments}
    removed = [name for name in last.seen if name.startswith("argument ") and name not in names]
    return (
        *[Reason(part.kind, f"{part.name} was added") for part in added],
        *[Reason(ReasonKind.ARGUMENT, f"{name} was removed") for name in removed],
    )


def _makes_new_step(argument: KeyArgument, last: Line, is_new: Callable[[StepName], bool]) -> bool:
    if argument.reference and argument.inputs:
        source = argument.inputs[0][0]
        return line_of(source) != source and is_new(source)
    return argument.is_label and len(last.seen.get(argument.name, ())) > 1


def _of_argument(argument: KeyArgument, last: Line) -> Iterator[Reason]:
    known = last.seen.get(_INPUTS, {})
    names = [step for step, digest in argument.inputs if digest not in known]
    if len(names) > _MOST_NAMED_INPUTS:
        names = [*dict.fromkeys(map(line_of, names))]
    for name in [argument.reference] if argument.reference else names:
        yield Reason(ReasonKind.INPUT, f"`{name}` changed")
    if not names and not argument.reference:
        yield _changed(ReasonKind.ARGUMENT, argument.name, last.seen.get(argument.name, {}), argument.text)


def _changed(kind: ReasonKind, name: str, before: dict[str, str], text: str) -> Reason:
    earlier = next(iter(before.values())) if len(before) == 1 else ""
    return Reason(kind, f"{name} changed", _difference(earlier, text) if earlier and text else "")


@functools.lru_cache(64)
def _difference(before: str, after: str) -> str:
    found = [*difflib.unified_diff(before.splitlines(), after.splitlines(), lineterm="", n=1)][3:]
    lines = ["  …" if text.startswith("@@") else f"{text[0]} {text[1:]}" for text in found]
    more = len(lines) - _MOST_DIFF_LINES
    return "\n".join([*lines[:_MOST_DIFF_LINES], f"  … and {more:,} more lines"] if more > 0 else lines)

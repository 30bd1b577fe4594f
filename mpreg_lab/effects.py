"""What a call does to files and services, and what each entrance does about it. `POLICY` is the whole rule.

    hooks on the node --> Effects of the call --> POLICY --> is it a hit? may it run again? may calls share the file?

The cache asks `POLICY[effect].hit`, `%%mpreg_parallel` asks `Effects.irreversible` before it repeats an iteration, and
workflow cells and `map` ask `is_race`. `engine/tracking` observes the effects. Handlers of `logging` have none.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, StrEnum, auto
from typing import NamedTuple


class Effect(StrEnum):
    """What a call has done with one path, or without any. Stored findings contain the values."""

    READ = "read"
    MADE = "made"
    """It has made a folder or a link, or set the time of a file."""
    REPLACED = "changed"
    """It has written a file from its beginning, or has removed a folder and made it again."""
    APPENDED = "appended"
    LOGGED = "logged"
    """It has appended with `os.open`, as logs for several processes do. Only the findings of steps tell that apart."""
    EXPORTED = "exported"
    """A loop that is one step has appended tables with the writer of a library, such as `to_csv`."""
    UPDATED = "updated"
    """It has read a file, and then replaced it."""
    REMOVED = "removed"
    DATABASE = "database"
    """It has used a file as a database, whose transactions are not seen."""
    PROGRAM = "program"
    SERVICE = "service"
    """It may have reached a server, such as that of a database."""


class Hit(Enum):
    """When a cached call is a hit. Otherwise, it runs: the cache itself never writes or removes a file."""

    WHILE_UNCHANGED = auto()
    WHILE_IT_EXISTS = auto()
    WHILE_CONTAINED = auto()
    """The bytes that the call has added are still at their place."""
    WHILE_GONE = auto()
    NEVER = auto()
    MARKED = auto()
    """Always, but the run says that an input is not tracked."""
    IF_DECLARED = auto()
    """Only with `ttl=` or `files=`, by which the user says when the result is outdated. The run marks it too."""


class Rule(NamedTuple):
    """What follows from an effect.

    Attributes:
        can_repeat: Whether a second call leaves the same state as one call.
        can_share: Whether parallel calls may all do this to one path.
    """

    hit: Hit
    can_repeat: bool
    can_share: bool


POLICY = {
    Effect.READ: Rule(Hit.WHILE_UNCHANGED, can_repeat=True, can_share=True),
    Effect.MADE: Rule(Hit.WHILE_IT_EXISTS, can_repeat=False, can_share=True),
    Effect.REPLACED: Rule(Hit.WHILE_UNCHANGED, can_repeat=True, can_share=False),
    Effect.APPENDED: Rule(Hit.WHILE_CONTAINED, can_repeat=False, can_share=True),
    Effect.LOGGED: Rule(Hit.WHILE_CONTAINED, can_repeat=False, can_share=True),
    Effect.EXPORTED: Rule(Hit.NEVER, can_repeat=False, can_share=True),
    Effect.UPDATED: Rule(Hit.NEVER, can_repeat=False, can_share=False),
    Effect.REMOVED: Rule(Hit.WHILE_GONE, can_repeat=False, can_share=False),
    Effect.DATABASE: Rule(Hit.WHILE_UNCHANGED, can_repeat=False, can_share=False),
    Effect.PROGRAM: Rule(Hit.IF_DECLARED, can_repeat=False, can_share=True),
    Effect.SERVICE: Rule(Hit.MARKED, can_repeat=False, can_share=True),
}

Version = tuple[int, int] | None
"""The time of modification and the size of a file. None: there is no file."""


class Deed(NamedTuple):
    """One effect, with its path if it has one. As a text, it continues "the call has"."""

    effect: Effect
    path: str = ""

    def __str__(self) -> str:
        words = {
            Effect.SERVICE: "used the network",
            Effect.PROGRAM: "used a subprocess",
            Effect.DATABASE: f"opened the database {self.path}",
        }
        return words.get(self.effect, f"changed the file {self.path}")


class Effects(NamedTuple):
    """What a call has done. Paths are absolute. Cached iterations contain it: see `results.FORMAT`.

    Attributes:
        read: The files that it has read or looked for, as they were then.
        listed: The folders that it has listed.
        changed: The net effect on each path that it has changed.
        reached: The services, programs and databases that it has used, in this order.
        rereads: Whether it has read a file that it had written.
    """

    read: dict[str, Version]
    listed: set[str]
    changed: dict[str, Effect]
    reached: tuple[Deed, ...] = ()
    rereads: bool = False

    @property
    def irreversible(self) -> Deed | None:
        """The first thing that must not happen twice. None: the call can be repeated."""
        deeds = (*self.reached, *[Deed(effect, path) for path, effect in self.changed.items()])
        return next((deed for deed in deeds if not POLICY[deed.effect].can_repeat), None)


def net_effect(earlier: Effect | None, later: Effect) -> Effect:
    """Return what a call has done to a path in all, after a further change."""
    if earlier is Effect.READ:
        return Effect.UPDATED if later is Effect.REPLACED else later
    if earlier is Effect.REMOVED and later is not Effect.REMOVED:
        return Effect.REPLACED
    if earlier is None or earlier is Effect.MADE or later is Effect.REMOVED:
        return later
    return later if earlier is Effect.APPENDED and later is Effect.REPLACED else earlier


def is_race(effects: Collection[Effect]) -> bool:
    """Whether the order of calls matters that have had these effects on one path. Appended rows can be in any order."""
    kinds = set(effects) - {Effect.MADE}
    return len(kinds) > 1 or not all(POLICY[effect].can_share for effect in kinds)

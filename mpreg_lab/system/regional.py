"""The time zone, the locale and the first weekday of a process. The environment does not pass them on."""

from __future__ import annotations

import locale
import os
import sys
import time
from functools import cache
from pathlib import Path
from typing import Any

_zone: tuple[object, list[Any]] = None, []
"""`time.tzname`, which each call of `tzset` creates anew, and the description of its zone."""
CHANGES = ("datetime zone", "locale", "calendar weekday")
"""The keys that `changes` can have."""
CONVERTERS = {"localtime": time.localtime, "gmtime": time.gmtime}
"""The functions that split a time stamp into its fields, by their names."""
_CATEGORIES = ("LC_COLLATE", "LC_MONETARY", "LC_NUMERIC", "LC_TIME")
"""Python sets `LC_CTYPE` from the environment when it starts, and these only when the program asks for it."""


def mark() -> object:
    """Return something that is quick to read, and changes with `read`."""
    return _time_zone(), locale.setlocale(locale.LC_ALL), _first_weekday()


def _first_weekday() -> int:
    read_day = getattr(sys.modules.get("calendar"), "firstweekday", None)
    return 0 if read_day is None else int(read_day())


def zone_offsets() -> list[object]:
    """Return what is equal on two machines whose clocks show the same time."""
    return [*time.tzname, time.timezone, time.altzone]


def _time_zone() -> list[Any]:
    """Zones with equal names can differ in their history, so `TZ` counts too, but only after a call of `tzset`."""
    global _zone  # it mirrors state of the process
    if time.tzname is not _zone[0]:
        _zone = time.tzname, [*time.tzname, time.timezone, os.environ.get("TZ")]
    return _zone[1]


_FIRST_ZONE = _time_zone()


def read() -> dict[str, Any]:
    """Return the settings as plain data."""
    locales = {name: locale.setlocale(getattr(locale, name)) for name in _CATEGORIES}
    return {"zone": _time_zone(), "locales": locales, "weekday": _first_weekday()}


def changes() -> dict[str, Any]:
    """Return the parts of `read` that the program has changed, by the module that they belong to."""
    found: dict[str, Any] = {}
    zone = _time_zone()
    if zone != _FIRST_ZONE or zone[-1] != _inherited_zone():
        found["datetime zone"] = zone
    if not _is_plain(locale.setlocale(locale.LC_ALL)):
        found["locale"] = read()["locales"]
    if day := _first_weekday():
        found["calendar weekday"] = day
    return found


@cache
def _is_plain(_all_locales: str) -> bool:
    return {*read()["locales"].values()} == {"C"}


@cache
def _inherited_zone() -> str | None:
    """Return `TZ` as this process has received it. The program can have set it before it imported this module."""
    try:
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
    except OSError:
        entries = [] if _FIRST_ZONE[-1] is None else [f"TZ={_FIRST_ZONE[-1]}"]
    return next((entry.removeprefix("TZ=") for entry in entries if entry.startswith("TZ=")), None)


def follow(wanted: dict[str, Any], before: dict[str, Any] | None) -> None:
    """Apply the parts of a result of `read` that have changed. This process must already have the environment."""
    if wanted["zone"] != (_time_zone() if before is None else before["zone"]):
        _use_zone(wanted["zone"])
    if wanted["weekday"] != _first_weekday():
        import calendar

        calendar.setfirstweekday(wanted["weekday"])
    for name, value in wanted["locales"].items():
        if value != ("C" if before is None else before["locales"][name]):
            try:
                locale.setlocale(getattr(locale, name), value)
            except locale.Error:  # Another machine can lack it.
                sys.stderr.write(f"this node does not have the locale {value!r}, which the program uses for {name}\n")


def _use_zone(zone: list[Any]) -> None:
    """Adopt a result of `_time_zone`. The program may have changed `TZ` since its call of `tzset`."""
    standard, summer, offset_s, variable = zone
    minutes, seconds = divmod(abs(offset_s), 60)
    fixed = f"<{standard}>{'-' if offset_s < 0 else '+'}{minutes // 60}:{minutes % 60}:{seconds}"
    present = os.environ.get("TZ")
    for candidate in (variable, fixed, present) if standard == summer else (variable, present):
        _set_zone_variable(candidate)
        use_zone_of_environment()
        if [*time.tzname, time.timezone] == zone[:-1]:
            break
    _set_zone_variable(present)


def _set_zone_variable(value: str | None) -> None:
    if value is None:
        os.environ.pop("TZ", None)
    else:
        os.environ["TZ"] = value


def use_zone_of_environment() -> None:
    """Read `TZ` again. On Windows, a running process cannot change its zone."""
    if sys.platform != "win32":
        time.tzset()

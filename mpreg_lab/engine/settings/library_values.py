"""What the notebook has set in libraries, on its way to the work of a `%%mpreg_parallel` loop.

An assigned value can be a secret, as in `library.api_key = ...`. Stores and failure files keep functions and arguments,
so it is sent in neither of them. It is a part of `CallerContext.settings`, which exist only in memory. Cache keys are
stored, and get only a digest.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from contextvars import ContextVar
from typing import Any, NamedTuple

OF_LOOP = "loop"
"""The entry of `CallerContext.settings` that has the value of `loop_settings`."""

loop_settings: ContextVar[dict[str, Any] | None] = ContextVar("settings_of_mpreg_loop", default=None)
"""Its entry "assigned" is a list of `Assigned`. "users" has the packages that use each library with a setting."""


class Assigned(NamedTuple):
    """A value that a cell has assigned to a library.

    Attributes:
        path: The attributes that lead from the module to the value, with dots.
        pickled: The value, in Base64. Loading it can import the library. Empty: it only counts for cache keys.
    """

    module: str
    path: str
    digest: str
    pickled: str


def current_assignments() -> list[Assigned]:
    """Return those of the loop whose work runs in this context."""
    found = loop_settings.get()
    assigned = [] if found is None else [Assigned(*each) for each in found["assigned"]]
    return [each for each in assigned if each.pickled]


def settings_in_key(settings: str, libraries: Collection[str]) -> str:
    """Return the part of `CallerContext.settings` that counts for a call which uses these libraries."""
    found = json.loads(settings or "{}")
    of_loop = found.pop(OF_LOOP, None)
    if of_loop is None:
        return settings
    for module, path, digest, _ in of_loop["assigned"]:
        found[f"{module}.{path}"] = {"digest": digest}
    kept = {}
    for name, options in found.items():
        users = of_loop["users"].get(library_of(name))
        if users is None or any(user in libraries for user in users):
            kept[name] = options
    return json.dumps(kept) if kept else ""


def settings_in_earlier_key(settings: str) -> tuple[str, list[Assigned]]:
    """Return the settings that counted for release 0.6.0, and the assignments, which were a part of its function."""
    found = json.loads(settings or "{}")
    assigned = [Assigned(*each) for each in found.pop(OF_LOOP, {}).get("assigned", ())]
    return json.dumps(found) if found else "", assigned


def library_of(setting: str) -> str:
    """Return the package to which an entry of the settings belongs. Its name is the first word."""
    return setting.replace(" ", ".").partition(".")[0]

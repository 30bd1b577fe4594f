"""Which settings of libraries count in the cache key of a call. Neither credentials nor imports decide that."""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from types import FunctionType

from mpreg_lab.system import regional
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.dependencies import can_use
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.inspection.library_users import library_of
from mpreg_lab.workflow.plan import is_expression

from .library_places import ONCE
from .library_values import ASSIGNED, USERS, Assigned

_CREDENTIAL = re.compile(
    r"_*(token|auth|credentials?)|(\w*_)?(password|passwd|access_key_id"
    r"|(api|app|access|auth|client|consumer|license|subscription)_?(key|token|secret)"
    r"|(ad|bearer|bot|github|hf|oauth|refresh|secret|session)_?token)",
    re.IGNORECASE,
)
"""Not each name with "key" or "token": `sort_key`, `pad_token` and the `secret_key` of a signature change results."""
_HOW_IT_RUNS = re.compile(r"ssl\..*|torch\.backends\.cudnn\.(benchmark|benchmark_limit|deterministic|enabled)")
"""These decide whether a connection is accepted, or which algorithm runs."""


def counts_for(setting: str, libraries: Collection[str], names: Collection[str] = ()) -> bool:
    """Whether a setting can change the results of code with these packages, and these names of attributes."""
    attribute = setting.rpartition(".")[2]
    # Code that reads such a value itself can put it into its result.
    if attribute not in names and (_CREDENTIAL.fullmatch(attribute) or _HOW_IT_RUNS.fullmatch(setting)):
        return False
    if setting in regional.CHANGES and ("time" in libraries or "datetime" in libraries):
        return True
    return can_use(libraries, library_of(setting))


def settings_in_key(settings: str, parts: Parts) -> tuple[str, str]:
    """Return the part of `CallerContext.settings` that counts for a call with these parts.

    The second text adds what counted for 0.7.0 and 1.0.0: the settings of all that the call's packages have imported.
    """
    found = json.loads(settings or "{}")
    users = found.pop(USERS, None)
    if users is None:
        return settings, settings
    functions = [each for each in parts.references if type(each) is FunctionType and not is_library(module_of(each))]
    called = next(([each.__qualname__] for each in functions if not is_expression(each.__code__)), None)
    for each in map(Assigned._make, found.pop(ASSIGNED, ())):
        # A function that makes the setting itself does not depend on the value that it finds.
        if each.digest and [setter for setter in each.setters if setter != ONCE] != called:
            found[each.name] = {"digest": each.digest}
    names = {name for each in functions for name in mentions(each.__code__).names}
    kept = {}
    earlier = {}
    for name, options in found.items():
        if name not in users or counts_for(name, parts.libraries, names):
            kept[name] = options
        if name in kept or not parts.libraries.isdisjoint(users[name]):
            earlier[name] = options
    return json.dumps(kept) if kept else "", json.dumps(earlier) if earlier else ""


def settings_in_earlier_key(settings: str) -> tuple[str, list[Assigned]]:
    """Return the settings that counted for release 0.6.0, and the assignments, which were a part of its function."""
    found = json.loads(settings or "{}")
    found.pop(USERS, None)
    assigned = list(map(Assigned._make, found.pop(ASSIGNED, ())))
    return json.dumps(found) if found else "", assigned


def is_needed(assigned: Assigned, libraries: Collection[str]) -> bool:
    """Whether work with these packages must have a value, to use it or for its keys."""
    return assigned.concerns(libraries) or counts_for(assigned.name, libraries)

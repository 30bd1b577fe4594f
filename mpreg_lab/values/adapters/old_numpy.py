"""NumPy before 2.1, whose settings are not in context variables.

It has error settings for each thread, and print options for the whole process.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from mpreg_lab.values.inspection.libraries import changed_options

_ERRORS = {"divide": "warn", "over": "warn", "under": "ignore", "invalid": "warn"}
_PRINTING = {
    "edgeitems": 3,
    "floatmode": "maxprec",
    "infstr": "inf",
    "legacy": False,
    "linewidth": 75,
    "nanstr": "nan",
    "precision": 8,
    "sign": "-",
    "suppress": False,
    "threshold": 1000,
}


def settings() -> dict[str, Mapping[str, Any]]:
    """Return the settings of the current thread that differ from their defaults, by their kinds."""
    numpy = sys.modules["numpy"]
    return {
        "numpy errors": changed_options(numpy.geterr(), _ERRORS),
        "numpy printing": changed_options(numpy.get_printoptions(), _PRINTING),
    }


def use_settings(wanted: Mapping[str, Mapping[str, Any]], *, owns_process: bool) -> None:
    """Apply the result of `settings` to the current thread, and to the process unless it is that of the program."""
    numpy = sys.modules["numpy"]
    errors = {**_ERRORS, **wanted.get("numpy errors", {})}
    # NumPy 1 counts the threads with other settings than the defaults. Setting the defaults again lowers that count,
    # and at zero it ignores the settings of all threads.
    if numpy.geterr() != errors:
        numpy.seterr(**errors)
    if owns_process:
        printing = {**_PRINTING, **wanted.get("numpy printing", {})}
        present = numpy.get_printoptions()  # Setting them takes several times as long.
        if present["formatter"] is not None or not printing.items() <= present.items():
            numpy.set_printoptions(**printing)

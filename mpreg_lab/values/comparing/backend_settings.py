"""The truncation and padding of the native part of a tokenizer, which no fingerprint has.

Each call of a tokenizer of transformers sets both again, so they are mere traces of use. They only matter to code that
bypasses that call, as `tokenizer.backend_tokenizer.encode(text)` does.
"""

from __future__ import annotations

from collections.abc import Iterable
from types import FunctionType
from typing import Any

from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library

from .fingerprint import with_objects

LIBRARY = "transformers"


def names_backend(references: Iterable[Any]) -> bool:
    """Whether one of the user's functions among some references uses the native part of a tokenizer."""
    functions = [each for each in references if type(each) is FunctionType]
    own = [mentions(each.__code__) for each in functions if not is_library(each.__globals__.get("__name__"))]
    paths = [path for each in own for paths in each.variables.values() for path in paths]
    # The user's classes have attributes of the private name too, so it only counts after a global variable.
    return any("backend_tokenizer" in each.names for each in own) or any("_tokenizer" in path for path in paths)


def backend_settings(values: list[Any]) -> list[str]:
    """Return the settings of all tokenizers in some values."""
    if not values:
        return []
    transformers = adapter(LIBRARY)
    _, tokenizers = with_objects(values, transformers.is_tokenizer)
    return [repr(transformers.settings_of_backend(each)) for each in tokenizers]

"""A user's own pickle names the module that defines a public function or class, and we cannot redirect it."""

from pathlib import Path
from pkgutil import resolve_name

NAMES = Path(__file__).with_name("pickled_names.txt").read_text(encoding="utf-8").split()
"""Where the releases from 0.6.0 on have defined their public functions and classes."""


def test_each_public_function_and_class_is_found_where_a_release_has_defined_it():
    for name in NAMES:
        assert resolve_name(name).__name__ == name.partition(":")[2], name

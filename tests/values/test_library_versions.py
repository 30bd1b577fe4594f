"""The versions of libraries, which are part of cache keys."""

import sys
from importlib import metadata
from importlib.machinery import PathFinder

from mpreg_lab.values.libraries import version_of


def test_a_library_that_is_found_twice_has_the_same_version(monkeypatch):
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path, PathFinder])

    assert version_of.__wrapped__("PIL") == metadata.version("pillow")

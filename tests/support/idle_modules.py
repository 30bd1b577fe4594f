"""Pytest plugin: a test module is only in `sys.modules` while its tests run.

For the package, test modules are modules of the user: it watches their files, and sends them to Dask's workers. With
hundreds of them, a test in a whole run would do much more work than it does alone.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from types import FunctionType, ModuleType

import pytest


def pytest_collection_finish() -> None:
    """Remove the test modules from which no other module has imported a function or class."""
    modules = {name: module for name, module in sys.modules.copy().items() if name.startswith("tests.")}
    shared = set()
    for name, module in modules.items():
        if not hasattr(module, "__path__"):
            shared |= set(map(_origin, vars(module).values())) - {name}
    for name in modules.keys() - shared:
        if name.rpartition(".")[2].startswith("test_"):
            del sys.modules[name]


@pytest.fixture(autouse=True, scope="module")
def _own_module(request: pytest.FixtureRequest) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, request.module.__name__, request.module)
        yield


def _origin(value: object) -> str:
    if type(value) is ModuleType:
        return value.__name__
    if issubclass(type(value), FunctionType | type):
        return value.__module__
    # A fixture wraps its function.
    return getattr(value, "__dict__", {}).get("__module__", type(value).__module__)

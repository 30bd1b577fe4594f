"""Pytest plugin: a file of tests fails if it leaves the working directory or its environment variables changed.

The change would reach the nodes and kernels of whichever file runs later, so it is also undone. Only the variables of
this package and those that the text of the file sets are checked. Libraries set others when they are first imported,
which depends on the order of the files, and they may need them later.
"""

from __future__ import annotations

import os
import re
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

_DIRECTORY = "the working directory"
_SETTER = re.compile(
    r"""environ\[['"](\w+)['"]\]\ =\s
    | (?:del\ os\.environ\[ | environ\.(?:pop|setdefault)\()['"](\w+)
    | (?:%env\ | environ\.update\()(\w+)=""",
    re.VERBOSE,
)
_OF_NANNIES = ("MALLOC_TRIM_THRESHOLD_", "MKL_NUM_THREADS", "OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "PYTHONHASHSEED")
"""Dask sets these in each process that starts a nanny. They are restored without a failure."""

_Surroundings = dict[str, str | None]
_expected: _Surroundings = {}


@pytest.fixture(autouse=True, scope="module")
def _same_surroundings(request: pytest.FixtureRequest) -> Iterator[None]:
    _expected.clear()
    _expected.update(_read())
    yield
    own = {"".join(groups) for groups in _SETTER.findall(request.path.read_text("utf-8"))}
    leaks = []
    for name in sorted(_changes_since(_expected)):
        if name in _OF_NANNIES:
            _restore(name)
        elif name == _DIRECTORY or name in own or name.startswith("MPREG_"):
            _restore(name)
            leaks.append(name)
    if leaks:
        pytest.fail(f"a test of this file has changed {', '.join(leaks)}. Use monkeypatch", pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, object]:
    """Accept the changes of a fixture that outlasts the file. Any file can be the first to use it."""
    if fixturedef.scope not in ("package", "session"):
        return (yield)
    before = _read()
    try:
        return (yield)
    finally:
        _expected.update(_changes_since(before))


def _read() -> _Surroundings:
    try:
        directory = str(Path.cwd())
    except FileNotFoundError:
        directory = None
    # `conftest.py` changes the home of default stores for each file.
    return {**os.environ, _DIRECTORY: directory, "MPREG_CACHE_HOME": None}


def _changes_since(before: _Surroundings) -> _Surroundings:
    now = _read()
    return {name: now.get(name) for name in before.keys() | now.keys() if before.get(name) != now.get(name)}


def _restore(name: str) -> None:
    value = _expected.get(name)
    if value is None:
        os.environ.pop(name, None)
    elif name == _DIRECTORY:
        os.chdir(value)
    else:
        os.environ[name] = value

"""Run one test with many inputs."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from functools import wraps
from typing import Any

import pytest

__all__ = ["each"]


def each(argument: str, inputs: Iterable[Any]) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Call a test with each input in turn, and report every input with which it fails.

    Use this where pytest.mark.parametrize would create hundreds of tests, each with its own set-up and report.
    """

    def one_test(test: Callable[..., None]) -> Callable[..., None]:
        @wraps(test)
        def run(**fixtures: Any) -> None:
            failures: list[tuple[Any, BaseException]] = []
            for value in inputs:
                try:
                    test(**fixtures, **{argument: value})
                except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001 - whatever a test raises is a failure
                    failures.append((value, error))
            if failures:
                told = [f"  {value!r:.200}: {' '.join(repr(error).split()):.300}" for value, error in failures]
                raise AssertionError("\n".join([f"fails with {len(told)} inputs:", *told])) from failures[0][1]

        signature = inspect.signature(test)
        parameters = [parameter for name, parameter in signature.parameters.items() if name != argument]
        run.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]  # the fixtures
        return run

    return one_test

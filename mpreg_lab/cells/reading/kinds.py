"""The kinds of value that decide where a statement can run."""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Any

from mpreg_lab.libraries import catalog
from mpreg_lab.values.copies.reducers import is_generator_class
from mpreg_lab.values.inspection.libraries import module_of
from mpreg_lab.workflow.steps.attributes import attribute_of
from mpreg_lab.workflow.steps.blocks import is_local, parts_in

from .objects import defines, is_array


def package_of(value: Any) -> str:
    """Return the package that defines the class of a value."""
    return module_of(type(value)).partition(".")[0]


def is_generator(value: Any) -> bool:
    """Whether a value is a random generator."""
    return is_generator_class(type(value))


def is_table(value: Any) -> bool:
    """Whether a value is a DataFrame or a Series."""
    return package_of(value) == "pandas" and type(value).__name__ in ("DataFrame", "Series")


def is_client(value: Any) -> bool:
    """Whether a value is the client of a service, which changes with each request."""
    return bool(catalog.has_changing_client(package_of(value))) or is_local(value)


def is_for_threads(value: Any) -> bool:
    """Whether a value is an event, a lock or the like, which is meant to be changed by several threads at once."""
    return package_of(value) in ("threading", "_thread")


def is_figure(value: Any) -> bool:
    """Whether a value is a figure, a part of one, or a list, dict or array of these."""
    kind = type(value)
    if is_array(value):
        return value.dtype.kind == "O" and value.size > 0 and is_figure(value.flat[0])
    if kind in (list, tuple, dict):
        return any(defines(type(part), "get_figure") for part in parts_in(value)[:1])
    return defines(kind, "get_figure") or defines(kind, "savefig")


def stays_in_notebook(value: Any, *, on_threads: bool) -> bool:
    """Whether the statements that use a value must run in the notebook, in order."""
    kind = type(value)
    if issubclass(kind, io.IOBase) or defines(kind, "__next__") or catalog.needs_notebook(package_of(value)):
        return True
    if package_of(value) == "torch" and attribute_of(value, "num_workers"):
        return True  # Work that has started processes could not be repeated.
    return not on_threads and is_local(value)


def forgets_fits(model: Any) -> bool:
    """Whether a value is a model whose next fit does not depend on the earlier ones."""
    parts = list(_parameters_in(model, set()))
    if not defines(type(model), "fit") or any(map(is_generator, parts)):
        return False
    models = [part for part in parts if defines(type(part), "fit")]
    return all(catalog.forgets_fits(package_of(part)) and not attribute_of(part, "warm_start") for part in models)


def without_fits(model: Any) -> Any:
    """Return the classes and parameters of a model that `forgets_fits`. A fit leaves these as they are."""
    if type(model) in (list, tuple):
        return list(map(without_fits, model))
    if type(model) is dict:
        return {name: without_fits(part) for name, part in model.items()}
    if not defines(type(model), "fit"):
        return model
    attributes = attribute_of(model, "__dict__", {})
    return type(model), without_fits({name: part for name, part in attributes.items() if name == name.strip("_")})


def _parameters_in(value: Any, seen: set[int]) -> Iterator[Any]:
    if id(value) in seen:
        return
    seen.add(id(value))
    yield value
    if type(value) in (list, tuple, dict):
        inner = list(value.values() if type(value) is dict else value)
    else:
        attributes = attribute_of(value, "__dict__", {}) if catalog.forgets_fits(package_of(value)) else {}
        inner = [part for name, part in attributes.items() if name == name.strip("_")]
    for part in inner:
        yield from _parameters_in(part, seen)

"""Read annotations. They are computed on first use, which can fail."""

from __future__ import annotations

import annotationlib
import re
import sys
from abc import ABCMeta
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache, partial
from importlib.util import find_spec
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Annotated, Any, ForwardRef, Literal, get_args, get_origin

from .lazy_imports import resolved
from .libraries import is_library, is_of_library, module_of

_VARIABLE = re.compile(r"(?<![.\w])[^\W\d]\w*")
_LAST_NAME = re.compile(r"\b[^\W\d]\w*\b(?!\.)")
_OF_TYPES = ("typing", "typing_extensions", "types")
_OF_READERS = (
    *(b"__annotations__", b"get_type_hints", b"get_annotations", b"annotationlib", b"ForwardRef", b"eval_str"),
    *(b"pydantic", b"msgspec", b"cattr", b"dacite", b"typeguard", b"beartype"),
)


def annotations_of(owner: type | FunctionType) -> dict[str, Any]:
    """Return the annotations of a function, or those that a class has itself. An undefined name is a ForwardRef."""
    try:
        return annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF)
    except Exception:  # noqa: BLE001 - runs code of the user, which plain Python may never run
        return {}


def error_of_annotations(owner: type | FunctionType) -> Exception | None:
    """Return the exception for which `annotations_of` finds nothing. None: there is none."""
    try:
        annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF)
    except Exception as error:  # noqa: BLE001 - as in `annotations_of`
        return error.with_traceback(None)
    return None


def comparable_annotations(kind: type, *, as_stored: bool = False) -> Any:
    """Return what counts of the annotations of a class. A deferred one is its text, unless that says too little.

    Args:
        as_stored: Return only what all stored cache keys have. `hints_of` has the rest.
    """
    if as_stored and _has_only_hints(kind):
        return {}
    found = annotations_of(kind)
    texts = _texts_of(kind) if found else {}
    fields = _fields_of(kind)
    for name in texts.keys() & found.keys():
        text, value = texts[name], found[name]
        if " at 0x" in text:  # A node has no source, and prints the value.
            continue
        is_in_member = vars(kind).get("__pydantic_complete__") or (name in fields and fields[name].type == value)
        if (as_stored and not _was_received(kind)) or is_in_member or _is_spelled_out(value, text):
            found[name] = text
    return found


def hints_of(kind: type) -> dict[str, Any]:
    """Return the deferred annotations that stored cache keys lack. They only count for a call that may read them."""
    stored = comparable_annotations(kind, as_stored=True)
    return {
        name: value
        for name, value in comparable_annotations(kind).items()
        if name not in stored or type(stored[name]) is not type(value) or (type(value) is str and stored[name] != value)
    }


def _fields_of(kind: type) -> dict[str, Any]:
    """Return the fields of a dataclass, or of a class of attrs. Each has its annotation as `type`."""
    of_attrs = {field.name: field for field in vars(kind).get("__attrs_attrs__", ())}
    return vars(kind).get("__dataclass_fields__") or of_attrs


def _was_received(kind: type) -> bool:
    return type(vars(kind).get("__annotate_func__")) is partial


def _has_only_hints(kind: type) -> bool:
    """Whether a class was received with deferred annotations on which it does not depend itself."""
    is_plain = type(kind) in (type, ABCMeta) or module_of(type(kind)) in _OF_TYPES  # such as a TypedDict
    return _was_received(kind) and is_plain and not _fields_of(kind)


@cache
def may_read_annotations(package: str) -> bool:
    """Whether the source of a library names a way to evaluate annotations, or cannot be read."""
    try:
        spec = find_spec(package)
        if spec is None:
            return True
        folders = spec.submodule_search_locations or ()
        files = [file for folder in folders for file in Path(folder).rglob("*.py")] or [Path(spec.origin or "")]
        return any(word in text for text in map(Path.read_bytes, files) for word in _OF_READERS)
    except OSError, ImportError, ValueError:
        return True


def has_scope(reference: Any) -> bool:
    """Whether a ForwardRef leads to all variables of its module, as those of deferred annotations do."""
    return reference.__owner__ is not None or reference.__globals__ is not None


def _texts_of(kind: type) -> dict[str, str]:
    with suppress(Exception):  # Python cannot restore the text of every expression.
        return annotationlib.get_annotations(kind, format=annotationlib.Format.STRING)
    return {}


def _is_spelled_out(annotation: Any, text: str) -> bool:
    """Whether an annotation has only constants and classes of libraries, and its text names nothing but these."""
    if type(annotation) is str:
        return annotation == text
    words = {"None", "Optional", "Union"}
    parts = [annotation]
    for part in parts:
        origin = get_origin(part)
        if type(part) in (str, int, bool, type(None), type(...)):
            words.update(_LAST_NAME.findall(str(part)))
        elif (origin is not None and is_library(module_of(origin))) or (isinstance(part, type) and is_of_library(part)):
            words.add(getattr(part, "__name__", ""))
            parts += get_args(part)
        else:
            return False
    return words.issuperset(_LAST_NAME.findall(text))


def is_alias(value: Any) -> bool:
    """Whether a value is an alias like those of the `type` statement."""
    return type(value).__name__ == "TypeAliasType" and module_of(type(value)) in _OF_TYPES


def evaluated(owner: Any, part: str) -> Any:
    """Return the "value" of an alias, or a part of a type variable such as its "bound". Python computes them late."""
    try:
        return getattr(owner, f"__{part}__", None)
    except NameError, ImportError:
        return annotationlib.call_evaluate_function(getattr(owner, f"evaluate_{part}"), annotationlib.Format.FORWARDREF)


def limits_of(variable: Any) -> dict[str, Any]:
    """Return the bound, the constraints and the default of a type variable, as far as it has them."""
    found = {}
    if (bound := evaluated(variable, "bound")) is not None:
        found["bound"] = bound
    if constraints := evaluated(variable, "constraints"):
        found["constraints"] = constraints
    if hasattr(variable, "has_default") and variable.has_default():
        found["default"] = evaluated(variable, "default")
    return found


def quoted_variables(kind: type) -> dict[str, Any]:
    """Return the variables that the annotations of a class name in texts, such as `Node` for `list["Node"]`."""
    if vars(kind).get("__pydantic_complete__"):  # It has looked them up.
        return {}
    known = getattr(sys.modules.get(module_of(kind)), "__dict__", {})
    found: dict[str, Any] = {}
    texts = list(_quoted_in(annotations_of(kind).values()))
    for text in texts:
        for name in _VARIABLE.findall(text):
            if name in known and name not in found and _can_be_in_annotation(value := resolved(known, name)):
                found[name] = value
                texts += _quoted_in(get_args(value))  # as in `Tree = list["Leaf"]`
    return found


def _quoted_in(annotations: Iterable[Any]) -> Iterator[str]:
    for annotation in annotations:
        if type(annotation) is str:
            yield annotation
        elif type(annotation) is ForwardRef:
            yield annotation.__forward_arg__
        elif get_origin(annotation) is Annotated:
            yield from _quoted_in(get_args(annotation)[:1])
        elif get_origin(annotation) is not Literal:
            yield from _quoted_in(get_args(annotation))


def _can_be_in_annotation(value: Any) -> bool:
    """A word can also be the name of a large table by chance."""
    kind = type(value)
    return issubclass(kind, (type, ModuleType, FunctionType, int, float, str)) or module_of(kind) in _OF_TYPES

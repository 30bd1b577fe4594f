"""Recognizes the fits of a model that do not depend on its earlier fits, so that each can work on a copy."""

from __future__ import annotations

import ast
from collections.abc import Mapping
from types import FunctionType, ModuleType

from . import conventions
from .syntax import root_of


def only_fits(statement: ast.stmt, name: str, known: Mapping[str, object], *, may_keep: bool) -> bool:
    """Whether each use of a variable fits it anew, or fits clones of it.

    Args:
        known: The variables of the notebook.
        may_keep: Whether the statement may keep the model that `fit` returns, which a later fit would change.
    """
    fitted: set[ast.expr] = set()
    for node in ast.walk(statement):
        match node:
            case ast.Call(ast.Name(called) | ast.Attribute(attr=called)) if conventions.clones_model(called):
                if _is_of_sklearn(known.get(getattr(root_of(node.func), "id", ""))):
                    fitted.update(node.args[:1], (each.value for each in node.keywords if each.arg == "estimator"))
            case ast.Call(ast.Attribute(model, method)):
                if method in ("fit_transform", "fit_predict") or (method == "fit" and may_keep):
                    fitted.add(model)
            case ast.Attribute(ast.Call(ast.Attribute(model, "fit")), used):
                if used.startswith(("score", "predict", "transform", "decision_function")) or used.endswith("_"):
                    fitted.add(model)
    return all(node in fitted for node in ast.walk(statement) if isinstance(node, ast.Name) and node.id == name)


def kept_fit(statement: ast.stmt) -> str:
    """Return `a` for `a = model.fit(X)`. Empty for other statements."""
    match statement:
        case ast.Assign([ast.Name(name)], ast.Call(ast.Attribute(ast.Name(), "fit"))):
            return name
    return ""


def takes_learned(statement: ast.stmt) -> bool:
    """Whether a statement is such as `c = model.coef_`. A new fit replaces that value, and does not change it."""
    match statement:
        case ast.Assign(value=ast.Attribute(attr=name) | ast.Subscript(ast.Attribute(attr=name))):
            return name.endswith("_") and not name.startswith("_")
    return False


def forgets_fits(model: object) -> bool:
    """Whether a value is from scikit-learn, and none of its parameters carries anything from one fit to the next."""
    todo, seen = [model], set()
    for each in todo:
        if id(each) in seen:
            continue
        seen.add(id(each))
        if type(each) is list or type(each) is tuple:
            todo += each
        elif type(each) is dict:
            if each.get("warm_start", False) is not False:
                return False
            todo += each.values()
        elif _is_of_sklearn(type(each)):
            attributes = getattr(each, "__dict__", {})
            todo.append({key: value for key, value in attributes.items() if key == key.strip("_")})
        elif not _is_plain(each):
            return False
    return _is_of_sklearn(type(model))


def makes_forgetful(statement: ast.stmt, known: Mapping[str, object]) -> bool:
    """Whether a statement assigns such a model, made of nothing but scikit-learn and constants."""
    if not isinstance(statement, ast.Assign) or not isinstance(statement.value, ast.Call):
        return False
    for node in ast.walk(statement.value):
        match node:
            case ast.keyword("warm_start", ast.Constant(False)):
                pass
            case ast.keyword(keyword) if keyword is None or keyword.endswith("warm_start"):
                return False
            case ast.keyword("random_state", ast.Call()):
                return False
            case ast.Name(name) if name not in known or not _is_plain(known[name]):
                return False
    return _is_of_sklearn(known.get(getattr(root_of(statement.value.func), "id", "")))


def _is_plain(value: object) -> bool:
    if value is None or issubclass(type(value), int | float | str):
        return True
    kind = value if type(value) is type else type(value)
    return bool(conventions.of_numbers(str(kind.__module__))) or _is_of_sklearn(value)


def _is_of_sklearn(definition: object) -> bool:
    if type(definition) is ModuleType:
        return bool(conventions.of_estimators(definition.__name__))
    return issubclass(type(definition), type | FunctionType) and bool(
        conventions.of_estimators(str(definition.__module__))
    )

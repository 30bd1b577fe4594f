"""statsmodels. A model evaluates its formula again when it is unpickled, with the names of whichever code loads it.

So the data of a model travels with the names that its formula has used, such as `log` in "y ~ log(x)". Stored results
name `restore_design`.
"""

from __future__ import annotations

import importlib
import sys
from types import ModuleType
from typing import Any

from mpreg_lab.values.copies.class_rules import Rules, package_of

_DESIGNS = ("model_spec", "design_info")
"""The attribute with the evaluated formula. Versions before 0.15 have the second name."""
_Learned = dict[tuple[str, str], dict[str, Any]]
"""The attributes of transforms, such as the mean of `center(x)`, by the code of the factor and their name in it."""


def rules_for(kind: type) -> Rules | None:
    """Return the rules for the data of a model."""
    module = sys.modules.get("statsmodels.base.data")
    if module is None or not issubclass(kind, module.ModelData):
        return None
    return Rules(reduce=_reduce)


def restore_design(
    data: Any, state: tuple[dict[str, Any], str, dict[str, Any], dict[str, str], _Learned, type]
) -> None:
    """Restore the data of a model, and evaluate the right side of its formula, which predictions need."""
    attributes, place, names, modules, learned, _ = state
    vars(data).update(attributes)
    patsy = sys.modules["patsy"]
    environment = patsy.EvalEnvironment([names | {name: importlib.import_module(modules[name]) for name in modules}])
    terms = patsy.ModelDesc.from_formula(data.formula).rhs_termlist
    [design] = patsy.design_matrix_builders([terms], lambda: iter([data.frame]), environment)
    for key, of_transform in _learned_by(design).items():  # The table may have changed since the fit.
        of_transform.update(learned.get(key, {}))
    setattr(data, place, design)


def _reduce(data: Any) -> Any:
    attributes = vars(data).copy()
    place = next((name for name in _DESIGNS if name in attributes), "")
    engine = package_of(type(attributes.get(place)))
    if engine == "formulaic":  # Its designs can be pickled.
        return object.__new__, (type(data),), attributes
    frame: Any = attributes.get("frame")
    is_table = isinstance(frame, dict) or package_of(type(frame)) == "pandas"
    if engine != "patsy" or not is_table or not isinstance(attributes.get("formula"), str):
        return NotImplemented
    design = attributes.pop(place)
    # A column hides a variable of the same name.
    used = {name: value for name, value in _names_of(design).items() if name not in frame}
    modules = {name: value.__name__ for name, value in used.items() if isinstance(value, ModuleType)}
    names = {name: value for name, value in used.items() if name not in modules}
    state = attributes, place, names, modules, _learned_by(design), type(design)  # Loading that class imports patsy.
    return object.__new__, (type(data),), state, None, None, restore_design


def _learned_by(design: Any) -> _Learned:
    return {
        (factor.code, name): getattr(transform, "__dict__", {})
        for factor, info in design.factor_infos.items()
        for name, transform in info.state["transforms"].items()
    }


def _names_of(design: Any) -> dict[str, Any]:
    """Return the variables that the factors of a design have found, except those that patsy gives to each formula."""
    builtins = vars(sys.modules["patsy.builtins"])
    names_in = sys.modules["patsy.eval"].ast_names
    found: dict[str, Any] = {}
    for factor, info in design.factor_infos.items():
        namespace = info.state["eval_env"].namespace
        found |= {name: namespace[name] for name in names_in(factor.code) if name in namespace}
    return {name: value for name, value in found.items() if name not in builtins or builtins[name] is not value}

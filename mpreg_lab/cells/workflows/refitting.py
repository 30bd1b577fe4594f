"""Recognizes the fits of a model that do not depend on its earlier fits, so that each can work on a copy."""

from __future__ import annotations

import ast
from collections.abc import Collection, Iterator, Mapping, Sequence
from types import FunctionType, ModuleType

from mpreg_lab.cells.reading.objects import definition_of
from mpreg_lab.cells.reading.scopes import free_names, root_of
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.workflow.steps.attributes import attribute_of, look_up


def only_fits(
    statements: Sequence[ast.stmt],
    name: str,
    known: Mapping[str, object],
    parameters: Collection[str],
    *,
    is_dropped: bool,
) -> bool:
    """Whether the first statement fits a model anew, and the others would not notice if it had a copy.

    Args:
        known: The variables of the notebook.
        parameters: See `parameters_of`.
        is_dropped: Whether the first statement has no use for the model afterwards.
    """
    first, *later = statements
    harmless = _harmless_uses(
        first, known, parameters, may_keep=is_dropped or bool(kept_fit(first)) or is_bare_fit(first)
    )
    for statement in later:
        harmless |= _harmless_uses(statement, known, parameters, may_keep=True)
    nodes = [node for statement in statements for node in ast.walk(statement)]
    uses = [node for node in nodes if isinstance(node, ast.Name) and node.id == name]
    settings = []
    for node in harmless:
        match node:
            case ast.Call(ast.Attribute(ast.Name(model), "set_params"), [], keywords) if model == name:
                settings.append(frozenset(each.arg for each in keywords))
    if len(settings) == len(uses) and len(set(settings)) == 1:
        # Each use replaces what the one before it has set.
        unknown = settings[0] - ({*parameters} - {"warm_start", "random_state"})
        return all(conventions.plain_parameter(str(key)) for key in unknown)
    return harmless.issuperset(uses)


def _harmless_uses(
    statement: ast.stmt, known: Mapping[str, object], parameters: Collection[str], *, may_keep: bool
) -> set[ast.expr]:
    """Return the expressions that are fitted anew or cloned, or of which only parameters are read.

    Args:
        may_keep: Whether the statement may keep the model that `fit` returns, which a later fit would change.
    """
    fitted: set[ast.expr] = set()
    for node in ast.walk(statement):
        match node:
            case ast.Call(ast.Name(called) | ast.Attribute(attr=called)) if conventions.clones_model(called):
                if _is_of_sklearn(known.get(getattr(root_of(node.func), "id", ""))):
                    fitted.update(node.args[:1], (each.value for each in node.keywords if each.arg == "estimator"))
            case ast.Call(ast.Name("print" | "repr" | "str" | "type" | "len" as called), args) if called not in known:
                fitted.update(args)
            case ast.Call(ast.Name(called), args) if may_keep:
                fitted.update(args[at] for at in _fitted_first(known.get(called)) if at < len(args))
            case ast.Attribute(model, used) if used in parameters or (parameters and used == "get_params"):
                fitted.add(model)
            case ast.Call(ast.Attribute(model, method)):
                if method in ("fit_transform", "fit_predict") or (method == "fit" and may_keep):
                    fitted.add(model)
            case ast.Attribute(ast.Call(ast.Attribute(model, "fit")), used):
                if used.startswith(("score", "predict", "transform", "decision_function")) or used.endswith("_"):
                    fitted.add(model)
    # What holds for the stages of a pipeline or the items of a container holds for the whole.
    for node in ast.walk(statement):
        match node:
            case ast.Subscript(whole) if node in fitted:
                fitted.add(whole)
            case ast.Call(ast.Name("make_pipeline"), stages) if node in fitted:
                fitted.update(stages)
            case ast.comprehension(
                ast.Name(item), ast.Call(ast.Attribute(whole, "values")) | whole
            ) | ast.comprehension(ast.Tuple([_, ast.Name(item)]), ast.Call(ast.Attribute(whole, "items"))):
                if fitted.issuperset(_uses(item, statement)):
                    fitted.add(whole)
    return fitted


def _uses(name: str, tree: ast.AST) -> list[ast.Name]:
    names = [node for node in ast.walk(tree) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)]
    return [node for node in names if node.id == name]


def _fitted_first(function: object) -> Iterator[int]:
    """Yield the positions of the parameters that a function fits before it does anything else with them."""
    node = definition_of(function.__code__, function.__code__.co_filename) if type(function) is FunctionType else None
    if not isinstance(node, ast.FunctionDef):
        return
    for position, parameter in enumerate([*node.args.posonlyargs, *node.args.args]):
        first = next((each for each in node.body if _uses(parameter.arg, each)), None)
        if isinstance(first, ast.Assign | ast.Expr | ast.Return):
            fits = {each.value for each in ast.walk(first) if isinstance(each, ast.Attribute) and each.attr == "fit"}
            if fits.issuperset(_uses(parameter.arg, first)):
                yield position


def parameters_of(model: object) -> Collection[str]:
    """Return the parameters of a model that `forgets_fits`. Empty if they contain models, which a fit can change."""
    values = {name: attribute_of(model, name) for name in _signature(type(model))}
    return values.keys() if all(map(_is_plain, values.values())) else ()


def parameters_in(maker: ast.stmt, known: Mapping[str, object]) -> Collection[str]:
    """Like `parameters_of`, for the model of a statement that `makes_forgetful`."""
    call, *inner = [node for node in ast.walk(maker) if isinstance(node, ast.Call)]
    if inner or not all(_is_plain(known.get(each.id)) for each in free_names(call)):
        return ()
    return _signature(look_up(ast.unparse(call.func), known))


def _signature(kind: object) -> Collection[str]:
    code = attribute_of(attribute_of(kind, "__init__"), "__code__")
    return () if code is None else tuple(code.co_varnames[1 : code.co_argcount + code.co_kwonlyargcount])


def is_bare_fit(statement: ast.stmt) -> bool:
    """Whether a statement is such as `model.fit(X)`."""
    match statement:
        case ast.Expr(ast.Call(ast.Attribute(ast.Name(), "fit"))):
            return True
    return False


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
    """Whether a value consists of models of scikit-learn whose parameters carry nothing from one fit to the next."""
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
    return any(_is_of_sklearn(type(each)) for each in todo)


def makes_forgetful(statement: ast.stmt, known: Mapping[str, object]) -> bool:
    """Whether a statement assigns such a model, made of nothing but scikit-learn, constants and such models.

    Args:
        known: The variables of the notebook that it uses. Other names are steps.
    """
    if not isinstance(statement, ast.Assign) or not isinstance(statement.value, ast.Call):
        return False
    todo: list[ast.AST] = [statement.value]
    for node in todo:
        match node:
            case ast.keyword(str(keyword)) if conventions.plain_parameter(keyword):
                continue
            case ast.keyword("warm_start", ast.Constant(False)):
                pass
            case ast.keyword(keyword) if keyword is None or keyword.endswith("warm_start"):
                return False
            case ast.keyword("random_state", ast.Call()):
                return False
            case ast.Name(name) if name not in known or not (_is_plain(known[name]) or forgets_fits(known[name])):
                return False
        todo += ast.iter_child_nodes(node)
    return _is_of_sklearn(known.get(getattr(root_of(statement.value.func), "id", "")))


def _is_plain(value: object) -> bool:
    if value is None or issubclass(type(value), int | float | str):
        return True
    kind = value if type(value) is type else type(value)
    return bool(catalog.of_numbers(str(kind.__module__))) or _is_of_sklearn(value)


def _is_of_sklearn(definition: object) -> bool:
    if type(definition) is ModuleType:
        return bool(catalog.of_estimators(definition.__name__))
    return issubclass(type(definition), type | FunctionType) and bool(catalog.of_estimators(str(definition.__module__)))

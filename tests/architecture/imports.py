"""Rules for the imports of the package. The source code is parsed, and no module is imported."""

from __future__ import annotations

import ast
import sys
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

PACKAGE = "mpreg_lab"

LEVELS = {
    "effects": 0,
    "errors": 0,
    "libraries": 0,
    "runtime": 0,
    "support": 0,
    "system": 0,
    "types": 0,
    "step_context": 0,
    "workflow": 1,
    "inline_figures": 1,
    "values": 2,
    "log_records": 2,
    "cells": 3,
    "protocol": 3,
    "view": 3,
    "terminal": 3,
    "earlier_cells": 4,
    "transport": 4,
    "engine": 4,
    "store": 4,
    "node": 5,
    "client": 5,
    "browser": 5,
    "cluster": 6,
    "stages": 6,
    "parallel_loops": 7,
    "load": 7,
    "jobs": 7,
    "notebook": 8,
    "testing": 8,
    "tutorials": 8,
    "examples": 9,
    "cli": 9,
    "__main__": 9,
    "__init__": 9,
}
"""The level of each module and package directly in `mpreg_lab`. These units may import units of lower levels."""

INNER_LEVELS = {
    "workflow": ("steps", "*", "scheduling"),
    "cells": ("*", "reading", "workflows"),
    "parallel_loops": ("worker", "*", "analysis", "runtime"),
    "values": ("inspection", "*", "copies", "comparing", "packing", "payload deferred items blocks adapters"),
    "view": ("formats", "summaries", "drawing", "reports", "*"),
    "engine": ("*", "settings", "set_ups", "calling", "items", "per_node driver inline"),
    "client": (
        *("*", "runs", "sent_call session stored_runs history aio watch"),
        *("calls", "cache", "loop", "keywords options verbs sync"),
    ),
    "node": ("*", "peers", "cache", "loops", "execution", "entry", "mpreg", "node"),
    "notebook": (
        *(
            "kernel widgets command_line settings clusters connecting dask_clients earlier_runs run_without_steps",
            "output",
            "lineage",
            "display",
        ),
        *("parallel", "in_order", "workflow", "magics", "*"),
    ),
}
"""The levels within a package, from the lowest. Each may import itself and those before it. "*": all other modules."""

INDEPENDENT = {("node.mpreg", "node.entry")}
"""The first must not import the second in spite of their levels."""

SENDING_SEES = ("cluster.sending", "cluster.launcher", "cluster.spec")
"""The parts of `cluster` that `cluster.sending` may import."""

BASE = {"errors", "runtime", "step_context", "system", "types"}
"""All units may import these, even those of level 0: loop_thread uses the exceptions in errors."""

ALSO = {
    *(("cli", "examples"), ("cli", "__init__"), ("__main__", "cli")),
    *(("examples", "__init__"), ("__init__", "cli"), ("notebook", "examples")),
    ("errors", "support"),
}
"""Pairs of units. The first may import the second in spite of their levels: `%mpreg demo` runs the examples, and
exceptions list their public names."""

DOCUMENTED_PATHS = {"workflow.notation"}
"""These only offer names of a higher level under a path that users import. The package does not import them."""

EVERYWHERE = {"msgspec"}
"""Libraries that everything from level 1 up may import."""

_APPLY = ("client.loop.apply", "client.loop.table_parts", "client.loop.table_results", "cluster.pandas_apply")
LIBRARIES = {
    "annotationlib": ("values.inspection.annotations", "workflow.steps.attributes"),  # part of Python 3.14
    "anywidget": ("notebook",),
    "cloudpickle": ("values.packing.code_pickling", "cluster.dask_pool.agent.host", "cluster.dask_pool.in_worker"),
    "comm": ("notebook",),
    "dask": ("cluster.dask_pool",),
    "distributed": ("cluster.dask_pool",),
    "fsspec": ("engine.tracking.remote",),
    "hypothesis": ("testing",),
    "ipykernel": ("notebook",),
    "ipywidgets": ("notebook",),
    "IPython": ("notebook",),
    "js": ("browser",),
    "joblib": ("cluster.joblib_backend",),
    "jupyter_client": ("jobs.kernel", "notebook"),
    "marshal": (),
    "matplotlib": ("engine.pyplot", "notebook", "parallel_loops.runtime.replaying.replay", "view.reports.figures"),
    "msgpack": ("cluster.dask_pool.agent.pipe",),
    "nbclient": ("jobs.kernel", "jobs.runner"),
    "nbformat": ("jobs.kernel", "jobs.notebook_file"),
    "nest_asyncio2": ("notebook.kernel.waiting",),
    "numpy": (*_APPLY, "examples.ml_inference", "testing", "view"),
    "pandas": (*_APPLY, "notebook", "view"),
    "pickle": ("errors", "protocol", "values"),
    "pyinstrument": ("client.profiling",),
    "pyodide": ("browser",),
    "pyodide_js": ("browser",),
    "tblib": ("cluster.dask_pool.agent.host",),
    "psutil": ("cluster.dask_pool.agent.host", "examples.monitoring", "system.machine", "system.processes"),
    "pytest": ("testing",),
    "pytest_asyncio": ("testing",),
    "shelve": (),
    "sklearn": ("examples.ml_inference",),
    "platformdirs": ("jobs.records", "store.default"),
    "threadpoolctl": ("engine.settings.thread_pools",),
    "tornado": ("notebook.kernel.waiting",),
    "typing_extensions": (),  # only for type checkers, which bring it along
    "traitlets": ("notebook",),
    "websockets": ("transport.websocket",),
    "xxhash": ("values.comparing.hashing",),
    "zmq": ("notebook.kernel.waiting",),
}
"""The parts of the package that may import a library. Other third-party libraries must not be imported."""

PURE = (
    "libraries",
    "workflow",
    "values",
    "cells",
    "parallel_loops.analysis",
    "parallel_loops.policy",
    *("load.plan", "load.statistics", "load.findings", "load.charts", "load.reports"),
    *(
        "load.baseline",
        "load.account",
        "load.odd_nodes",
        "load.resources",
        "load.trends",
        "load.verdict",
        "load.search",
        "load.changes",
        "load.canvas",
        "load.graph",
        "load.files",
    ),
    "protocol",
    "node.router",
    "node.peers.membership",
    "node.peers.roster",
    "view",
)
IMPURE_LIBRARIES = {
    "asyncio",
    "concurrent",
    "multiprocessing",
    "selectors",
    "signal",
    "socket",
    "ssl",
    "subprocess",
    "threading",
    "time",
}

PRIVATE_EXCEPTIONS = {"_thread", "_threading_local"}
"""Modules of the standard library that may be imported in spite of their names."""

STORED_NAMES = {
    ("client.calls.loading", "client.stored_runs"),
    ("values.payload", "values.copies.reducers"),
    ("values.payload", "values.packing.code_pickling"),
    ("values.payload", "values.packing.error_pickling"),
}
"""The first may import private names of the second. Stored pickles contain them, so they keep their underscores."""

RUNTIME = {"queue", "random", "secrets", "threading", "time"}
RUNTIME_USERS = (
    *("client", "cluster", "engine", "node", "protocol", "transport", "values", "workflow"),
    *("load", "parallel_loops", "support.loop_thread", "step_context", "system"),
)
"""These parts must use `mpreg_lab.runtime` instead of the libraries in RUNTIME, so that tests can replace it."""

RUNTIME_EXCEPTIONS = {
    ("system.regional", "time"),  # It reads the time zone, and no clock.
    ("system.interrupts", "threading"),  # A signal needs the real main thread.
    *(("node.peers.membership", "random"), ("node.peers.roster", "random"), ("system.clock", "time")),
    *[(f"cluster.dask_pool.agent.{module}", "threading") for module in ("held", "host", "pipe")],
    *(("cluster.dask_pool.agent.host", "queue"), ("cluster.dask_pool.agent.host", "time")),
}
"""The first two are pure and receive a random generator from their callers. The third provides the runtime's clock.
The agent runs on workers of Dask, which lack this package."""

SEES_ONLY = {
    "view": (
        "view",
        "libraries.conventions",  # Patterns of names, which tell the lines that only look at a value.
        "support.remarks",  # How much time advice must save.
        "workflow.record",
        "workflow.other_lines",
        "workflow.columns",  # These two are the columns of a record, which views of loops read by ranges.
        "workflow.ranges",
        "workflow.loop_log",
        "workflow.cache_notes",
        "workflow.cell_lines",
        "workflow.warning_places",  # A view shows a warning at the same line as the cell does.
        "workflow.steps.keywords",
        "workflow.steps.masking",
        "workflow.steps.variable_texts",
        "workflow.steps.names",
        "workflow.steps.notices",
        "workflow.steps.output_codec",
        "workflow.steps.resources",
        "workflow.steps.text",
        "workflow.model",
        "errors",
        "support.public",
        "types",
    ),
    "notebook.widgets": (
        "notebook.widgets",
        "errors",
        "browser",
        "system",
        "view",
        "workflow.record",
        "workflow.steps.text",
        "workflow.model",
        "types",
    ),
    "examples": ("__init__", "examples"),
}
"""A part of the package, and the only parts that it may import. Records have fields with types of workflow.model."""

CORE = (
    "workflow.scheduling",
    # The messaging of nodes.
    *("protocol", "transport", "node.peers", "node.entry", "node.mpreg"),
    *(f"node.{module}" for module in ("background", "connections", "functions", "node", "router", "watchers")),
    *(f"node.execution.{module}" for module in ("batches", "calls", "dispatcher", "executor", "jobs")),
    # The sessions of clients.
    *(f"client.{module}" for module in ("addresses", "aio", "blocking", "link", "lost_runs", "reconnection")),
    *(f"client.{module}" for module in ("sent_call", "session", "sync", "watch")),
)
"""These must import no single safeguard, so that they can be read and changed without knowing any."""

SAFEGUARDS = (
    *("libraries", "cells", "effects", "earlier_cells", "log_records"),
    *("engine.calling", "engine.settings", "engine.tracking", "engine.step_log"),
    *("values.comparing", "values.copies.differences", "values.copies.step_warnings", "workflow.steps.findings"),
    *("node.entry.run_seeds", "node.execution.seed_lineage", "cluster.log_inbox", "notebook.output.placed_calls"),
    *("client.placement", "client.library_check", "client.calls.set_orders"),
    *("client.module_check", "client.module_changes"),
    *("client.loop.shared_files", "client.loop.cookie_watch"),
)
"""What keeps work on nodes equal to plain Python, or says where it differs. A new module in these folders counts."""

NO_SINGLE_SAFEGUARDS = {
    # These stand for all watches, and for all settings.
    *("engine.calling.invoke", "engine.calling.watch", "engine.calling.watches", "engine.settings.caller_context"),
    # These run, measure and interrupt calls.
    *(f"engine.calling.{module}" for module in ("interrupt", "overhead", "stacks", "usage", "workers")),
    "engine.settings.seeds",  # The option `seed=`.
    "values.comparing.code_digest",  # The version of a function, by which steps are routed.
}
"""The modules among SAFEGUARDS that CORE may import."""

CORE_EXCEPTIONS = {
    ("client.aio", "client.library_check"): "Only a connected client can ask its nodes for their versions.",
    ("client.aio", "client.module_check"): "The same, for the modules of the user.",
    ("client.aio", "client.placement"): "It keeps the placed functions of its cluster for all who submit through it.",
    ("node.entry.run_calls", "node.entry.run_seeds"): "Only the entry node knows which step follows a seeding one.",
    (
        "node.entry.entry_run",
        "engine.calling.foreign_clients",
    ): "Only there is it known if on_error hides an error.",
    ("node.entry.entry_run", "engine.step_log"): "The log records in an outcome that is discarded must still arrive.",
    ("node.entry.client_runs", "engine.step_log"): "The same, for the outcomes of a run that has ended.",
    ("node.execution.batches", "values.copies.differences"): "The quick loop copies arguments itself, and checks them.",
    ("transport.single_call", "values.copies.differences"): "A call without a run issues the warnings in its output.",
}
"""The first imports the second although that is a single safeguard, for this reason."""


@dataclass(frozen=True)
class Module:
    """A module of the package: its name relative to the package ("client.sync"), its path, and its source code."""

    name: str
    path: str
    text: str

    @property
    def unit(self) -> str:
        return self.name.partition(".")[0]

    @property
    def is_package(self) -> bool:
        return self.path.endswith("__init__.py")

    @property
    def package(self) -> str:
        """The package whose directory contains the module. It is "" for `mpreg_lab`."""
        if self.name == "__init__":
            return ""
        return self.name if self.is_package else self.name.rpartition(".")[0]


@dataclass(frozen=True)
class Import:
    """An import statement, or one of the names in it.

    Attributes:
        target: "workflow.model" for a module of the package, "__init__" for `mpreg_lab`, "asyncio" for a library.
        ours: Whether the target belongs to the package.
        name: The name that is imported from the target. None if the target itself is imported.
        for_types: Whether the import is in an `if TYPE_CHECKING` block, which only type checkers read.
    """

    line: int
    target: str
    ours: bool
    name: str | None = None
    for_types: bool = False

    @property
    def library(self) -> str | None:
        """The top-level name of the library. None if the target belongs to the package."""
        return None if self.ours else self.target.partition(".")[0]


Tree = Mapping[str, Module]
"""The modules of a package by name."""

Needs = Mapping[str, Sequence[Import]]
"""The imports of each module, by the name of the module."""


def read_tree(root: Path) -> Tree:
    """Read all modules in the directory of the package."""
    paths = sorted(root.rglob("*.py"))
    return tree_of({path.relative_to(root).as_posix(): path.read_text(encoding="utf-8") for path in paths})


def tree_of(texts: Mapping[str, str]) -> Tree:
    """Create a package from source code. The keys are paths such as "client/sync.py"."""
    found = {}
    for path, text in texts.items():
        name = path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
        found[name] = Module(name, f"{PACKAGE}/{path}", text)
    return found


def violations(tree: Tree) -> list[str]:
    """Return all imports that break a rule, as "file:line: problem"."""
    needs = {module.name: tuple(imports(module, tree)) for module in tree.values()}
    found = {
        (tree[name].path, imported.line, problem)
        for name, needed in needs.items()
        for imported in needed
        for problem in _problems(tree[name], imported, tree, needs)
    }
    return [f"{path}:{line}: {problem}" for path, line, problem in sorted(found)]


def cycles(tree: Tree) -> list[tuple[str, ...]]:
    """Return groups of modules that import each other, even in functions or for types. Each group is sorted."""
    needs = {module.name: _needed(module, tree) for module in tree.values()}
    reached = {name: _reached(name, needs) for name in needs}
    found = {tuple(sorted(other for other in reached[name] if name in reached[other])) for name in needs}
    return sorted(cycle for cycle in found if cycle)


def _needed(module: Module, tree: Tree) -> set[str]:
    # `mpreg_lab` names all public modules, but loads them only when their names are first used.
    return {each.target for each in imports(module, tree) if each.ours and each.target in tree} - {"__init__"}


def _reached(start: str, needs: Mapping[str, set[str]]) -> set[str]:
    found, new = set[str](), set(needs[start])
    while new:
        found |= new
        new = {target for name in new for target in needs[name]} - found
    return found


def imports(module: Module, tree: Tree) -> Iterator[Import]:
    """Yield all imports of a module, including those in functions and in `if TYPE_CHECKING` blocks."""
    for node, for_types in _nodes(module.text, module.path):
        for imported in _imports(node, module, tree):
            yield replace(imported, for_types=for_types)


@cache
def _nodes(text: str, path: str) -> list[tuple[ast.AST, bool]]:
    """Return the nodes that may be imports, each with whether it is in an `if TYPE_CHECKING` block."""
    whole = ast.parse(text, str(path))
    for_types = {id(node) for block in ast.walk(whole) if _is_for_types(block) for node in ast.walk(block)}
    kinds = (ast.Import, ast.ImportFrom, ast.Call)
    return [(node, id(node) in for_types) for node in ast.walk(whole) if isinstance(node, kinds)]


def _imports(node: ast.AST, module: Module, tree: Tree) -> Iterator[Import]:
    if isinstance(node, ast.Import):
        yield from (_import(node.lineno, alias.name) for alias in node.names)
    elif isinstance(node, ast.ImportFrom):
        base = _absolute(module, node)
        for alias in node.names:
            inner = _import(node.lineno, f"{base}.{alias.name}")
            if inner.ours and (inner.target in tree or inner.target in LEVELS):
                yield inner
            else:
                yield replace(_import(node.lineno, base), name=alias.name)
    elif isinstance(node, ast.Call) and (name := _dynamic_import(node)):
        yield _import(node.lineno, name)


def _problems(module: Module, imported: Import, tree: Tree, needs: Needs) -> Iterator[str]:
    yield from _private_problems(module, imported, tree)
    yield from _inner_problems(module, imported) if imported.ours else _library_problems(module, imported)
    is_pure = _is_pure(module.name) and module.name not in DOCUMENTED_PATHS
    if imported.ours and is_pure and (way := _way_to_impurity(imported.target, needs)):
        yield f"{module.name} is pure, but imports {' -> '.join(way)}"


def _inner_problems(module: Module, imported: Import) -> Iterator[str]:
    unit, other = module.unit, imported.target.partition(".")[0]
    for stranger in sorted({unit, other} - LEVELS.keys()):
        yield f"{stranger} has no level: say in LEVELS where it belongs"
        return
    if module.name in DOCUMENTED_PATHS:
        return
    if imported.target in DOCUMENTED_PATHS:
        yield f"{imported.target} is only for users"
    if unit != other and other not in BASE and (unit, other) not in ALSO and LEVELS[other] >= LEVELS[unit]:
        yield f"{unit} (level {LEVELS[unit]}) must not import {other} (level {LEVELS[other]})"
    if unit == other and unit in INNER_LEVELS:
        levels = {name: level for level, names in enumerate(INNER_LEVELS[unit]) for name in names.split()}
        own, used = ([*name.split("."), ""][1] for name in (module.name, imported.target))
        is_higher = levels.get(used, levels["*"]) > levels.get(own, levels["*"])
        if is_higher or (f"{unit}.{own}", f"{unit}.{used}") in INDEPENDENT:
            yield f"{f'{unit}.{own}' if own in levels else unit} must not import {unit}.{used}"
    is_seen = other != "cluster" or any(_inside(imported.target, part) for part in SENDING_SEES)
    if _inside(module.name, "cluster.sending") and not is_seen:
        yield f"cluster.sending must not import {imported.target}"
    if is_safeguard_in_core(module.name, imported.target) and (module.name, imported.target) not in CORE_EXCEPTIONS:
        yield f"{module.name} must import no single safeguard, such as {imported.target}"
    for part, known in SEES_ONLY.items():
        if _inside(module.name, part) and not any(_inside(imported.target, one) for one in known):
            yield f"{part} knows only {', '.join(known)}; not {imported.target}"


def is_safeguard_in_core(importer: str, target: str) -> bool:
    """Whether one module belongs to CORE, and another that it imports is a single safeguard."""
    is_safeguard = any(_inside(target, part) for part in SAFEGUARDS) and target not in NO_SINGLE_SAFEGUARDS
    return is_safeguard and any(_inside(importer, part) for part in CORE)


def _library_problems(module: Module, imported: Import) -> Iterator[str]:
    library = imported.library or ""
    if library in LIBRARIES:
        # Annotations may use types of any listed library, because imports for type checkers load nothing.
        if not imported.for_types and not any(_inside(module.name, part) for part in LIBRARIES[library]):
            yield f"{library} may be imported by {', '.join(LIBRARIES[library]) or 'nobody'}; not by {module.name}"
    elif library in EVERYWHERE:
        if LEVELS.get(module.unit, 0) < 1:
            yield f"{library} may be imported from level 1 up; not by {module.name}"
    elif library not in sys.stdlib_module_names:
        yield f"{library} is no library of ours: say in LIBRARIES who may import it"
    if library in IMPURE_LIBRARIES and _is_pure(module.name):
        yield f"{module.name} is pure and must not import {library}"
    needs_runtime = library in RUNTIME and any(_inside(module.name, part) for part in RUNTIME_USERS)
    if needs_runtime and (module.name, library) not in RUNTIME_EXCEPTIONS:
        yield f"{module.name} must use mpreg_lab.runtime instead of {library}"


def _private_problems(module: Module, imported: Import, tree: Tree) -> Iterator[str]:
    """Names with an underscore may only be imported within the package that contains them."""
    if imported.target in PRIVATE_EXCEPTIONS or (module.name, imported.target) in STORED_NAMES:
        return
    path = [*imported.target.split("."), *([imported.name] if imported.name else [])]
    for depth, name in enumerate(path):
        if not name.startswith("_") or name.startswith("__"):
            continue
        holder = tree.get(".".join(path[:depth]))
        if not imported.ours or (holder is not None and not _inside(module.package, holder.package)):
            yield f"{'.'.join(path)} is private to its package"
            return


def _way_to_impurity(start: str, needs: Needs) -> list[str] | None:
    """Return the shortest chain of imports from `start` to a library in IMPURE_LIBRARIES. None if there is none."""
    ways, seen = deque([[start]]), {start}
    while ways:
        way = ways.popleft()
        for imported in needs.get(way[-1], ()):
            if imported.library in IMPURE_LIBRARIES:
                return [*way, imported.library]
            # `mpreg_lab` loads its modules when their names are first used, so importing it loads nothing else.
            if imported.ours and imported.target not in seen | {"__init__"}:
                seen.add(imported.target)
                ways.append([*way, imported.target])
    return None


def _import(line: int, name: str) -> Import:
    ours = name == PACKAGE or name.startswith(f"{PACKAGE}.")
    return Import(line, (name[len(PACKAGE) + 1 :] or "__init__") if ours else name, ours)


def _absolute(module: Module, node: ast.ImportFrom) -> str:
    """Return the full name of the module after `from`."""
    if not node.level:
        return node.module or ""
    package = [PACKAGE, *(module.package.split(".") if module.package else [])]
    return ".".join([*package[: len(package) - node.level + 1], *([node.module] if node.module else [])])


def _dynamic_import(call: ast.Call) -> str | None:
    """Return the name in import_module("name"). None for other calls and for computed names."""
    function = call.func
    name = function.attr if isinstance(function, ast.Attribute) else getattr(function, "id", "")
    if name not in ("import_module", "__import__") or not call.args:
        return None
    argument = call.args[0]
    return argument.value if isinstance(argument, ast.Constant) and isinstance(argument.value, str) else None


def _is_for_types(node: ast.AST) -> bool:
    """Return whether the node is an `if TYPE_CHECKING` without an else."""
    return isinstance(node, ast.If) and not node.orelse and "TYPE_CHECKING" in ast.unparse(node.test).split(".")


def _is_pure(name: str) -> bool:
    return any(_inside(name, part) for part in PURE)


def _inside(name: str, part: str) -> bool:
    return not part or name == part or name.startswith(f"{part}.")

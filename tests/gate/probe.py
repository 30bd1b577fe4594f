"""Runs inside the kernels of the gate: describes their state, and clears it between programs.

It also runs with the package of the last release, so it uses only what that has too.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import pickle
import random
import re
import sqlite3
import sys
import types
import warnings
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from IPython import get_ipython

STORE = "runs"
"""The folder in which programs keep their store. Its files are not compared."""
_LONGEST_TEXT = 300
_DEEPEST = 8
_CODE = (types.ModuleType, types.FunctionType, types.BuiltinFunctionType, type)

_start: dict[str, Any] = {}
_last_run: list[object] = [None]


def remember_start() -> None:
    """Note the state to which `begin` returns."""
    _start.update(
        names=set(get_ipython().user_ns),
        environment=dict(os.environ),
        path=list(sys.path),
        filters=list(warnings.filters),
        clusters=_clusters(),
        functions=_functions(_clusters()),
    )


def begin(folder: str) -> None:
    """Undo what the last program has left, and enter the folder of the next."""
    shell = get_ipython()
    for cluster in _clusters():
        if cluster in _start["clusters"]:
            cluster.clear_cache()
            cluster.runs.clear()
            # A cell has other messages if the cluster knows a function of the same name.
            for name in _functions([cluster]) - _start["functions"]:
                cluster.unregister(name)
        else:
            cluster.stop()
    has_extension = "mpreg_lab" in shell.extension_manager.loaded
    if has_extension:
        shell.extension_manager.unload_extension("mpreg_lab")
    for name in shell.user_ns.keys() - _start["names"]:
        del shell.user_ns[name]
    # The texts of earlier cells are a hint for seeds.
    shell.user_ns["In"][:] = [""] * len(shell.user_ns["In"])
    shell.user_ns["Out"].clear()
    _forget_settings()
    # A loop that must run in order says so only the first time, and a program runs again with `--graph`.
    if history := sys.modules.get("mpreg_lab.parallel_loops.runtime.planning.history"):
        history.forget_loops()
    if timings := sys.modules.get("mpreg_lab.notebook.in_order.timings"):
        timings.forget_timings()
    getattr(shell.user_ns.get("_mpreg_cell_names"), "doubted", {}).clear()
    _forget_modules(os.getcwd())  # noqa: PTH109
    os.chdir(folder)
    if has_extension:
        shell.extension_manager.load_extension("mpreg_lab")


def has_first_clusters() -> None:
    """Print whether the clusters of the start still run. A kernel without them serves no further program."""
    _answer(all(cluster in _clusters() for cluster in _start["clusters"]))


def observe(names_in_run: list[str]) -> None:
    """Print the variables, the files, and the run of the last cell if it has one."""
    namespace = get_ipython().user_ns
    values = {name: value for name, value in namespace.items() if name not in _start["names"] and name[0] != "_"}
    run = values.pop("run", None)
    steps, is_in_order = [], False
    if run is not _last_run[0] and hasattr(run, "record"):
        _last_run[0] = run
        is_in_order = type(run).__name__ == "CellRun"
        values |= {} if is_in_order else _results(run, names_in_run)
        # The cache knows the lines of a cell in order by the names that they have in the runs of its stretches.
        stretches = list(filter(None, (each() for each in run._ended.runs))) if is_in_order else []
        steps = [step for each in stretches or [run] for step in _steps(each.record)]
    variables = {name: _shortened(describe(value)) for name, value in values.items() if not isinstance(value, _CODE)}
    _answer({"variables": variables, "files": _files(), "steps": steps, "is_in_order": is_in_order})


def describe(value: Any, depth: int = 0) -> str:
    """Return a text that is equal for equal values of the same type, in any process."""
    kind = type(value)
    library = kind.__module__.partition(".")[0]
    if depth > _DEEPEST:
        return "..."
    if isinstance(value, dict):
        items = [f"{describe(key, depth + 1)}: {describe(item, depth + 1)}" for key, item in value.items()]
        return f"{kind.__name__}({', '.join(items)})"
    if isinstance(value, list | tuple | set | frozenset):
        items = [describe(item, depth + 1) for item in value]
        return f"{kind.__name__}({', '.join(sorted(items) if isinstance(value, set | frozenset) else items)})"
    if library == "pandas" and kind.__name__ in ("DataFrame", "Series"):
        return f"{kind.__name__}({value.to_csv()!r}, {value.dtypes!s}, {value.attrs})"
    if kind.__name__ in ("ndarray", "memmap"):
        content = describe(value.tolist(), depth + 1) if value.size < 1000 else _digest(value.tobytes())
        return f"{kind.__name__}({value.dtype}, {value.shape}, {content})"
    if library == "__main__" and kind.__repr__ is object.__repr__:
        return f"{kind.__name__}({describe(getattr(value, '__dict__', {}), depth + 1)})"
    if library in ("mpreg_lab", "threading"):
        return kind.__name__
    return re.sub(r" at 0x[0-9a-fA-F]+", "", repr(value))


def _answer(value: object) -> None:
    sys.stdout.write(json.dumps(value))


def _clusters() -> list[Any]:
    if "mpreg_lab" not in sys.modules:
        return []
    return list(sys.modules["mpreg_lab"].running_clusters())


def _functions(clusters: list[Any]) -> set[str]:
    return {function.name for cluster in clusters for node in cluster.nodes.values() for function in node.functions}


def _forget_settings() -> None:
    os.environ.clear()
    os.environ.update(_start["environment"])
    sys.path[:] = _start["path"]
    warnings.resetwarnings()  # Python then forgets which warnings it has shown.
    warnings.filters[:] = _start["filters"]
    random.seed()
    if numpy := sys.modules.get("numpy.random"):
        numpy.set_bit_generator(numpy.MT19937())
    if pyplot := sys.modules.get("matplotlib.pyplot"):
        pyplot.close("all")
    for logger in (logging.root, logging.getLogger("app")):
        logger.handlers.clear()
        logger.filters.clear()
        logger.setLevel(logging.WARNING if logger is logging.root else logging.NOTSET)


def _forget_modules(folder: str) -> None:
    for name, module in list(sys.modules.items()):
        if type(module) is types.ModuleType and str(vars(module).get("__file__")).startswith(folder + os.sep):
            del sys.modules[name]
    sys.path_importer_cache.pop(folder, None)


def _results(run: Any, names: list[str]) -> dict[str, object]:
    results = {}
    for name in names:
        try:
            results[name] = run[name]
        except Exception:  # noqa: BLE001  # Not a name of the run, or its step has failed.
            continue
    return results


def _steps(record: Any) -> list[dict[str, Any]]:
    steps = []
    for name, step in record.steps.items():
        line = record.cell.of(name) if record.cell else None
        steps.append(
            {
                "name": name,
                "status": step.status.value,
                "node": step.node,
                "needs": list(step.plan.needs),
                "key": getattr(getattr(step, "cache", None), "key", ""),
                "is_helper": line is not None and line.is_helper,
                "is_stage": getattr(line, "is_stage", False),
                "stages": [stage for loop in getattr(line, "stages", ()) for stage in loop],
            }
        )
    return steps


def _files() -> dict[str, str]:
    files = {}
    for path in Path().rglob("*"):
        if path.is_file() and path.parts[0] != STORE and "__pycache__" not in path.parts:
            files[path.as_posix()] = _content(path)
    return files


def _content(path: Path) -> str:
    data = path.read_bytes()
    if data.startswith(b"SQLite format"):
        with closing(sqlite3.connect(path)) as database:
            return _shortened(" ".join(database.iterdump()))
    if len(data) < _LONGEST_TEXT:
        return repr(data)
    if data.startswith(pickle.PROTO):
        with suppress(Exception):  # A file that does not load has only its bytes.
            return _digest_of_pickle(path)
    return _digest(data)


def _digest_of_pickle(path: Path) -> str:
    """Return a digest of the value. The bytes also say which equal strings were one object.

    That depends on earlier programs: if the first instance of a class was unpickled, all later ones use its keys.
    """
    import joblib  # Most programs must not find it imported.

    with path.open("rb") as file:
        value = joblib.load(file)
        appended = file.read()
    return _digest(joblib.hash(value).encode() + appended)


def _shortened(text: str) -> str:
    return text if len(text) <= _LONGEST_TEXT else f"{text[:_LONGEST_TEXT]}... {_digest(text.encode())}"


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:12]

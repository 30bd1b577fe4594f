"""The names that modules had in earlier releases. Stored pickles and cache keys contain them."""

from __future__ import annotations

_MOVES = {
    ("workflow", "workflow.steps"): "attributes containers limits names notices step_options text wrappers",
    ("workflow", "cells.workflows"): "export notation statements syntax",
    ("workflow", "workflow.scheduling"): """
        batch_sizes fallbacks job_limit ready results retries rows scheduler throttles
    """,
    ("values", "values.inspection"): "bytecode dropped_attributes lazy_attributes libraries texts",
    ("values", "values.copies"): "class_rules copying differences handles reducers sizes step_warnings",
    ("values", "values.comparing"): """
        differing_parts fingerprint hashing indirect_parts library_names parts snapshots tables variables
    """,
    ("values", "values.packing"): """
        arriving_classes blame code_pickling error_pickling main_module module_state moved_values pickling
        shared_caches skeletons
    """,
    ("view", "view.formats"): "full_tables style tracebacks values",
    ("view", "view.summaries"): "failures outlook progress reasons row_texts slowness step_states tables",
    ("view", "view.drawing"): "charts graph layout legend",
    ("view", "view.reports"): "compare figures files html log state text",
    ("engine", "engine.settings"): "assignments caller_context pools process_settings seeds unfinished_imports",
    ("engine", "engine.set_ups"): "definitions per_node_values set_up_arguments",
    ("engine", "engine.calling"): "generators interrupt invoke shared_connections usage workers",
    ("client", "client.runs"): "code_versions failed_items reuse rows run saved_run",
    ("client.loop", "client.runs"): "items map_run",
    ("client", "client.calls"): """
        advice call_runs futures growing_run kept_arguments open_run progress shutdown starter submitter
    """,
    ("client.loop", "client.calls"): "inputs",
    ("client.stored_runs", "client.calls"): "loading",
    ("client", "client.cache"): "cache_check outdated prediction",
}
"""A package of 0.4.0 and a current one, with the modules that have moved from the first to the second."""

_SINCE_0_4 = {
    f"mpreg_lab.{old}.{name}": f"mpreg_lab.{new}.{name}"
    for (old, new), names in _MOVES.items()
    for name in names.split()
}
_IN_0_4 = {new: old for old, new in _SINCE_0_4.items()}

_ONCE_IN_CELLS = {
    "reading": "conventions effects library_calls objects seeds",
    "workflows": """
        export flow joining outcome rewriting statements syntax translation views
    """,
}
_SINCE_0_5 = {
    f"mpreg_lab.workflow.cells.{name}": f"mpreg_lab.cells.{folder}.{name}"
    for folder, names in _ONCE_IN_CELLS.items()
    for name in names.split()
}
"""Modules of 0.5.0 that have moved, and their current names."""

_WORKER = "mpreg_lab.parallel_loops.worker"
_ONCE_AT_ROOT = "files frames loop_thread parsing patches public weak_set"
_SINCE_0_6 = {
    **{f"mpreg_lab.{name}": f"mpreg_lab.support.{name}" for name in _ONCE_AT_ROOT.split()},
    **{f"mpreg_lab.engine.iterations.{name}": f"{_WORKER}.{name}" for name in ("places", "trace", "work")},
    "mpreg_lab.deprecation": "mpreg_lab.support.user_warnings",
    "mpreg_lab.engine.iterations.packet": f"{_WORKER}.results",
    "mpreg_lab.cluster.automatic": "mpreg_lab.cluster.parallel_map",
}
"""The same for 0.6.0."""
_RENAMED_CLASSES = {
    ("mpreg_lab.engine.iterations.packet", "Packet"): "BatchResult",
    ("mpreg_lab.engine.iterations.work", "Task"): "Batch",
}
_IN_KEYS = {new: old for old, new in (_SINCE_0_5 | _SINCE_0_6).items()} | _IN_0_4

_ONCE_IN_PROTOCOL = (
    *("blame", "code_pickling", "copying", "differences", "error_pickling", "fingerprint"),
    *("module_state", "moved_values", "payload", "reducers", "skeletons"),
)
_BEFORE_0_4 = {
    **{f"mpreg_lab.protocol.{name}": f"mpreg_lab.values.{name}" for name in _ONCE_IN_PROTOCOL},
    "mpreg_lab.node.call_keys": "mpreg_lab.node.cache.call_keys",
    "mpreg_lab.protocol.resources": "mpreg_lab.values.handles",
    "mpreg_lab.protocol.cached_results": "mpreg_lab.node.cache.cached_results",
}
"""Modules of the releases before 0.4.0, and their names in that release."""

_MOVED_FUNCTIONS = {
    "array_as": "mpreg_lab.values.adapters.numpy",
    "mapped_array": "mpreg_lab.values.adapters.numpy",
    "restore_figure": "mpreg_lab.values.adapters.matplotlib",
}
"""The functions that have left those modules, and their current modules."""

_FIRST_NAMES = {"mpreg_lab.values.payload:_new_error": "mpreg_lab.protocol.payload:_new_error"}
"""Functions and classes that were part of cache keys under another name."""
_FIRST_NAMES |= {f"{module}:{new}": f"{module}:{old}" for (module, old), new in _RENAMED_CLASSES.items()}

_MOVED_PACKAGES = ("mpreg_lab.workflow.cells", "mpreg_lab.engine.iterations")
MOVED = frozenset((*_BEFORE_0_4, *_SINCE_0_4, *_SINCE_0_5, *_SINCE_0_6, *_MOVED_PACKAGES))
"""The modules and packages of earlier releases that have another name."""


def current_name(module: str, name: str) -> tuple[str, str]:
    """Return the current module and name of a function or class that a pickle names."""
    name = _RENAMED_CLASSES.get((module, name), name)
    if module in _BEFORE_0_4:
        module = _MOVED_FUNCTIONS.get(name, _BEFORE_0_4[module])
    return _SINCE_0_4.get(module) or _SINCE_0_5.get(module) or _SINCE_0_6.get(module, module), name


def name_in_keys(name: str) -> str:
    """Return what stands for "module:name" in cache keys. A move must not change it, or cached results are lost."""
    module, colon, rest = name.partition(":")
    name = _IN_KEYS.get(module, module) + colon + rest
    return _FIRST_NAMES.get(name, name)

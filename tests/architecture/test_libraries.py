"""What is known about a library is in `libraries/catalog.py`, or in its adapter. General modules do not name it."""

import ast
import re
from pathlib import Path

import pytest

from mpreg_lab.libraries.calls import CallShape, Certainty, change_by_method, change_of_first_argument
from mpreg_lab.libraries.catalog import LIBRARIES
from tests.architecture.imports import read_tree

ROOT = Path(__file__).parents[2] / "mpreg_lab"
LIBRARY = r"(duckdb|jax|matplotlib|numpy|pandas|pint|polars|pyarrow|sklearn|torch)"
ABOUT_LIBRARIES = (
    "libraries.catalog.",
    "values.adapters.",
    "engine.tracking.duckdb.",
    "engine.tracking.native.",
    "engine.pyplot.",
)
"""These may use internals. Tracking needs the ledger, which is above the level of the adapters."""
USERS = ("view.", "notebook.", "examples.", "testing.", "cluster.pandas_apply.", "client.runs.saved_run.")
USERS += ("parallel_loops.runtime.", "client.loop.apply.", "client.loop.table_parts.", "client.loop.table_results.")
USERS += ("load.result.",)
"""These show values, or compute with the public functions of libraries."""
MAY_NAME = {
    # They call adapters.
    *(
        "values.copies.class_rules",
        "values.comparing.array_views",
        "values.comparing.common_memory",
        "values.comparing.object_parts",
        "values.comparing.sharing",
        "engine.calling.step_watch",
        "engine.settings.caller_context",
        "engine.settings.open_contexts",
        "engine.settings.polars_settings",
        "engine.settings.process_marks",
        "engine.settings.process_settings",
        "node.execution.process_state",
    ),
    # They have tables of names, with rows for several libraries.
    *(
        "browser",
        "system.paths",
        "engine.calling.fresh_generators",
        "engine.calling.generators",
        "engine.output",
        "values.comparing.indirect_parts",
        "values.packing.nans",
        "values.payload",
    ),
    *("values.inspection.lazy_attributes", "values.copies.reducers", "engine.settings.seeds"),
    *("engine.tracking.hooks", "engine.tracking.watch"),
    *("engine.settings.thread_pools", "node.execution.step_threads"),
    # It sorts with NumPy if the user has imported it.
    "values.packing.word_lists",
    # They recognize a public class, usually the array of NumPy.
    *("client.cache.cache_check", "client.calls.kept_arguments", "cluster.joblib_backend"),
    *(
        "node.loops.sent_function",
        "protocol.codec",
        "values.comparing.arrays",
        "values.comparing.fingerprint",
        "values.mappings",
        "workflow.parameters",
    ),
    *("values.comparing.differing_parts", "values.comparing.lasting", "engine.calling.copied_generators"),
    "cluster.empty_copies",
    "values.inspection.dropped_attributes",  # below the adapters; it recognizes the tables that extend those of pandas
    "cluster.preloading",  # It has the libraries that are safe to fork.
    "inline_figures",  # below the adapters; it finds the functions that IPython has for the class of figures
    "workflow.steps.wrappers",  # below the adapters; it names the wrapper that scikit-learn gives to joblib
    "support.global_generators",  # below the adapters; it names the global generators
    "cells.reading.objects",  # It recognizes arrays and tables, for reading cells.
    *("engine.items.reach", "engine.items.fan_outs"),  # They recognize the arrays, tables and groups among items.
    "stages.seeds",  # It asks NumPy and pandas for their public names.
    "values.comparing.equal_tables",  # It calls the adapter of pandas.
    "values.comparing.data_copies",  # It has the libraries whose objects keep their state in themselves.
    "values.comparing.pickles",  # It has the libraries whose pickles have their whole state.
    # They recognize the public classes and the global generators that decide how a loop is divided and checked.
    *(
        "parallel_loops.analysis.accesses",
        "parallel_loops.analysis.ahead",
        "parallel_loops.analysis.attributes",
        "cells.reading.kinds",
    ),
    *(f"parallel_loops.worker.{module}" for module in ("results", "rows", "places", "trace")),
}
PATCHED = {"matplotlib._pylab_helpers"}
"""The private modules in the tables of patches."""
MAY_LIST = (
    # They copy, compare or show values. The lists in `values.comparing` also decide what is in cache keys.
    *("values.", "view.formats.", "cluster.empty_copies."),
    # They recognize arrays and tables.
    *("cells.reading.objects.", "parallel_loops.analysis.ahead.", "parallel_loops.runtime.entry_points.tables."),
    # Their lists go with their own code for each of these libraries.
    *("engine.settings.", "engine.tracking.native.", "engine.tracking.network_errors."),
    # They load libraries.
    *("browser.", "cluster.preloading."),
)
"""These may list libraries outside the catalog, because their lists say nothing about calls."""
PACKAGES = [package for packages in LIBRARIES for package in packages.split()]
ANALYSERS = ("cells.reading.", "cells.workflows.", "parallel_loops.analysis.", "values.inspection.")
"""These ask the judge in `libraries/calls.py` what a call changes."""
OTHER_QUESTIONS = {
    ("cells.reading.library_calls", "append insert setdefault update"),  # Which calls change a setting?
    ("cells.reading.places", "append extend insert"),  # Which add words to a command?
    *(("cells.reading.places", "insert update"), ("cells.reading.tables", "insert update")),  # Words of SQL.
    *(("cells.reading.lookups", "pop setdefault"), ("cells.reading.lookups", "discard remove")),  # Which seek a key?
    ("cells.reading.purity", "next pop setdefault"),  # Which return a part of their object?
    # Which keep, show or ignore the order of a set?
    ("cells.reading.set_flow", "add append appendleft insert setdefault"),
    ("cells.reading.set_flow", "append appendleft extend insert"),
    ("cells.reading.set_flow", "append extend"),
    ("cells.reading.set_flow", "difference_update intersection_update update"),
    ("cells.reading.set_flow", "discard remove"),
    ("cells.reading.set_flow", "next pop setdefault"),
    ("parallel_loops.analysis.jumps", "add append"),  # Which note an item as seen?
    ("cells.workflows.loops.division", "append extend update"),  # Which do too little work for a stage?
    ("parallel_loops.analysis.sweep_levels", "append extend"),  # Which store the results of an inner loop?
    ("parallel_loops.analysis.variables", "next sort"),  # Which are finished with a function that they receive?
    # Which objects of libraries are worth comparing on a node, and which are only scratch pads?
    ("values.inspection.acted_on", "add append extend insert partial_fit put remove update"),
    ("values.inspection.acted_on", "clear fit fit_predict fit_transform reset"),
}
"""The lists in them that have several mutating names, and answer another question than whether a call changes."""
FOR_THE_JUDGE = re.compile(r"\b(changes_(container|object|first_argument)|has_harmless_namesake)\b")


def listed_libraries(text: str) -> set[str]:
    """Return the libraries that code lists together: in a tuple, list or set of texts, or as choices of a pattern."""
    found: set[str] = set()
    if len(set(re.findall(r'["|(](\w+)', text)).intersection(PACKAGES)) < 2:  # To parse all modules takes seconds.
        return found
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Tuple | ast.List | ast.Set):
            texts = [str(each.value) for each in node.elts if isinstance(each, ast.Constant)]
            names = {each.partition(".")[0] for each in texts}
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            names = {name for choices in re.findall(r"\w+(?:\|\w+)+", node.value) for name in choices.split("|")}
        else:
            continue
        if len(libraries := names.intersection(PACKAGES)) > 1:
            found |= libraries
    return found


def is_mutating(name: str) -> bool:
    if name.startswith("__"):  # Code lists these to find the classes that define them.
        return False
    changes_argument = change_of_first_argument(CallShape(name, is_unused=True, positional=1)) is Certainty.CERTAIN
    return changes_argument or change_by_method(name).certainty >= Certainty.UNLIKELY


def listed_mutators(text: str) -> set[str]:
    """Return the mutating names of each list that has several: of texts, of cases, or of choices in a pattern."""
    found = set()
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Tuple | ast.List | ast.Set | ast.MatchOr):
            names = [str(each.value) for each in ast.walk(node) if isinstance(each, ast.Constant)]
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            names = [name for choices in re.findall(r"\w+(?:\|\w+)+", node.value) for name in choices.split("|")]
        elif isinstance(node, ast.Call) and getattr(node.func, "attr", "") == "split":
            names = str(getattr(node.func.value, "value", "")).split()
        else:
            continue
        if len(mutators := {name for name in names if name.isidentifier() and is_mutating(name)}) > 1:
            found.add(" ".join(sorted(mutators)))
    return found


def mentions(text: str) -> set[str]:
    """Return the names of libraries in code, each with the attribute that follows it. Prose does not count."""
    found = set()
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            found.add(node.value.replace("\\.", "."))
        elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            found.add(f"{node.value.id}.{node.attr}")
    return {name for name in found if re.fullmatch(rf"{LIBRARY}(\.\S*)?", name)}


@pytest.fixture(scope="module")
def named() -> dict[str, set[str]]:
    modules = [module for module in read_tree(ROOT).values() if re.search(LIBRARY, module.text)]
    return {
        module.name: mentions(module.text) for module in modules if not f"{module.name}.".startswith(ABOUT_LIBRARIES)
    }


def test_no_further_module_names_a_library(named):
    naming = {name for name, found in named.items() if found and not f"{name}.".startswith(USERS)}

    assert naming - MAY_NAME == set(), "add a fact to libraries/catalog.py, or a function to values/adapters"


def test_lists_of_libraries_are_in_the_catalog():
    modules = [module for module in read_tree(ROOT).values() if module.unit != "libraries"]
    general = [module for module in modules if not f"{module.name}.".startswith(MAY_LIST)]

    assert [module.name for module in general if listed_libraries(module.text)] == [], "add a fact to the catalog"
    assert [module.name for module in modules if "name_patterns" in module.text] == []


def test_a_list_or_a_pattern_of_libraries_is_found():
    code = 'A = ("numpy", "scipy.io")\nB = r"(h5py|xarray)\\..*"\nC = ("pandas", "DataFrame")\n"Uses PIL and cv2."'

    assert listed_libraries(code) == {"numpy", "scipy", "h5py", "xarray"}


def test_no_analyser_has_its_own_list_of_mutating_calls():
    analysers = [module for module in read_tree(ROOT).values() if module.name.startswith(ANALYSERS)]
    found = {(module.name, names) for module in analysers for names in listed_mutators(module.text)}

    assert found == OTHER_QUESTIONS, "add the name to libraries/conventions.py, and ask libraries/calls.py"
    assert [module.name for module in analysers if FOR_THE_JUDGE.search(module.text)] == [], "ask libraries/calls.py"


def test_a_list_of_mutating_calls_is_found_in_each_form():
    code = """
A = (*("append", "get"), *("fill",))
B = re.compile(r"(fit|step|head)")
C = "heappush shuffle".split()
D = ("append", "keys", "items")
match name:
    case "clear" | "sort": "Prose may say append and fill."
"""

    assert listed_mutators(code) == {"append fill", "fit step", "heappush shuffle", "clear sort"}


def test_each_library_has_one_entry():
    assert {package for package in PACKAGES if PACKAGES.count(package) > 1} == set()


def test_no_general_module_names_a_private_part_of_a_library(named):
    assert {name for found in named.values() for name in found if re.search(r"\._[^_]", name)} == PATCHED


def test_code_counts_and_prose_does_not():
    code = '"""Uses pandas."""\nimported("sklearn._config")\ntorch._C.f()\nprint("numpy is missing")'

    assert mentions(code) == {"sklearn._config", "torch._C"}

"""The analysers ask one judge. Where their answers differ, their thresholds do."""

import ast

import numpy as np
import pandas as pd

from mpreg_lab.cells.reading.effects import Reader
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import Existing, reach
from mpreg_lab.cells.reading.passed_names import SEED, NotebookReader
from mpreg_lab.cells.reading.purity import changed_by
from mpreg_lab.parallel_loops.analysis.accesses import GENERATORS, AccessReader
from mpreg_lab.values.inspection.bytecode import written_by

NAMESPACE = {"np": np, "x": np.zeros(3), "b": np.ones(3), "df": pd.DataFrame({"n": [1]})}


def changing(line: str) -> str:
    """Return the analysers for which a line changes `x`."""
    (statement,) = ast.parse(line).body
    module = ast.parse(f"def function():\n    {line}")
    reader = Reader(Existing(NAMESPACE), ())
    effects = reader.read(statement, is_shown=False)
    names = NotebookReader().read(ast.parse(f"{line}\npass"))
    defined = {}
    exec(compile(module, "<cell>", "exec"), defined)
    answers = {
        "effects": not reach(reader.variable("x")).isdisjoint(effects.changes | effects.hidden),
        "purity": any(getattr(each, "id", "") == "x" for each in changed_by(module.body[0], frozenset(["np"]))),
        "accesses": "x" in AccessReader(NAMESPACE, NAMESPACE, [statement]).of(statement).changes,
        "names": "x" in names.writes,
        "bytecode": "x" in written_by(defined["function"].__code__),
    }
    return " ".join(analyser for analyser, changes in answers.items() if changes)


def drawing(line: str) -> str:
    """Return the analysers for which a line draws from a global generator."""
    (statement,) = ast.parse(line).body
    accesses = AccessReader(NAMESPACE, NAMESPACE, [statement]).of(statement)
    answers = {
        "effects": Act.DRAWS in Reader(Existing(NAMESPACE), ()).read(statement, is_shown=False).acts,
        "accesses": not accesses.reads.isdisjoint(GENERATORS),
        "names": SEED in NotebookReader().read(ast.parse(line)).reads,
    }
    return " ".join(analyser for analyser, draws in answers.items() if draws)


def test_each_analyser_takes_a_change_of_an_owner_from_its_threshold_on():
    expected = {
        "x.fill(0)": "effects purity accesses names bytecode",
        "x.sort()": "effects purity accesses names bytecode",
        "x.warm_up()": "effects accesses names",
        "x.post(b)": "effects names",
        "y = x.add(1)": "effects purity bytecode",
        "y = x.resize(2)": "effects purity",
        "y = x.embed(1)": "",
        "x.head()": "",
    }

    assert {line: changing(line) for line in expected} == expected


def test_the_analysers_of_syntax_read_keywords_alike():
    expected = {
        "y = x.dropna(inplace=True)": "effects purity accesses names",
        "y = x.dropna(inplace=False)": "",
        "y = x.dropna(inplace=None)": "",
        "y = np.add(b, b, out=x)": "effects purity accesses names",
        "y = np.nan_to_num(x, copy=False)": "effects purity",
        "y = np.nan_to_num(x)": "",
    }

    assert {line: changing(line) for line in expected} == expected


def test_only_the_reader_of_effects_looks_up_which_positions_are_outputs():
    assert changing("y = np.add(b, b, x)") == "effects"
    assert changing("y = np.add(b, x)") == ""


def test_a_change_of_a_part_is_one_of_its_variable():
    assert changing("x.get('k').append(2)") == "effects accesses names bytecode"
    assert "names" not in changing("x.copy().append(2)")


def test_a_shuffle_whose_result_is_used_keeps_no_loop_in_order():
    assert changing("b.shuffle(x)") == "effects purity accesses names"
    assert changing("y = b.shuffle(x)") == "purity"


def test_the_analysers_agree_on_seeds():
    expected = {
        "y = df.sample(1)": "effects accesses names",
        "y = df.sample(1, random_state=None)": "effects accesses names",
        "y = df.sample(1, random_state=0)": "",
        "y = np.random.normal()": "effects accesses names",
        "y = np.random.SeedSequence(1)": "",
        "y = df.resample('D')": "effects names",
    }

    assert {line: drawing(line) for line in expected} == expected


def test_bytecode_takes_no_look_alike_for_a_write():
    lines = ("y = x.population", "y = x.sort('n')", "x.sort('n').show()", "y = x.fit(b).coef_", "x.solve(b)")

    assert [line for line in lines if "bytecode" in changing(line)] == []
    assert "bytecode" in changing("y = list(map(x.discard, b))")
    assert "bytecode" in changing("y = x[0].fill(1)")
    assert written_by((lambda self: object.__setattr__(self, "n", 1)).__code__) == set()

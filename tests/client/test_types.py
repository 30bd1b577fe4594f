"""Editors understand the interface: types flow through it, and Shift-Tab lists the options."""

import inspect
import json
import re
import subprocess
import sys
import traceback
from pathlib import Path

import pytest
from IPython.core.oinspect import Inspector

import mpreg_lab
from mpreg_lab import CallFuture, CallOptions, LocalCluster, MapResults
from mpreg_lab.client.keywords import KEYWORDS, Options
from mpreg_lab.workflow.steps.step_options import LOOP_OPTIONS, VALUES

ROOT = Path(__file__).parents[2]
PROGRAM = Path(__file__).with_name("typed_program.txt").read_text(encoding="utf-8")


def mypy(folder):
    command = [sys.executable, "-m", "mypy", "--strict", "program.py"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stdout + done.stderr
    return {int(line): text for line, text in re.findall(r"^program\.py:(\d+): error: (.*)", done.stdout, re.MULTILINE)}


def pyright(folder):
    # An editable installation may use an import hook, which only Python follows.
    settings = {"typeCheckingMode": "strict", "enableTypeIgnoreComments": False, "extraPaths": [str(ROOT)]}
    (folder / "pyrightconfig.json").write_text(json.dumps(settings))
    node = "node"
    command = [node, ROOT / "node_modules/pyright/index.js", "--outputjson", "--pythonpath", sys.executable]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stdout + done.stderr
    return {
        each["range"]["start"]["line"] + 1: each["message"] for each in json.loads(done.stdout)["generalDiagnostics"]
    }


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.parametrize("checker", [pyright, pytest.param(mypy, marks=pytest.mark.weekly)])
@pytest.mark.timeout(900)  # Without a cache, mypy reads all libraries, which takes minutes on a busy machine.
def test_a_type_checker_rejects_exactly_the_wrong_lines(checker, tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM, encoding="utf-8")
    lines = dict(enumerate(PROGRAM.splitlines(), 1))
    wrong = {number for number, line in lines.items() if line.endswith("  # wrong")}

    errors = checker(tmp_path)

    assert {lines[number]: error for number, error in errors.items() if number not in wrong} == {}
    assert [lines[number] for number in wrong - errors.keys()] == []


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as cluster:
        yield cluster


def test_type_checkers_know_exactly_the_keywords_that_calls_accept():
    assert {*Options.__annotations__, "on_error"} == {*VALUES, *LOOP_OPTIONS, "after"}


def test_shift_tab_lists_each_option_with_its_default_and_one_line(cluster):
    for function in (mpreg_lab.parallel_map, mpreg_lab.options, cluster.options, cluster.options().options):
        shown = Inspector(theme_name="nocolor").info(function)

        for name in (*VALUES, *LOOP_OPTIONS):
            assert re.search(
                rf"^    {name}: .* = {re.escape(repr(KEYWORDS[name].default))},$", shown["definition"], re.M
            )
            assert len(re.findall(rf"^    {name}: \S.{{10,90}}\.$", shown["docstring"], re.M)) == 1
        assert "timeout_s" not in shown["definition"] + shown["docstring"]
        assert "self" not in inspect.signature(function).parameters


def test_the_defaults_of_the_signature_change_nothing():
    parameters = inspect.signature(mpreg_lab.parallel_map).parameters.values()
    defaults = {each.name: each.default for each in parameters if each.default is not each.empty}

    with LocalCluster(1, cache=True) as cluster:
        assert mpreg_lab.parallel_map(abs, [-1]) == [1]
        plain = cluster.runs[-1].workflow.steps
        assert mpreg_lab.parallel_map(abs, [-1], **defaults) == [1]

        assert cluster.runs[-1].workflow.steps == plain
        assert plain[0].cache


def test_the_docstrings_tell_the_two_timeouts_apart(cluster):
    assert re.search(r"`timeout` is per item.*`Client.map` is for all items", mpreg_lab.parallel_map.__doc__)
    assert re.search(r"timeout: Seconds for all items.*per item, as in `parallel_map`", cluster.map.__doc__)


def test_a_keyword_of_another_library_gets_a_hint_and_a_short_traceback(cluster):
    for call in (lambda: mpreg_lab.parallel_map(abs, [1], processes=2), lambda: cluster.options(nb_workers=2)):
        with pytest.raises(TypeError, match="Write n_jobs=") as raised:
            call()

        ours = [frame for frame in traceback.extract_tb(raised.value.__traceback__) if frame.filename != __file__]
        assert len(ours) <= 1


def test_the_generic_classes_can_be_in_annotations_that_python_evaluates():
    assert [each[int].__origin__ for each in (CallFuture, CallOptions, MapResults)] == [
        CallFuture,
        CallOptions,
        MapResults,
    ]

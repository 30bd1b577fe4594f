"""What the module of `--functions` can contain, and how its errors are reported."""

from __future__ import annotations

import json
import sys

import pytest

from mpreg_lab.cli import main
from mpreg_lab.cli.functions import load_offered
from tests.cli.test_cli import command

pytestmark = pytest.mark.slow

CALLABLES = """
import functools, threading

class Scale:
    def __init__(self, factor):
        self.factor = factor

    def __call__(self, value):
        return self.factor * value

def step(value):
    return "replaced"

earlier = step

def step(value):
    return value + 1

clean = lambda text: text.strip()
double = Scale(2)
unused = Scale(threading.Lock())
square = functools.partial(pow, exp=2)
"""


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    yield tmp_path
    sys.modules.pop("job_steps", None)


@pytest.mark.weekly
@pytest.mark.parametrize("flags", [[], pytest.param(["--processes"], marks=pytest.mark.slow)])
def test_a_job_calls_the_lambdas_and_objects_of_its_module(tmp_path, flags):
    (tmp_path / "job_steps.py").write_text(CALLABLES)
    (tmp_path / "job.mpreg").write_text("a = clean(' x ')\nb = double(2)\nc = square(3)\nd = step(1)\n")

    done = command("run", "job.mpreg", "--functions", "job_steps.py", "--json", *flags, folder=tmp_path)

    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"a": "x", "b": 4, "c": 9, "d": 2}


def test_nodes_offer_lambdas_and_objects_under_the_names_of_their_variables(folder):
    (folder / "job_steps.py").write_text(CALLABLES)

    offered = {function.__name__: function for function in load_offered("job_steps.py").functions[""]}
    [chosen] = load_offered("job_steps.py:clean").functions[""]

    assert (offered["clean"](" x "), offered["double"](2), offered["step"](1)) == ("x", 4, 2)
    assert chosen.__name__ == "clean"


def test_any_error_of_the_module_has_the_exit_code_2_and_names_its_line(folder, capsys):
    (folder / "job.mpreg").write_text("x = echo(1)\n")
    messages = {
        "KEY = {}['absent']": "KeyError: 'absent' (job_steps.py, line 1)",
        "import sys\nsys.exit(0)": "SystemExit: 0 (job_steps.py, line 2)",
        "import asyncio\nraise asyncio.CancelledError(1)": "CancelledError: 1 (job_steps.py, line 2)",
        "import mpreg_lab\nmpreg_lab.current_step()": "NoStepError",
        "def nodes():\n    return 1 / 0": "ZeroDivisionError: division by zero (job_steps.py, line 2)",
        "FUNCTIONS = [lambda: 1]": "Assign it to a variable",
    }
    for text, message in messages.items():
        (folder / "job_steps.py").write_text(text)
        assert main(["run", "job.mpreg", "--functions", "job_steps.py"]) == 2, text
        assert message in capsys.readouterr().err, text


def test_a_path_without_its_suffix_is_explained(folder, capsys):
    (folder / "job.mpreg").write_text("x = echo(1)\n")
    for name in ("./job_steps", "../job_steps", "shop/job_steps", ".job_steps"):
        assert main(["run", "job.mpreg", "--functions", name]) == 2, name
        assert "ends with .py" in capsys.readouterr().err, name

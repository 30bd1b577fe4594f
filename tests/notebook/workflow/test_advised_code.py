"""The code that a workflow cell advises gives the result of the line that it replaces, and makes the same calls."""

import re
from pathlib import Path

import pytest
from IPython.utils.capture import capture_output

from tests.notebook.magics.test_magics import run, shell  # noqa: F401

SETUP = """
import os
from pathlib import Path
def post(x):  # Appends with `open` would run in turn.
    descriptor = os.open("calls.txt", os.O_WRONLY | os.O_APPEND)
    os.write(descriptor, f"{x}\\n".encode())
    os.close(descriptor)
    return x * 2
def pack(*values): return list(values)
def numbers(): yield from (1, 2, 3)
def take(values): return values.pop()
ns, n, post_1, each = [1, 2, 3], 50, 7, 9
"""
ADVISED = [
    "pack(post(1) + post_1)",
    "pack('post(1)', post(1))",
    "pack(post('a  b'),  # two spaces\n    2)",
    "sum([post(n) for n in ns])",
    "pack(sum(post(n) for n in ns if n > 1))",
    "pack([post(a * b) + each for a in ns for b in range(a)])",
    "pack({n: post(n) for n in ns})",
    "pack([n + 1 for n in post(ns)])",
    "[pack(post(n)) for n in ns]",
    "[pack(n, post(n)) for n in ns]",
    "[pack(n, post(1)) for n in ns]",
    "{n: pack(post(n)) for n in ns}",
]
NOT_ADVISED = [
    "pack(post(1) if not ns else 0)",
    "pack(ns or post(1))",
    "pack(any(post(n) for n in ns))",
    "pack([n for n in ns if post(n) > 2])",
    "pack([[post(a * b) for a in ns] for b in ns])",
    "pack(post(1), post(2))",
    f"pack(post({'x' * 200!r}))",
    "pack(list(numbers()))",
    "pack(take(ns))",
]


@pytest.fixture
def said(shell, tmp_path, monkeypatch):  # noqa: F811
    """Runs a cell, and returns its messages with its error."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("mpreg_lab.notebook.workflow.building._SLOW_S", -1.0)
    run(shell, "%mpreg start one=big-gpu")
    shell.run_cell(SETUP, store_history=True)

    def said(cell):
        Path("calls.txt").write_text("")
        shell.user_ns.pop("done", None)
        with capture_output() as output:
            error = shell.run_cell(cell, store_history=True).error_in_exec
        return str(error) if error else output.stdout + output.stderr

    return said


def calls():
    return sorted(Path("calls.txt").read_text().splitlines())


@pytest.mark.parametrize("function", ["post", "only_there"])
def test_the_advice_for_a_nested_call_gives_the_same_result_and_calls(shell, said, function):  # noqa: F811
    run(shell, "cluster.register(post, name='only_there')")
    for code in ADVISED:
        said(f"plain = {code}")
        expected = shell.user_ns["plain"], calls()

        message = said("%%mpreg\nvalue = " + re.sub(r"(?<!')post\(", f"{function}(", code))
        advice = re.search(r"(?:write|step):\n +(.+)\n +(.+)", message)
        assert advice, (code, message)
        again = said(f"%%mpreg -o done\n{advice[1]}\n{advice[2]}")

        assert (shell.ev("done['value']"), calls()) == expected, code
        assert "ran here" not in again, code


def test_several_calls_run_on_the_cluster_once_each_has_its_line(shell, said):  # noqa: F811
    run(shell, "def other(x): return post(x) + 1\ncluster.register(post)\ncluster.register(other)")
    assert "give it a line of its own" in said("%%mpreg -o done\nvalue = max(post(1), other(2))")
    expected = shell.ev("done['value']"), calls()

    assert "ran here" not in said("%%mpreg -o done\na = post(1)\nb = other(2)\nvalue = max(a, b)")
    assert (shell.ev("done['value']"), calls()) == expected
    assert shell.ev("len(done.record.steps)") == 3


def test_a_call_that_cannot_move_gets_no_code(said):
    for code in NOT_ADVISED:
        message = said(f"%%mpreg\nvalue = {code}")

        assert "done" in message, code
        assert "write:" not in message, code


def test_the_advised_list_makes_a_loop_a_fan_out(shell, said):  # noqa: F811
    loop = "out = []\nfor k in {}:\n    out.append(post(k))"
    advice = re.search(r"`((\w+) = .+)`", said("%%mpreg --assign\n" + loop.format("numbers()")))

    said(f"%%mpreg --assign -o done\n{advice[1]}\n" + loop.format(advice[2]))

    assert shell.ev("out, k, done['out[2]']") == ([2, 4, 6], 3, 6)


def test_the_advised_fan_out_calls_a_function_of_the_cluster(shell, said):  # noqa: F811
    run(shell, "cluster.register(post, name='only_there')\nxs = ns")
    with capture_output() as output:
        shell.run_cell("%%mpreg\nname = []\nwhile len(name) < 3:\n    name += [only_there(xs[len(name)])]")

    said("%%mpreg -o done\n" + re.search(r"or write (.+)", output.stdout + output.stderr)[1])

    assert shell.ev("done['name']") == [2, 4, 6]


def test_the_advised_spellings_of_resources_run(shell, said):  # noqa: F811
    for wrong, start in [
        ("post(2) @ big-gpu", "name = post(2) "),
        ("post(a) | retries(1) @ 'big-gpu'", "name = post(a) "),
        ("a + a @ 'big-gpu'", ""),
    ]:
        advice = re.search(r"Write (?:the resources first: )?(.+)", said(f"%%mpreg\na = post(1)\nname = {wrong}"))[1]

        said(f"%%mpreg -o done\na = post(1)\n{start}{advice.replace('expression', 'a + a')}")

        assert shell.ev("done['name']") == 4, wrong


def test_the_advised_lookup_gives_the_result_of_an_earlier_cell(shell, said):  # noqa: F811
    said("%%mpreg --no-assign -o first\ntotal = post(4)")
    with capture_output() as output:
        shell.run_cell("total")

    assert shell.ev(re.search(r"write (\S+\])", output.stdout + output.stderr)[1]) == 8

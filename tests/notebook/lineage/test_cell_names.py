"""The names of a workflow cell in later cells."""

import gc
import sys
import weakref

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab.errors import MagicError, NotationError, RoutingError, UnknownFunctionError
from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run

shell = test_magics.shell


@pytest.fixture(autouse=True)
def _started(shell):
    run(shell, "%mpreg start 2\n%mpreg config view none\ndef load(): return [3, 1, 2]")
    yield
    shell.reset(new_session=False)  # Its namespace stays the main module of later tests.


def said(shell, cell):
    """Return what a cell prints. It may fail."""
    with capture_output() as captured:
        shell.run_cell(cell)
    return captured.stdout


def test_assign_gives_the_notebook_the_variables_of_python(shell):
    run(shell, "old = rows = 0")
    cell = "import math\nrows = load()\nsame = rows\nsame.sort()\ndef top(): return rows[-1]\ndel old"

    assert said(shell, f"%%mpreg --assign\n{cell}") == ""
    assert run(shell, "rows, same is rows, math.factorial(top()), 'old' in dir()") == ([1, 2, 3], True, 6, False)


def test_the_setting_assigns_unless_the_cell_declines_or_does_not_run(shell):
    run(shell, "%mpreg config assign on")
    for option in ("--no-assign", "--dry-run", "--check"):
        run(shell, f"%%mpreg {option}\nk = 2\nrows = load()")
        assert not shell.user_ns.keys() & {"k", "rows"}, option
    run(shell, "%%mpreg\nk = 2\nrows = load()")

    assert run(shell, "k, rows") == (2, [3, 1, 2])
    with pytest.raises(MagicError, match="--no-assign"):
        run(shell, "%%mpreg --assign --no-assign\nrows = load()")


def test_assign_stops_at_an_error_and_a_rerun_continues(shell):
    run(shell, "count = 0\ndef top(rows): return rows[9]")

    assert "Not assigned: best, count" in said(shell, "%%mpreg --assign\nrows = load()\nbest = top(rows)\ncount += 1")
    assert run(shell, "rows, count") == ([3, 1, 2], 0)
    run(shell, "def top(rows): return rows[0]")
    assert run(shell, "%mpreg rerun --from-failed\nbest, count") == (3, 1)


def test_assign_names_the_results_that_were_discarded(shell):
    assert "Not assigned: rows" in said(shell, "%%mpreg --assign --keep returned\nrows = load()\nn = len(rows)")
    assert shell.user_ns["n"] == 3


def test_a_detached_run_assigns_after_its_end_and_keeps_newer_values(shell):
    run(shell, "import threading\ngo = threading.Event()\ndef slow(): return go.wait(30)")
    run(shell, "%%mpreg --assign --detach -o run\na = slow()\nb = load()")

    assert "a" not in shell.user_ns
    assert "'b' is not assigned" in said(shell, "b = 7\ngo.set()\nrun.wait();")
    assert run(shell, "a, b") == (True, 7)


def test_one_message_names_the_variables_that_keep_their_old_values(shell):
    run(shell, "import math\nrows = n = [0]")

    (message,) = said(
        shell, "%%mpreg --no-assign -o first\nimport math\nrows = load()\nn = len(rows)\nnew = abs(n)"
    ).splitlines()

    assert all(part in message for part in ("old 'rows', 'n'.", 'first["rows"]', "--no-assign"))
    assert 'first["rows"]' in said(shell, "%%mpreg --no-assign -o second\nsize = len(rows)")
    assert run(shell, "second['size']") == 1
    assert said(shell, "%%mpreg --no-assign\nload = load()") == ""


def test_a_name_error_says_how_to_get_the_step(shell):
    run(shell, "%%mpreg --no-assign -o first\nk = 2\nrows = load()")

    assert 'first["rows"]' in said(shell, "len(rows)")
    assert 'first["k"]' in said(shell, "k")
    assert run(shell, "first['k'], first.rerun()['k']") == (2, 2)
    assert "--no-assign" not in said(shell, "len(other)")


def test_a_cell_uses_the_latest_names_of_earlier_cells(shell):
    run(shell, "%%mpreg --no-assign\nimport math")
    run(shell, "%%mpreg --no-assign\nrows = load()\nsizes = [abs(x) for x in rows]\necho = echo(5)\nmax = max(rows)")
    run(shell, "%%mpreg --no-assign\nrows = sorted(rows)")
    run(shell, "%%mpreg --no-assign\nrows.append(4)")
    gc.collect()
    cell = "def top(): return max(sizes)\na = rows.index(4)\nb = math.prod(rows)\nc = echo(top())"
    run(shell, f"%%mpreg --no-assign -o run\n{cell}")

    assert shell.user_ns["run"].results == {"a": 3, "b": 24, "c": 3}
    assert "rows" not in shell.user_ns


@pytest.mark.parametrize("flag", ["--no-assign", "--assign"])
def test_a_name_that_only_a_later_line_assigns_is_not_defined(shell, flag):
    for _ in range(2):
        with pytest.raises(NotationError, match=r"name 'a' is not defined\. Line 3 assigns it"):
            run(shell, f"%%mpreg {flag}\nb = abs(a)\na = abs(1)")


@pytest.mark.parametrize("flag", ["--no-assign", "--assign"])
def test_lines_that_need_each_other_continue_from_an_earlier_step(shell, flag):
    cell = f"%%mpreg -o run {flag}\nsize = level.bit_length()\nlevel = pow(size, 2)"
    with pytest.raises(UnknownFunctionError, match=r"level\.bit_length"):
        run(shell, cell)
    said(shell, "%%mpreg --no-assign\nlevel = int('x')")
    with pytest.raises(MagicError, match="'level' is a step of an earlier cell, but has no result"):
        run(shell, cell)
    run(shell, "%%mpreg --no-assign\nlevel = abs(5)")

    for expected in (9, 16):
        run(shell, cell)
        assert run(shell, "run['level']") == expected


def test_a_method_continues_from_the_earlier_step_of_the_same_name(shell):
    run(shell, "%%mpreg\ntext = str('a')")
    run(shell, "%%mpreg -o run\ntext = text.upper()")

    assert run(shell, "run['text']") == "A"


def test_a_loop_that_calls_a_function_of_the_cluster_is_told_what_to_write(shell):
    assert "name = [echo(x) for x in xs]" in said(shell, "%%mpreg\nfor x in [1]:\n    a = echo(x)")


def test_a_step_that_has_failed_is_not_replaced_by_an_older_one(shell):
    run(shell, "%%mpreg --no-assign\nn = int('1')")
    said(shell, "%%mpreg --no-assign\nn = int('x')")

    with pytest.raises(MagicError, match=r"'n'.*ValueError"):
        run(shell, "%%mpreg --no-assign\nm = abs(n)")


def test_a_refused_cell_leaves_its_variable_and_the_earlier_steps_alone(shell):
    run(shell, "%%mpreg -o run\nrows = load()")
    for variable in ("run", "other"):
        with pytest.raises(RoutingError):
            run(shell, f"%%mpreg -o {variable}\nrows = load() @ 'gpu'")
    run(shell, "%%mpreg --assign\nn = len(rows)")

    assert run(shell, "run['rows'], n, 'other' in dir()") == ([3, 1, 2], 3, False)


@pytest.mark.parametrize("cell", ["%%mpreg\nrows = load()", "cluster.runs.clear()"])
def test_a_run_is_released_with_its_names(shell, cell):
    run(shell, "%%mpreg -o run\nrows = load()")
    first = weakref.ref(shell.user_ns.pop("run"))
    run(shell, cell)
    gc.collect()

    assert first() is None


def test_an_error_in_a_block_points_at_its_line(shell):
    text = said(shell, "%%mpreg\nfor x in load():\n    y = x - 1\n    z = 1 / y")

    assert "line 4: z = 1 / y" in text


def test_a_name_that_only_a_branch_assigns_reaches_the_lines_that_are_joined_with_it(shell):
    run(shell, "%%mpreg --assign\nrows = load()\nif rows:\n    same = rows\nsame.append(4)")

    assert run(shell, "rows") == [3, 1, 2, 4]


def test_a_list_holds_one_object_under_two_names_twice(shell):
    run(shell, "%%mpreg --assign\na = b = load()\nrows = [a, b]\nrows.append(a)")

    assert run(shell, "rows[0] is rows[1] is rows[2] is a")


def test_a_change_does_not_reach_an_earlier_line_through_a_former_alias(shell):
    assert said(shell, "%%mpreg --assign\nb = a = load()\nprint(b)\nb = []\na += [7]") == "[3, 1, 2]\n"


def test_a_module_is_read_the_first_time_that_a_cell_imports_it(shell, tmp_path, monkeypatch):
    (tmp_path / "row_tools.py").write_text("def last(rows): return rows.pop()")
    monkeypatch.syspath_prepend(tmp_path)

    run(shell, "%%mpreg --assign\nfrom row_tools import last\nrows = load()\nn = last(rows)")
    del sys.modules["row_tools"]

    assert run(shell, "rows, n") == ([3, 1], 2)


def test_an_assigned_generator_or_connection_works_in_the_next_cell(shell):
    run(shell, "%%mpreg --assign\nrows = (k for k in load())\nrows")
    assert run(shell, "next(rows)") == 3

    run(shell, "%%mpreg --assign\nimport sqlite3\ndb = sqlite3.connect(':memory:')\ndb.execute('create table t(a)')")
    assert run(shell, "db.execute('select * from t').fetchall(), db.close()") == ([], None)


@pytest.mark.parametrize("mode", ["'w', encoding='utf-8'", "'wb'", "'x', encoding='ascii'"])
def test_a_closed_file_is_assigned(shell, tmp_path, mode):
    path = tmp_path / "rows.txt"
    cell = f"for k in [1]:\n    with open({str(path)!r}, {mode}) as f:\n        f.truncate(3)"
    expected = run(shell, f"{cell}\nrepr(f)")
    run(shell, "f = 'old'")

    for _ in range(2):
        path.unlink()
        assert said(shell, f"%%mpreg --assign\n{cell}") == ""
        assert run(shell, "repr(f), f.closed") == (expected, True)
        assert path.stat().st_size == 3


def test_another_closed_stream_is_named(shell):
    text = said(shell, "%%mpreg --assign\nimport io\nwith io.StringIO('a') as f:\n    x = f.read()")

    assert "line 3: 'f' is not assigned" in text


def test_lines_that_run_first_are_not_assigned_after_an_error(shell):
    run(shell, "rows = [1, 2, 3]\nk = 1\ndef check(): return False")

    text = said(shell, "%%mpreg --assign\nn = 5\nok = check()\nassert ok\nv = rows[:2]\nk = 2")

    assert "Not assigned: v, k" in text
    assert run(shell, "n, k, 'v' in dir()") == (5, 1, False)


def test_an_error_before_the_run_names_the_variables_that_python_would_have_assigned(shell):
    run(shell, "out = []\ndef twice(x): return 2 * x")

    for cell, names in (
        ("for i in (n for n in range(2)):\n    out.append(twice(unknown))", {"i"}),
        ("for i in range(2): out.append(twice(unknown))", {"i"}),
        ("rows = load()\nbest = twice(unknown)\nlater = load()", {"rows"}),
        ("k = 2\nbest = twice(unknown)", set()),
    ):
        text = said(shell, f"%%mpreg --assign\n{cell}")

        named = set(text.partition("Not assigned: ")[2].partition(".")[0].replace(",", " ").split())
        assert named - {"out"} == names, cell
        assert not names & shell.user_ns.keys(), cell
    assert "Not assigned" not in said(shell, "%%mpreg --no-assign\nrows = load()\nbest = twice(unknown)")


def test_a_rerun_assigns_the_lines_that_ran_first(shell):
    run(shell, "k = 1\ndef top(): return [][0]")

    text = said(shell, "%%mpreg --assign\nbest = top()\nk = 2\nm = 3\ndef f(): return m\nx = f() + k")

    assert "line 2 has failed, but lines below it have already assigned 'm', 'f'" in text
    assert run(shell, "k") == 1
    run(shell, "def top(): return 7")
    assert run(shell, "%mpreg rerun --from-failed\nbest, k, x") == (7, 2, 5)

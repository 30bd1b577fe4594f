"""What iterations do to files ahead of their turn is undone, and what nothing can undo keeps a loop in order."""

import os
import sqlite3
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from mpreg_lab.errors import RunError
from mpreg_lab.parallel_loops.runtime.replaying.early_prints import EarlyPrints
from mpreg_lab.parallel_loops.runtime.running import dispatch

SETUP = f"""
import shutil, sqlite3, subprocess, sys, time
from pathlib import Path
def on_node():
    return os.getpid() != {os.getpid()}
def wait_for(folder):
    end = time.monotonic() + 20
    while not os.path.isdir(folder) and time.monotonic() < end:
        time.sleep(0.01)
def tell(folder):
    os.makedirs(folder, exist_ok=True)
names, out = [f"{{n}}.npy" for n in range(3)], []
for name in [*names, "source.txt"]:
    Path(name).write_text("old " + name)
"""
OLD = {name: f"old {name}".encode() for name in ("0.npy", "1.npy", "2.npy", "source.txt")}
# A mode that the code shows would keep the loop in order, so `chr(97)` stands for "a".
WRITES = {
    "w": "with open(name, 'w') as file: file.write('new')",
    "r+": "with open(name, 'r+') as file: file.write('new')",
    "a": "with open(name, chr(97)) as file: file.write('new')",
    "a, then w": "open(name, chr(97)).close(); Path(name).write_text('new')",
    "to_csv": "pd.Series([1]).to_csv(name)",
    "to_parquet": "pd.DataFrame({'a': [1]}).to_parquet(name)",
    "save": "np.save(name, [1])",
    "replace": "Path(name + '.new').write_text('new'); os.replace(name + '.new', name)",
    "copy": "shutil.copy('source.txt', name)",
    "truncate": "os.truncate(name, 1)",
    "remove and write": "os.remove(name); Path(name).write_text('new')",
    "a program": "subprocess.run([sys.executable, '-Sc', 'import sys; open(sys.argv[1], \"w\")', name])",
    "a program, then a removal": "os.system('exit'); os.remove(name); os.path.exists(name)",
}


def failing_first(write):
    return f"""
def convert(name):
    if name == "0.npy":
        wait_for("written")
        raise ValueError(name)
    {write}
    tell("written")
"""


@pytest.mark.weekly_except("")
@pytest.mark.parametrize("flags", ["", "--threads", "--independent"])
def test_a_failure_leaves_the_files_of_later_iterations_as_they_were(notebook, flags):
    for way, write in WRITES.items():
        notebook.begin(SETUP + failing_first(write))

        seen = notebook.run(f"%%mpreg_parallel --always {flags}\nfor name in names:\n  convert(name)")

        assert (type(seen.error), seen.reasons, (notebook.folder / "written").exists()) == (ValueError, (), True), way
        assert {name: seen.files.get(name) for name in OLD} == OLD, way


def test_a_loop_that_overwrites_the_file_of_each_item_is_parallel_and_leaves_no_copies(notebook, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    for way, write in WRITES.items():
        seen = notebook.compare(
            f"{SETUP}def convert(name):\n  slow(0)\n  {write}", "for name in names:\n  convert(name)"
        )

        assert (seen.here, seen.said, seen.error) == (0, "", None), way
    assert not list(tmp_path.glob("mpreg-journal-*"))


def test_an_error_in_a_line_of_the_notebook_undoes_the_work_below_it_but_not_that_above_it(notebook):
    check = "out.append(1 / (1 - len(out)))"
    write = "Path(name).write_text(str(slow(1)))"
    for lines in ((check, write), (write, check)):
        plain, seen = notebook.both(SETUP, "for name in names:\n  {}\n  {}".format(*lines), "--always")

        assert (type(seen.error), seen.here, seen.files) == (ZeroDivisionError, 0, plain.files), lines


def test_work_below_a_line_that_raises_inside_try_is_undone(notebook):
    cell = """
        for name in names:
            try:
                out.append(1 / (1 - len(out)))
                Path(name).write_text(str(slow(1)))
            except ZeroDivisionError:
                out.append(Path(name).read_text())
    """

    assert notebook.compare(SETUP, cell).files["1.npy"] == OLD["1.npy"]


def test_a_program_below_a_line_that_may_raise_inside_try_runs_in_order(notebook):
    cell = """
        for name in names:
            try:
                out.append(1 / (1 - len(out)))
                os.system(f"echo new > {name}")
            except ZeroDivisionError:
                out.append(0)
    """

    assert "inside try" in notebook.compare(SETUP, cell).reasons[0]


def test_a_link_and_the_mode_of_a_file_survive_its_restoration(notebook):
    links = "os.rename('1.npy', 'real'); os.symlink('real', '1.npy'); os.link('2.npy', 'twin'); os.chmod('real', 0o640)"
    notebook.begin(f"{SETUP}{links}{failing_first(WRITES['w'])}")

    seen = notebook.run("%%mpreg_parallel --always\nfor name in names:\n  convert(name)")

    folder = notebook.folder
    assert (seen.files["real"], seen.files["twin"]) == (OLD["1.npy"], OLD["2.npy"])
    assert ((folder / "1.npy").is_symlink(), (folder / "twin").samefile(folder / "2.npy")) == (True, True)
    assert (folder / "real").stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize("flags", ["--always", "--always --threads"])
def test_a_scratch_file_with_a_computed_name_gives_the_results_of_python(notebook, flags):
    function = "def f(i, name):\n  Path(name).write_text(str(i))\n  time.sleep(0.02)\n  return Path(name).read_text()"

    seen = notebook.compare(SETUP + function, "v = [f(i, name) for i, name in enumerate(['t'] * 5)]", flags)

    assert "'t'" in seen.said


def test_appended_rows_keep_their_order(notebook):
    for arguments in ("'rows.txt', 'a'", "name, 'a'", "name, chr(97)"):
        function = f"""
def note(i, name):
    time.sleep(0.05 * (i == 0))
    with open({arguments}) as file:
        file.write(f"{{i}} ")
"""

        seen = notebook.compare(SETUP + function, "for i, name in enumerate(['rows.txt'] * 5):\n  note(i, name)")

        assert seen.files["rows.txt"] == b"0 1 2 3 4 "


def test_threads_may_append_to_one_file_in_any_order(notebook):
    notebook.begin("def note(i, name):\n  with open(name, chr(97)) as file:\n    file.write(str(i))")

    seen = notebook.run("%%mpreg_parallel --always --threads\nfor i, name in enumerate('ttt'):\n  note(i, name)")

    assert (sorted(seen.files["t"].decode()), seen.reasons, seen.error) == (["0", "1", "2"], (), None)


def test_a_line_in_the_notebook_reads_the_old_file_of_a_later_iteration(notebook):
    function = """
def convert(i):
    if i == 0 and on_node():
        wait_for("written")
    Path(names[i]).write_text("new")
    tell("written")
def following():
    return Path(names[len(out) + 1]).read_text()
"""

    notebook.compare(SETUP + function, "for i in range(2):\n  convert(i)\n  out.append(following())")


def test_a_method_beside_an_unobserved_library_writes_new_files_in_parallel_and_overwrites_in_order(notebook):
    notebook.begin("import zmq\ndef f(i):\n  zmq.zmq_version()\n  np.full(1, slow(i)).tofile(f'part{i}.bin')")

    first, second = (notebook.run("%%mpreg_parallel --always\nfor i in range(3):\n  f(i)") for _ in range(2))

    assert (first.here, first.error, second.here, "overwrite" in second.reasons[0]) == (0, None, 3, True)


TABLE = """
def sql(query):
    with sqlite3.connect("shop.db", timeout=30) as connection:
        rows = connection.execute(query).fetchall()
    connection.close()
    return rows
sql("create table orders as select 1 as n union select 2 union select 3")
"""


def test_a_failure_leaves_the_rows_of_later_iterations(notebook):
    for query in ("delete from orders where n = {n}", "update orders set n = 0 where n = {n}"):
        notebook.begin(f"{SETUP}{TABLE}def ship(n):\n  time.sleep(0.1 * (n == 1))\n  1 / (n - 1)\n  sql(f{query!r})")

        seen = notebook.run("%%mpreg_parallel --always\nfor n in [1, 2, 3]:\n  ship(n)")

        with closing(sqlite3.connect(notebook.folder / "shop.db")) as connection:
            rows = connection.execute("select n from orders").fetchall()
        assert (type(seen.error), rows) == (ZeroDivisionError, [(1,), (2,), (3,)]), query


def test_queries_and_programs_that_share_an_input_stay_parallel(notebook):
    for call in ("len(sql(f'select {i} from orders'))", "subprocess.run(['cat', 'source.txt', names[i]]).returncode"):
        notebook.begin(SETUP + TABLE)

        seen = notebook.run(f"%%mpreg_parallel --always\nv = [slow({call}) for i in range(3)]")

        assert (seen.here, seen.reasons, seen.error) == (0, (), None), call


def test_programs_that_visibly_share_a_file_run_in_order(notebook):
    for body in (
        "os.system(f'echo {i} > t.txt')\n  return Path('t.txt').read_text()",
        "return subprocess.check_output(f'echo {i} > t.txt; cat t.txt', shell=True)",
        "return os.system(f'echo {i} >> t.txt')",
    ):
        seen = notebook.compare(f"{SETUP}def f(i):\n  {body}", "v = [f(i) for i in range(4)]")

        assert "'t.txt'" in seen.reasons[0], body


def test_a_change_on_threads_is_an_error_and_the_next_execution_is_right(notebook):
    notebook.begin("seen, out = [], ['earlier']\ndef f(i):\n  getattr(seen, 'app' + 'end')(i)\n  return len(seen)")
    cell = "%%mpreg_parallel --always --threads\nfor i in range(4):\n  y = f(i)\n  out.append(y)"

    first = notebook.run(cell)
    kept = notebook.shell.user_ns["out"].copy()
    notebook.run("seen.clear()")
    notebook.run(cell)

    assert (type(first.error), "'seen'" in str(first.error), "y" in first.variables) == (RunError, True, False)
    assert (kept, notebook.shell.user_ns["out"]) == (["earlier"], ["earlier", 1, 2, 3, 4])


def test_an_iteration_that_has_run_a_program_is_not_started_again(notebook):
    function = """
import signal
def f(i):
    os.system(f"mkdir ran{i}-$$")
    signal.signal(signal.SIGINT, signal.getsignal(signal.SIGINT))
"""
    notebook.begin(SETUP + function)

    seen = notebook.run("%%mpreg_parallel --always\nv = [f(i) for i in range(2)]")

    assert (type(seen.error), "signal" in str(seen.error)) == (RunError, True)
    assert len(list(notebook.folder.glob("ran0-*"))) == 1


def test_an_error_that_only_a_later_iteration_handles_on_its_node_is_not_hidden(notebook):
    cell = "for i in range(6):\n  try:\n    y = slow(i) / (i < 4 or not on_node())\n  except Exception:\n    y = None"

    assert "ZeroDivisionError" in notebook.compare(SETUP, f"{cell}\n  out.append(y)").said


@pytest.mark.parametrize(
    "cell", ["for i in range(6):\n  out.append(f(i))", "out.extend(f(i) for i in range(6))"], ids=["for", "generator"]
)
def test_an_interrupt_keeps_the_iterations_of_a_running_batch_that_have_printed(notebook, monkeypatch, cell):
    show = EarlyPrints.show

    def interrupt(early_prints, *args, **options):
        show(early_prints, *args, **options)
        if not options["is_last"] and early_prints._shown.keys() >= {0, 1}:
            raise KeyboardInterrupt

    monkeypatch.setattr(EarlyPrints, "show", interrupt)
    monkeypatch.setattr(dispatch.Dispatcher, "_size", lambda _: 3)
    function = "def f(i):\n  i < 2 or wait_for('end')\n  print(i)\n  return i"
    notebook.begin(SETUP + function)

    seen = notebook.run(f"%%mpreg_parallel --always\n{cell}")

    Path(notebook.folder, "end").mkdir()
    assert (type(seen.error), seen.printed, notebook.shell.user_ns["out"]) == (KeyboardInterrupt, "0\n1\n", [0, 1])


@pytest.mark.parametrize("reading", ["open(path, 'rb')", "Path(path).open('r')", "gzip.open(path + '.gz', 'rt')"])
def test_a_loop_that_opens_its_files_with_a_reading_mode_is_parallel(notebook, reading):
    setup = f"""
import gzip, sqlite3
from pathlib import Path
for path in "abc":
    Path(path).write_text(path)
    Path(path + ".gz").write_bytes(gzip.compress(path.encode(), mtime=0))
def size(path):
    sqlite3.connect(":memory:").execute("select 1").connection.close()
    with {reading} as file:
        return slow(len(file.read()))
"""

    assert notebook.compare(setup, "sizes = [size(path) for path in 'abc']").reasons == ()

"""A file that a library writes keeps the order of a cell or gets a warning, also if the catalog lacks the call."""

import pytest

from mpreg_lab import RunError
from mpreg_lab.libraries import catalog
from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run
from tests.notebook.output.test_cell_findings import said
from tests.notebook.workflow.earlier_results import caching_as

shell = test_magics.shell
pytestmark = pytest.mark.slow

# `netcdf_file` opens its file in Python, and `output_stream` in native code.
UNLISTED = ("netcdf_file", "output_stream", "print_png")
NOTEBOOK = """
import os, pathlib, tarfile, time
import numpy as np, pandas as pd, pyarrow as pa, scipy.io
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.figure import Figure
from sklearn import datasets
from mpreg_lab import running_clusters
from tests.support.waiting import until
def behind(step, value):
    until(lambda: any(has_finished(run, step) for run in list(running_clusters()[-1].runs)))
    return value
def has_finished(run, step):
    return run.status == "running" and step in run.record.steps and run.record.steps[step].status == "done"
def late(value):
    time.sleep(0.3)
    return value
def store(path, n):
    file = scipy.io.netcdf_file(path, "w")
    file.title = "x" * n
    file.close()
    return n
def empty(n):
    late(n)  # Within one tick of the file system's clock, a second write would leave no trace.
    pa.output_stream("native.bin").close()
    return n
def size(path): return len(pathlib.Path(path).read_bytes())
def via(path, n):
    late(store(path, n))
    return size(path)
def overtaken(path, n):
    time.sleep(1.5)
    return via(path, n)
def rows(path, n):
    datasets.dump_svmlight_file(np.eye(n), np.ones(n), f=path)
    return datasets.load_svmlight_file(late(path))[0].shape[0]
def matrix_rows(n):
    scipy.io.mmwrite("m.mtx", np.eye(n))
    time.sleep(0.1)
    return len(scipy.io.mmread("m.mtx"))
def picture(path, n):
    figure = Figure((n, 1))
    figure.text(0, 0, "label")
    FigureCanvasAgg(figure).print_png(path)
    return n
def first_only(n):
    if n == 1:
        store("first.nc", late(n))
    return late(late(n))
os.mkdir("cache")
for path in ("a.nc", "cache/a.nc", "native.bin", "a.html", "a.tgz", "a.png", "1.nc", "2.nc", "3.nc"):
    pathlib.Path(path).write_text("old")
"""
STAGES = "out = {{}}\nfor n in (1, 2, 3):\n    found = {}\n    out[n] = found"
FAN_OUT = "out = []\nfor n in (1, 2, 3):\n    out.append({})"


@pytest.fixture
def notebook(request, shell, tmp_path, monkeypatch):
    folder = tmp_path / ".hidden"
    folder.mkdir()
    monkeypatch.chdir(folder)
    run(shell, f"%mpreg start 2 {getattr(request, 'param', '')}\n%mpreg config view none\n{NOTEBOOK}")
    yield shell
    shell.reset(new_session=False)


on_both = pytest.mark.parametrize("notebook", ["", "--processes"], indirect=True)


def doubted(shell, text):
    """Return why a cell has repeated lines, or has failed."""
    try:
        return " ".join(line for line in said(shell, text, "--assign -o run") if "once more" in line)
    except RunError as error:
        return str(error)


def test_the_catalog_does_not_list_the_writers_of_these_tests():
    facts = (catalog.writes_file, catalog.may_write, catalog.exports_file, catalog.exports_to_given_file)

    assert not any(fact(name) for fact in facts for name in UNLISTED)


def test_a_line_that_overtakes_an_unlisted_writer_is_doubted(notebook):
    for lines, file in {
        "a = store('a.nc', n)\nb = size('a.nc')": "a.nc",
        "if n:\n    a = store('a.nc', n)\nb = size('a.nc')": "a.nc",
        "a = picture('a.png', n)\nb = size('a.png')": "a.png",
        "a = picture('cache/a.nc', n)\nb = size('cache/a.nc')": "a.nc",
        "a = empty(n)\nb = size('native.bin')": "native.bin",
        "a = store('cache/new.nc', n)\nb = os.listdir('cache')": "new.nc",
        "a = store('new.nc', n)\nb = os.path.exists('new.nc')": "new.nc",
        STAGES.replace("n in", "k in").format("late(store(f'{k}.nc', n))") + "\nb = size('2.nc')": "2.nc",
    }.items():
        assert repr(file) in doubted(notebook, f"n = behind('b', 1)\n{lines}"), lines


@pytest.mark.weekly
@on_both
def test_items_that_share_the_file_of_an_unlisted_writer_are_doubted(notebook):
    for loop in (STAGES, FAN_OUT):
        for call, file in {"via('a.nc', n)": "a.nc", "empty(n)": "native.bin"}.items():
            assert repr(file) in doubted(notebook, loop.format(call)), (loop, call)


def test_a_stage_that_overtakes_the_writer_of_its_own_item_is_doubted(notebook):
    loop = "out = {}\nfor n in (1, 2):\n    a = via(f'{n}.nc', n)\n    b = late(size(f'{n}.nc'))\n    out[n] = a, b"

    assert ".nc'" in doubted(notebook, loop.replace("via(", "overtaken("))
    assert run(notebook, "all(a == b for a, b in out.values())")
    assert not doubted(notebook, loop.replace("size(f'{n}.nc')", "size(f'{n}.nc') + a"))


@pytest.mark.weekly
@on_both
def test_items_with_their_own_files_stay_parallel_and_silent(notebook):
    for loop, step in ((STAGES, "each found[2]"), (FAN_OUT, "out[2]")):
        for call in ("via(f'{n}.nc', n)", "rows(f'{n}.svm', n)", "first_only(n)"):
            run(notebook, "for path in pathlib.Path().glob('*.*'): path.unlink()")  # Overwriting items wait.
            assert not doubted(notebook, loop.format(call)), (loop, call)
            assert step in notebook.user_ns["run"].record.steps, (loop, call)


def test_lines_that_share_only_fonts_or_the_name_of_a_file_are_silent(notebook):
    assert not doubted(notebook, "a = picture('a.png', 1)\nb = picture('b.png', 2)")
    assert not doubted(notebook, "a = store('a.nc', 1)\nb = late(pd.Series([1], name='a.nc'))")


def test_known_writers_keep_the_order(notebook):
    for writer, file in {
        "pd.DataFrame([n]).to_html(buf='a.html')": "a.html",
        "with tarfile.open('a.tgz', 'w:gz') as tar:\n    tar.add('cache', str(n))": "a.tgz",
    }.items():
        assert not doubted(notebook, f"n = late(1)\n{writer}\nfound = size({file!r})")
        assert notebook.user_ns["found"] > len("old"), writer
    for call in ("rows('a.svm', n)", "matrix_rows(n)"):
        assert not doubted(notebook, STAGES.format(call))
        assert notebook.user_ns["out"] == {1: 1, 2: 2, 3: 3}, call
    assert not doubted(notebook, FAN_OUT.format("matrix_rows(n)"))
    assert notebook.user_ns["out"] == [1, 2, 3]


def test_the_cache_notices_the_file_that_a_library_reads_in_a_loop(notebook):
    for value in (1, 22):
        run(notebook, f"for n in (1, 2, 3): pd.DataFrame([{value}]).to_csv(f'{{n}}.csv', index=False)")
        said(notebook, STAGES.format("int(pd.read_csv(f'{n}.csv').iloc[0, 0])"), "--assign --cache")

        assert notebook.user_ns["out"] == dict.fromkeys((1, 2, 3), value)


def test_a_loop_that_a_release_has_cached_without_its_files_runs_once_more(notebook):
    def status_of(call):
        said(notebook, STAGES.format(call), "--assign --cache -o run")
        return notebook.user_ns["run"].record.steps["each found[0]"].status

    reads, computes = "pd.read_csv(f'{n}.nc')", "late(pd.Series([n]))"
    with caching_as("1.2.0", noted=()):
        assert [status_of(reads), status_of(computes)] == ["done", "done"]

    assert [status_of(reads), status_of(reads), status_of(computes)] == ["done", "cached", "cached"]


def test_the_cache_of_a_library_gives_no_warning(notebook):
    run(notebook, "import joblib, statistics\ncached_mean = joblib.Memory('kept', verbose=0).cache(statistics.mean)")
    run(notebook, "cached_mean([0])")  # First calls that overlap can clear each other's folder.

    assert not doubted(notebook, FAN_OUT.format("late(cached_mean([1, 2]) + n)"))
    assert "out[2]" in notebook.user_ns["run"].record.steps


@pytest.mark.parametrize("notebook", ["--processes"], indirect=True)
def test_a_parallel_cell_names_the_file_that_its_iterations_share(notebook, capsys):
    for call, file in {"via('a.nc', n)": "a.nc", "empty(n)": "native.bin", "matrix_rows(n)": "m.mtx"}.items():
        notebook.run_cell(f"%%mpreg_parallel --always\n{STAGES.format(call)}", store_history=True)

        assert file in "".join(capsys.readouterr()), call


def test_a_result_of_a_release_stays_a_hit_only_if_it_has_noted_all_its_files(notebook):
    def status_of(call):
        said(notebook, f"n = 0\nwhile n < 1:\n    n += len([{call}])", "--always --cache -o run")
        return notebook.user_ns["run"].record.steps["n"].status

    run(notebook, "TABLE = pd.DataFrame([1])\nPATH = 'a.nc'\ndef load(): return pd.read_csv(PATH)")
    expected = {
        "pd.read_csv('a.nc', sep=';')": "cached",
        "load()": "cached",
        "TABLE.to_csv(), TABLE.to_numpy(float)": "cached",
        "load(), pd.read_csv(f'{n + 1}.nc')": "done",
        "pd.read_csv('a.nc'.replace('a', '1'))": "done",
        "TABLE.to_csv('out.csv')": "done",
    }
    with caching_as("1.2.0", noted=("a.nc",)):
        assert set(map(status_of, expected)) == {"done"}

    assert {call: status_of(call) for call in expected} == expected

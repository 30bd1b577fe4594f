"""A node process follows the settings of the program that has launched it, and can have its own variables."""

# ruff: noqa: T201
import builtins
import contextlib
import logging
import os
import ssl
import subprocess
import sys
import types
import warnings

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.engine.output import LIMIT
from mpreg_lab.errors import ClusterSpecError
from mpreg_lab.values.comparing.fingerprint import fingerprint

GPU = "CUDA_VISIBLE_DEVICES"


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True) as cluster:
        yield cluster


def printed(cluster, function):
    future = cluster.submit(function)
    future.result()
    return "".join(step.printed for step in future.run.record.steps.values())


def test_levels_and_handlers_of_logging_are_followed(cluster, tmp_path):
    def train():
        logging.getLogger("a_training").info("loss")

    logger = logging.getLogger("a_training")
    handlers = [logging.StreamHandler(), logging.FileHandler(tmp_path / "log")]
    handlers[0].setFormatter(logging.Formatter("{levelname}: {message}", style="{"))
    assert printed(cluster, train) == ""
    try:
        logger.handlers, logger.propagate = handlers, False
        logger.setLevel(logging.INFO)
        assert printed(cluster, train) == "INFO: loss\n"
        assert (tmp_path / "log").read_text() == "loss\n"
    finally:
        handlers[1].close()
        logger.handlers, logger.propagate = [], True
        logger.setLevel(logging.NOTSET)
    assert printed(cluster, train) == ""


def test_warning_filters_are_followed_in_steps_but_not_in_imports(cluster, tmp_path, monkeypatch):
    (tmp_path / "noisy_import.py").write_text("import warnings; warnings.warn('imported')")
    monkeypatch.syspath_prepend(tmp_path)

    def warn():
        warnings.warn("careful", FutureWarning, stacklevel=1)

    with warnings.catch_warnings(action="always"):
        assert ["careful" in printed(cluster, warn) for _ in range(2)] == [True, True]
        warnings.filterwarnings("ignore", "CARE", Warning)
        assert printed(cluster, warn) == ""
        warnings.simplefilter("error")
        with pytest.raises(FutureWarning, match="careful"):
            cluster.submit(warn).result()
        assert "imported" in printed(cluster, lambda: bool(__import__("noisy" + "_import".lower())))


def test_the_settings_of_matplotlib_are_followed(cluster):
    import matplotlib

    def look():
        import matplotlib

        return matplotlib.rcParams["figure.figsize"], matplotlib.rcParams["axes.prop_cycle"].by_key()

    with matplotlib.rc_context({"figure.figsize": (2, 3), "axes.prop_cycle": "cycler(color=['red'])"}):
        assert cluster.submit(look).result() == ([2, 3], {"color": ["red"]})
    assert cluster.submit(look).result() == look()


def test_display_prints_if_the_program_has_it(cluster, monkeypatch):
    monkeypatch.setattr(builtins, "display", print, raising=False)

    assert printed(cluster, lambda: display([1], "a", raw=False)) == "[1]\n'a'\n"  # noqa: F821


@pytest.mark.parametrize("processes", [False, True], ids=["threads", "processes"])
def test_each_stream_keeps_what_a_step_has_written_to_it(processes, capsys):
    def talk(bar):
        print("a", end="" if not bar else "\n")
        print("\r1%\r9%" if bar else "b\nc", end="\n" if bar else "", file=sys.stderr)
        print("d")

    with LocalCluster(1, processes=processes) as cluster:
        cluster.register(talk)
        for call in (
            lambda bar: cluster.submit(talk, bar).result(),
            lambda bar: list(cluster.map(talk, [bar])),
            lambda bar: cluster.call("talk", bar),
        ):
            call(False)
            assert capsys.readouterr() == ("ad\n", "b\nc")
            call(True)
            assert capsys.readouterr() == ("a\nd\n", "9%\n")
        assert printed(cluster, lambda: talk(False)) == "ab\ncd\n"
        assert cluster.run(Workflow([Step("a", "talk", (False,))])).record.steps["a"].printed == "ab\ncd\n"


def test_a_note_appears_once_for_all_items(capsys):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

    def ask(number):
        return number if context.check_hostname else None

    with LocalCluster(2, cache=True, store="") as cluster:
        list(cluster.map(ask, range(5)))
        (note,) = capsys.readouterr().out.splitlines()
        for future in [cluster.submit(ask, number) for number in range(5)]:
            future.result()

    assert "not cached" in note
    assert "per_node" in note
    assert capsys.readouterr().out.splitlines() == [note]


@pytest.mark.weekly
def test_a_node_keeps_its_own_variables_from_its_start_on(monkeypatch):
    def seen(cluster):
        look = lambda: (os.environ.get(GPU), sys.flags.optimize)  # noqa: E731
        return [cluster.options(node=node).submit(look).result() for node in cluster.nodes]

    monkeypatch.delenv(GPU, raising=False)
    with LocalCluster({"a": [], "b": []}, processes=True, env={"a": {GPU: 0, "PYTHONOPTIMIZE": "1"}}) as cluster:
        cluster.add("c", env={GPU: "1"})
        assert seen(cluster) == [("0", 1), (None, 0), ("1", 0)]
        monkeypatch.setenv(GPU, "0,1")
        assert seen(cluster) == [("0", 1), ("0,1", 0), ("1", 0)]
        cluster.restart("a")
        assert seen(cluster) == [("0", 1), ("0,1", 0), ("1", 0)]


@pytest.mark.parametrize(
    ("env", "processes", "said"),
    [
        ({"node-1": {GPU: "0"}}, False, "processes=True"),
        ({GPU: "0"}, True, "names of nodes"),
        ({"node-1": "0"}, True, "must be a dict"),
        ({"node-1": {"A=B": "0"}}, True, "A=B"),
        ({"node-1": {GPU: None}}, True, "must be a string"),
    ],
)
def test_wrong_variables_are_refused(env, processes, said):
    with pytest.raises(ClusterSpecError, match=said):
        LocalCluster(1, processes=processes, env=env)


def test_filters_outrank_those_that_an_import_adds_on_the_node(cluster, tmp_path, monkeypatch):
    (tmp_path / "opinionated.py").write_text(
        "import warnings\n"
        "warnings.simplefilter('always', FutureWarning)\n"
        "warnings.filterwarnings('error', 'its own')\n"
        "with warnings.catch_warnings(action='ignore'): warnings.warn('hidden')"
    )
    monkeypatch.syspath_prepend(tmp_path)

    def raises(message, category):
        warnings.filterwarnings("error", "hidden")
        __import__("OPINIONATED".lower())
        try:
            warnings.warn(message, category, stacklevel=1)
        except category:
            return True
        return False

    with warnings.catch_warnings():
        warnings.resetwarnings()
        warnings.simplefilter("error", FutureWarning)
        assert cluster.submit(raises, "late", FutureWarning).result()
        assert cluster.submit(raises, "its own", UserWarning).result()


def test_nan_is_found_in_variables_items_and_results(cluster):
    names = {np.nan: "missing", "a": "known"}
    items = ["a", np.nan, float("nan")] * 20
    expected = list(map(names.get, items))

    assert list(cluster.map(names.get, items, chunksize=10)) == expected
    assert list(cluster.map(lambda row: names.get(row["x"]), [{"x": item} for item in items])) == expected
    assert [cluster.submit(names.get, item).result() for item in items[:3]] == expected[:3]
    assert cluster.apply(pd.Series(items[:2]), lambda item: names[item]).tolist() == expected[:2]
    assert list(map(names.get, cluster.map(lambda item: item, items, chunksize=10))) == expected


def test_the_output_of_subprocesses_appears_with_their_items(cluster, capsys):
    def convert(item):
        subprocess.run("echo kept", shell=True, check=True, capture_output=True)
        subprocess.run(f"echo item{item}", shell=True, check=True)
        return os.system("echo bad codec>&2&& exit 3") if item == 2 else 0

    assert list(cluster.map(convert, range(4), chunksize=2)) == [0, 0, os.system("exit 3"), 0]

    assert capsys.readouterr() == ("item0\nitem1\nitem2\nitem3\n", "bad codec\n")


def test_a_compiled_function_that_pickle_refuses_travels_by_name_and_is_cached(cluster):
    from scipy.linalg.blas import dasum, dnrm2

    cached = cluster.options(cache=True)

    assert list(cached.map(dnrm2, [[3.0, 4.0]])) == [5]
    assert list(cached.map(dasum, [[3.0, 4.0]])) == [7]
    assert list(cached.map(dnrm2, [[3.0, 4.0]])) == [5]
    assert [step.status for step in cluster.runs[-1].record.steps.values()] == ["cached"]
    assert cluster.submit(lambda: dasum).result() is dasum


def test_a_function_without_a_module_travels_although_the_program_has_imported_it(cluster, monkeypatch):
    import scipy.special

    names = {}
    exec("def twice(number): return 2 * number", names)
    # As multiprocessing lists the program once more, before the libraries that this imports.
    program = types.ModuleType("__main__")
    program.expit, program.twice = scipy.special.expit, names["twice"]
    monkeypatch.setitem(sys.modules, "__mp_main__", program)
    for name in [name for name in sys.modules if name.startswith("scipy")]:
        sys.modules[name] = sys.modules.pop(name)

    assert list(cluster.map(program.expit, [0])) == [0.5]
    assert list(cluster.map(lambda function: function(0), [program.expit, program.twice])) == [0.5, 0]
    assert cluster.submit(lambda function: function, program.expit).result() is scipy.special.expit


def test_os_system_prints_with_its_item_also_as_a_value(cluster, capsys):
    system = os.system

    assert list(cluster.map(system, ["echo one"])) == [0]
    assert cluster.submit(lambda: system("echo two")).result() == 0

    assert capsys.readouterr().out == "one\ntwo\n"


def test_os_system_is_the_same_in_results_and_cache_keys(cluster):
    assert cluster.submit(lambda: os.system).result() is os.system
    assert cluster.submit(lambda: fingerprint(os.system).digest).result() == fingerprint(os.system).digest


def test_a_subprocess_writes_to_a_file_that_has_replaced_standard_output(cluster, tmp_path):
    def convert(path):
        with path.open("w") as file:
            with contextlib.redirect_stdout(file):
                subprocess.run("echo redirected", shell=True, check=True, stdout=sys.stdout)
            before, sys.stdout = sys.stdout, file
            subprocess.run("echo assigned", shell=True, check=True, stdout=file)
            sys.stdout = before
        return path.read_text().split()

    assert cluster.submit(convert, tmp_path / "log").result() == ["redirected", "assigned"]


@pytest.mark.parametrize("length", [LIMIT, LIMIT + 1])
def test_long_output_of_a_subprocess_says_where_its_end_is(cluster, capsys, length):
    cluster.submit(subprocess.call, [sys.executable, "-Sc", f"print(end='x' * {length})"]).result()

    assert ("cluster.log(node)" in capsys.readouterr().out[LIMIT:]) == (length > LIMIT)

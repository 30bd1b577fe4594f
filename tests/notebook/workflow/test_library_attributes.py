"""What the program assigns to a library holds for the work of each entrance, wherever the assignment stands."""

import builtins
import calendar
import ftplib
import logging
import os
import ssl
import subprocess
import sys
import tabnanny
import threading
import warnings
from textwrap import dedent

import pytest

from mpreg_lab.engine.settings.library_values import MOST_BYTES
from tests.notebook.parallel.comparing import open_notebook

pytestmark = pytest.mark.slow

ENTRANCES = {
    "workflow": "%%mpreg_workflow --assign\nfound = [port(i) for i in range(2)]",
    "parallel": "%%mpreg_parallel --always\nfound = [port(i) for i in range(2)]",
    "parallel_map": "found = mpreg_lab.parallel_map(port, range(2))",
    "map": "found = list(cluster.map(lambda i: port(i), range(2)))",
    "submit": "found = [cluster.submit(port, i).result() for i in range(2)]",
    "call": "cluster.register(port)\nfound = [cluster.call('port', i) for i in range(2)]",
    "joblib": "with joblib.parallel_backend('mpreg'):\n  found = joblib.Parallel(2)(map(joblib.delayed(port), 'ab'))",
}
SETUP = "import joblib, mpreg_lab\ndef port(_):\n  import ftplib\n  return ftplib.FTP.port"
WORKFLOW = ENTRANCES["workflow"]


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return tmp_path_factory.mktemp("store")


@pytest.fixture(scope="module")
def shell(tmp_path_factory, store):
    start = f"import mpreg_lab\ncluster = mpreg_lab.LocalCluster(1, slots=2, processes=True, store=r'{store}')"
    with open_notebook(tmp_path_factory.mktemp("cells"), start) as notebook:
        yield notebook


@pytest.fixture
def notebook(shell, monkeypatch):
    monkeypatch.setattr(ftplib.FTP, "port", 21)
    monkeypatch.setattr(calendar, "EPOCH", 1970)
    monkeypatch.syspath_prepend(shell.folder)
    shell.begin(SETUP)
    return shell


def found_after(notebook, *cells):
    for cell in cells:
        seen = notebook.run(cell)
        assert seen.error is None, (cell, seen.error)
    return notebook.shell.user_ns["found"]


def test_each_entrance_follows_an_attribute_and_its_return_to_the_default(notebook):
    for number, (name, cell) in enumerate(ENTRANCES.items()):
        assert found_after(notebook, f"import ftplib\nftplib.FTP.port = {number}", cell) == [number] * 2, name
    assert found_after(notebook, "ftplib.FTP.port = 21", WORKFLOW) == [21, 21]


PLACES = {
    "time": ("", "%%time\nimport calendar\ncalendar.NAME = 5"),
    "line_magic": ("", "import calendar\n%time calendar.NAME = 5"),
    "capture": ("", "%%capture\nimport calendar\ncalendar.NAME = 5"),
    "workflow": ("", "%%mpreg_workflow\nimport calendar\ncalendar.NAME = 5\nn = len('a')"),
    "function": ("", "def prepare():\n  import calendar as c\n  alias = c\n  alias.NAME = 5\nprepare()"),
    "deleted": ("", "import calendar as short\nshort.NAME = 5\ndel short"),
    "computed": ("", "import calendar\nfor key in ['NAME']:\n  setattr(calendar, key, 5)"),
    "run": ("import calendar\ncalendar.NAME = 5", "%run NAME"),
    "run_here": ("import calendar\ncalendar.NAME = 5", "%run -i NAME.py"),
    "run_path": ("import calendar\ncalendar.NAME = 5", "path = 'NAME.py'\n%run $path"),
    "exec": ("import calendar, pathlib\ncalendar.NAME = 5", "exec(__import__('pathlib').Path('NAME.py').read_text())"),
    "module": ("import calendar\ncalendar.NAME = 5", "import NAME"),
    "helper": ("def prepare():\n  import calendar\n  calendar.NAME = 5", "import NAME\nNAME.prepare()"),
}


@pytest.mark.parametrize("place", sorted(PLACES, key="computed".__eq__))  # That one covers all names from then on.
def test_an_assignment_holds_wherever_it_stands(notebook, monkeypatch, place):
    name = f"set_by_{place}"
    file, cell = (text.replace("NAME", name) for text in PLACES[place])
    monkeypatch.setattr(calendar, name, 0, raising=False)
    (notebook.folder / f"{name}.py").write_text(file)
    call = f"found = cluster.submit(lambda: getattr(__import__('calendar'), '{name}', None)).result()"

    try:
        assert found_after(notebook, cell, call) == 5
    finally:
        sys.modules.pop(name, None)


def test_a_function_can_use_a_library_whose_module_has_a_class_of_its_own(notebook, monkeypatch):
    monkeypatch.setattr(calendar, "__class__", type("Guarded", (type(calendar),), {}))
    monkeypatch.setattr(calendar, "_lock", threading.Lock(), raising=False)
    setup = "import calendar\ncalendar.EPOCH = 2000\ndef port(_):\n  return calendar.EPOCH"

    assert found_after(notebook, setup, WORKFLOW) == [2000, 2000]


def test_a_replacement_with_the_name_of_the_original_is_sent_as_code(notebook, monkeypatch):
    monkeypatch.setattr(calendar, "isleap", calendar.isleap)
    setup = """
        import calendar, functools
        original = calendar.isleap
        @functools.wraps(original)
        def opposite(year):
            return not original(year)
        calendar.isleap = opposite
        def port(year):
            return calendar.isleap(year)
    """

    assert found_after(notebook, setup, WORKFLOW) == [False, True]
    assert found_after(notebook, "calendar.isleap = original", WORKFLOW) == [True, False]


@pytest.mark.weekly
def test_a_script_needs_no_notebook(tmp_path):
    script = """
        import string
        from mpreg_lab import parallel_map

        def trim(word):
            return word.strip(string.whitespace)

        def main():
            print(parallel_map(trim, ["_a"], n_jobs=2))
            string.whitespace += "_"
            print(parallel_map(trim, ["_a"], n_jobs=2))

        main()
    """
    (tmp_path / "script.py").write_text(dedent(script))

    done = subprocess.run([sys.executable, "script.py"], cwd=tmp_path, capture_output=True, text=True, check=True)

    assert done.stdout == "['_a']\n['a']\n"


def test_a_value_outdates_only_the_calls_that_may_use_it_and_reaches_no_file(notebook, store, monkeypatch):
    monkeypatch.setattr(ftplib.FTP, "host", "")
    secret = os.urandom(12).hex()
    setup = """
        import ftplib
        def uses(_):
            return len(ftplib.FTP.host), os.urandom(8)
        def unrelated(_):
            return os.urandom(8)
    """
    cell = "found = [mpreg_lab.parallel_map(each, [0], cache=True) for each in (uses, unrelated)]"
    first = found_after(notebook, setup, cell)
    mentions = "# ftplib.CRLF = ''\n'ftplib.FTP_PORT = 1'\nconnection: ftplib.FTP_TLS = None"
    mentioned = found_after(notebook, mentions, cell)
    notebook.shell.user_ns["SECRET"] = secret
    assigned = found_after(notebook, "ftplib.FTP.host = SECRET", cell)

    assert (mentioned, assigned[0][0][0], assigned[1]) == (first, len(secret), first[1])
    assert not any(secret.encode() in path.read_bytes() for path in store.rglob("*") if path.is_file())


def test_a_function_that_makes_the_setting_itself_does_not_depend_on_it(notebook, monkeypatch):
    monkeypatch.setattr(ftplib.FTP, "maxline", 100)
    setup = "import ftplib\ndef sets(_):\n  ftplib.FTP.maxline = 10\n  return os.urandom(8)"
    cell = "found = mpreg_lab.parallel_map(sets, [0], cache=True)"

    assert found_after(notebook, setup, cell) == found_after(notebook, "sets(0)", cell)


def test_what_a_set_up_assigns_on_the_node_stays(notebook):
    setup = """
        import ftplib
        @mpreg_lab.per_node
        def prepare():
            ftplib.FTP.encoding = "ascii"
        def encoding(_):
            prepare()
            return ftplib.FTP.encoding
    """
    cell = "found = mpreg_lab.parallel_map(encoding, range(3))"

    assert found_after(notebook, setup, cell) + found_after(notebook, cell) == ["ascii"] * 6


SET_UPS = {
    "per_node": "@mpreg_lab.per_node\ndef prepare():\n  ftplib.FTP.NAME = 50",
    "late_import": "def prepare():\n  import NAME",
    "flag": "done = False\ndef prepare():\n  global done\n  if not done:\n    ftplib.FTP.NAME = done = 50",
}


@pytest.mark.parametrize("way", SET_UPS)
def test_what_a_node_has_set_stays_until_the_program_has_another_value(notebook, monkeypatch, way):
    name = f"set_by_{way}"
    monkeypatch.setattr(ftplib.FTP, name, 0, raising=False)
    (notebook.folder / f"{name}.py").write_text(f"import ftplib\nftplib.FTP.{name} = 50")
    setup = f"import ftplib\nftplib.FTP.NAME = 20\n{SET_UPS[way]}\ndef port(_): return ftplib.FTP.NAME"
    notebook.run(setup.replace("NAME", name) + "\ncluster.submit(lambda: prepare()).result()")

    for entrance, cell in ENTRANCES.items():
        if entrance != "parallel":  # Its first iteration can run in the notebook.
            assert found_after(notebook, cell) == [50, 50], entrance
    for value in (30, 20):
        assert found_after(notebook, f"ftplib.FTP.{name} = {value}", WORKFLOW) == [value] * 2


def test_the_options_of_a_set_up_stay_until_the_program_changes_them(notebook):
    setup = """
        import pandas as pd
        @mpreg_lab.per_node
        def prepare():
            pd.set_option("display.max_seq_items", 50)
        def read(_):
            prepare()
            return pd.get_option("display.max_seq_items")
    """
    cell = "found = mpreg_lab.parallel_map(read, range(3))"

    assert found_after(notebook, setup, cell) + found_after(notebook, cell) == [50] * 6
    assert found_after(notebook, f"with pd.option_context('display.max_seq_items', 7): {cell}") == [7] * 3


def test_an_import_that_the_program_has_overruled_does_not_stay(notebook):
    (notebook.folder / "sets_port.py").write_text("import ftplib\nftplib.FTP.port = 50")
    (notebook.folder / "imports_sets_port.py").write_text("import sets_port")
    setup = "import ftplib, sets_port\nftplib.FTP.port = 20"
    imports = "cluster.submit(lambda: bool(__import__('imports_sets_port'))).result()"
    try:
        assert found_after(notebook, setup, WORKFLOW, imports, WORKFLOW) == [20, 20]
    finally:
        del sys.modules["sets_port"]


def test_credentials_and_ssl_outdate_nothing_and_another_attribute_is_named(notebook, monkeypatch):
    for name in ("api_key", "ACCESS_TOKEN", "pad_token"):
        monkeypatch.setattr(ftplib, name, None, raising=False)
    monkeypatch.setattr(ssl, "_create_default_https_context", ssl.create_default_context)
    cell = "run = cluster.run(mpreg_lab.Workflow([mpreg_lab.Step('a', 'asks', cache=True)]))\nfound = run['a']"
    first = found_after(
        notebook, "import ftplib, ssl\n@cluster.register\ndef asks(): return ftplib.CRLF, os.urandom(8)", cell
    )

    for assignment in (
        "ftplib.api_key = 'one'",
        "ftplib.api_key = ftplib.ACCESS_TOKEN = 'two'",
        "ssl._create_default_https_context = ssl._create_unverified_context",
    ):
        assert found_after(notebook, assignment, cell) == first, assignment
    assert found_after(notebook, "ftplib.pad_token = '-'", cell) != first
    (step,) = notebook.shell.user_ns["run"].record.steps.values()
    assert [reason.text for reason in step.cache.reasons] == ["`ftplib.pad_token` changed"]


def test_a_key_does_not_depend_on_what_a_library_has_imported_so_far(notebook, monkeypatch):
    monkeypatch.setattr(tabnanny, "verbose", 0)
    setup = "import calendar, tabnanny\ntabnanny.verbose = 1\ndef stamp(_): return calendar.MONDAY, os.urandom(8)"
    cell = "found = mpreg_lab.parallel_map(stamp, [0], cache=True)"
    first = found_after(notebook, setup, cell)
    monkeypatch.setattr(calendar, "tabnanny", tabnanny, raising=False)
    monkeypatch.setitem(sys.modules, "calendar.backend", calendar)

    assert found_after(notebook, cell) == first


def test_a_later_run_has_the_value_of_the_program_again(notebook):
    changes = "cluster.submit(lambda: setattr(__import__('ftplib').FTP, 'port', 1)).result()"

    assert found_after(notebook, "import ftplib\nftplib.FTP.port = 2", changes, WORKFLOW) == [2, 2]


def test_a_value_that_cannot_be_sent_is_named_if_the_work_may_use_it(notebook):
    for value, is_sent in (
        ("__import__('threading').Lock()", False),
        (f"bytes({MOST_BYTES + 1})", False),
        (f"bytes({MOST_BYTES - 100})", True),
    ):
        notebook.run(f"import ftplib\nftplib.FTP.port = {value}")

        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            notebook.run("cluster.submit(abs, 1).result()")
            count = len(caught)
            found = found_after(notebook, "found = cluster.submit(port, 0).result()")

        assert (count, found != 21) == (0, is_sent), value
        assert any("ftplib.FTP.port" in str(each.message) for each in caught) is not is_sent, value


def test_a_replaced_print_is_named_only_if_the_work_prints(notebook, monkeypatch):
    monkeypatch.setattr(builtins, "print", print)
    notebook.run("import builtins, functools\nbuiltins.print = functools.partial(print, flush=True)")

    assert found_after(notebook, "found = cluster.submit(lambda: port(0)).result()") == 21
    with pytest.warns(RuntimeWarning, match="builtins.print"):
        notebook.run("cluster.submit(lambda: print(1)).result()")


def test_a_handler_that_a_workflow_cell_adds_gets_the_records_of_its_steps(notebook, monkeypatch):
    monkeypatch.setattr(logging.getLogger("job"), "handlers", [])
    setup = """
        import logging
        found, logger = [], logging.getLogger("job")
        class Collector(logging.Handler):
            def emit(self, record): found.append(record.getMessage())
        def work(item): logging.getLogger("job").warning("%s", item)
    """
    notebook.run(setup)

    for start in ("logger.addHandler(Collector())", "logging.getLogger('job').addHandler(Collector())"):
        cell = f"%%mpreg_workflow --assign\n{start}\ndone = [work(i) for i in range(2)]"

        assert sorted(found_after(notebook, "found.clear()\nlogger.handlers.clear()", cell)) == ["0", "1"], start
        assert len(logging.getLogger("job").handlers) == 1


UNREADABLE = """
    import ftplib
    class Unreadable(set):
        def __iter__(self): raise TypeError("not iterable")
        def __reduce__(self): return Unreadable, (), vars(self)
"""


def test_a_value_that_cannot_be_compared_is_followed_and_keeps_no_old_result(notebook):
    setup = dedent(UNREADABLE) + "def size(_): return vars(ftplib.FTP.port)['size']"
    cell = "found = mpreg_lab.parallel_map(size, [0], cache=True)[0]"

    first = found_after(notebook, setup, "ftplib.FTP.port = Unreadable()\nvars(ftplib.FTP.port).update(size=1)", cell)
    replaced = found_after(notebook, "ftplib.FTP.port = Unreadable()\nvars(ftplib.FTP.port).update(size=2)", cell)
    modified = found_after(notebook, "vars(ftplib.FTP.port).update(size=3)", cell)

    assert (first, replaced, modified) == (1, 2, 3)


def test_another_connection_keeps_no_old_result_on_threads(notebook):
    setup = """
        import ftplib, sqlite3
        def connect(number):
            connection = sqlite3.connect(":memory:", check_same_thread=False)
            connection.execute(f"pragma user_version = {number}")
            return connection
        def version(_):
            return ftplib.FTP.port.execute("pragma user_version").fetchone()[0], os.urandom(8)
    """
    cell = """
        found = []
        with mpreg_lab.LocalCluster(1, cache="cache") as threads:
            for number in (1, 2):
                ftplib.FTP.port = connect(number)
                found += [threads.submit(version, 0).result() for _ in range(2)]
                ftplib.FTP.port.close()
    """

    first, again, other, _ = found_after(notebook, setup, cell)

    assert (first[0], again, other[0]) == (1, first, 2)


UNLOADABLE = "class Unloadable:\n  def __reduce__(self): return int, ('no number',)\n"


def test_a_value_that_cannot_be_loaded_is_named_if_a_module_of_the_user_imports_its_library(notebook, monkeypatch):
    monkeypatch.setattr(tabnanny, "verbose", 0)
    (notebook.folder / "imports_tabnanny.py").write_text("import tabnanny")
    notebook.run(f"{UNLOADABLE}import tabnanny\ntabnanny.verbose = Unloadable()")

    seen = notebook.run("cluster.submit(lambda: __import__('imports_tabnanny').tabnanny.verbose).result()")

    assert "tabnanny.verbose (ValueError" in seen.said


@pytest.mark.weekly
@pytest.mark.dask
def test_dask_gets_a_value_from_the_module_that_imports_its_library(notebook, monkeypatch):
    pytest.importorskip("distributed")
    monkeypatch.setattr(tabnanny, "check", tabnanny.check)
    monkeypatch.setattr(tabnanny, "main", tabnanny.main)
    module = """
        import tabnanny
        def first(): return 1
        def second(): return 2
        tabnanny.check = tabnanny.main = first
    """
    (notebook.folder / "sets_tabnanny.py").write_text(dedent(module))
    cell = """
        import sets_tabnanny, tabnanny
        tabnanny.main = sets_tabnanny.second
        def both():
            import sets_tabnanny, tabnanny
            return tabnanny.check(), tabnanny.main()
        with mpreg_lab.DaskCluster(1, processes=True) as dask:
            found = dask.submit(both).result()
    """
    try:
        seen = notebook.run(cell)
    finally:
        del sys.modules["sets_tabnanny"]

    assert (notebook.shell.user_ns["found"], seen.said) == ((1, 2), "")


def test_a_value_is_named_if_it_is_unknown_whether_work_on_another_machine_uses_it(notebook):
    cell = """
        ftplib.FTP.port = 2
        with mpreg_lab.LocalCluster(1, transport="ws") as other, mpreg_lab.Client(other.url) as client:
            other.register(port)
            client.call("port", Unreadable())
    """
    notebook.run(UNREADABLE)

    with pytest.warns(RuntimeWarning, match="ftplib.FTP.port.*not iterable"):
        seen = notebook.run(cell)

    assert seen.error is None


def test_a_step_that_needs_another_value_than_a_running_one_says_so(notebook):
    cell = """
        import ftplib, pathlib, time
        def waits(folder):
            import ftplib
            (folder / "begun").touch()
            while not (folder / "done").exists():
                time.sleep(0.01)
        folder = pathlib.Path.cwd()
        ftplib.FTP.port = 1
        first = cluster.submit(waits, folder)
        while not (folder / "begun").exists():
            time.sleep(0.01)
        ftplib.FTP.port = 2
        try:
            second = cluster.submit(port, 0).result()
        finally:
            (folder / "done").touch()
        first.result()
    """

    assert "ftplib.FTP.port" in notebook.run(cell).said


@pytest.mark.weekly
@pytest.mark.dask
def test_dask_gets_a_value_only_when_work_uses_its_library(notebook):
    pytest.importorskip("distributed")
    received = "from mpreg_lab.engine.settings.library_follower import follower"
    setup = f"""
        import ftplib
        ftplib.FTP.port = 2
        def received():
            {received}
            return any(each.pickled or each.digest for each in follower.wanted if each.module == "ftplib")
    """
    cell = """
        with mpreg_lab.DaskCluster(1, processes=True) as dask:
            dask.register(received)
            found = [dask.call("received"), dask.submit(received).result(), *dask.map(port, [0]), dask.call("received")]
    """

    assert found_after(notebook, setup, cell) == [False, False, 2, True]

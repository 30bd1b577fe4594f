"""Node processes use the user's modules and classes as the notebook has them, or say that they cannot."""

import importlib
import importlib.util
import itertools
import os
import sys
import time
import warnings

import pytest

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.cluster.sending import module_files, shared_state
from mpreg_lab.errors import UnserialisableArgumentError
from mpreg_lab.values.comparing import fingerprint

_numbers = itertools.count()

TARIFF = """
import functools, threading
RATE, LIMITS, lock, _model = 1, {"most": 1}, threading.Lock(), None
def price():
    with lock: return RATE
@functools.cache
def fee(): return 1
def model():
    global _model
    _model = _model or [0]
    _model[0] += 1
    return _model[0]
class Shop:
    discount = 1
    def total(self): return self.discount * price()
"""


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


@pytest.fixture
def write(tmp_path, monkeypatch):
    """Writes a module with a new name, and returns it."""
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.syspath_prepend(tmp_path)
    names = []

    def write(text=TARIFF):
        names.append(f"tariff_{next(_numbers)}")
        (tmp_path / f"{names[-1]}.py").write_text(text)
        importlib.invalidate_caches()
        return importlib.import_module(names[-1])

    yield write
    for name in names:
        del sys.modules[name]


def notebook(text, **names):
    names["__name__"] = "__main__"
    exec(text, names)
    return names


def test_what_the_notebook_has_set_in_a_module_reaches_each_kind_of_call(cluster, write):
    for early in (True, False):
        tariff = write()
        names = notebook(
            f"def imports():\n  from {tariff.__name__} import RATE\n  return RATE\n"
            "def by_name(name='LIMITS'): return getattr(tariff, name)['most']",
            tariff=tariff,
        )
        calls = [
            (tariff.price,),
            (tariff.Shop().total,),
            (lambda shop: shop.total(), tariff.Shop()),
            (lambda tariff=tariff: tariff.fee(),),
            (names["imports"],),
            (names["by_name"],),
        ]
        if not early:
            assert [cluster.submit(*call).result() for call in calls] == [1] * 6
        tariff.RATE, tariff.Shop.discount, tariff.LIMITS["most"], tariff.fee = 2, 3, 4, lambda: 5

        assert [cluster.submit(*call).result() for call in calls] == [2, 6, 6, 5, 2, 4]


def test_a_bound_method_keeps_its_function(cluster, write):
    shops = write(
        "class Shop:\n    short = lambda self: 1\n    def total(self): return 1\nclass Mall(Shop):\n    total = None"
    )
    mall = shops.Mall()

    assert [cluster.submit(method).result() for method in (mall.short, super(shops.Mall, mall).total)] == [1, 1]


def test_a_module_that_was_edited_but_not_reloaded_runs_as_the_notebook_has_it(cluster, write, tmp_path):
    tariff = write()
    edited = TARIFF.replace("return RATE", "return -1").replace("return 1", "return -1").replace("* price()", "- 9")
    (tmp_path / f"{tariff.__name__}.py").write_text(f"{edited}    def __bool__(self): return False\n")

    assert [cluster.submit(call).result() for call in (tariff.price, tariff.fee, tariff.Shop().total)] == [1, 1, 1]
    assert cluster.submit(bool, tariff.Shop()).result() is True


def test_an_edit_that_cannot_be_undone_on_the_nodes_is_a_warning(cluster, write, tmp_path):
    text = "import enum\nclass Size(enum.Enum):\n    S = 1\ndef small(): return Size.S.value"
    sizes = write(text)
    (tmp_path / f"{sizes.__name__}.py").write_text(text.replace("1", "22"))

    with pytest.warns(RuntimeWarning, match=rf"Size\.\w+ differs .* importlib.reload\({sizes.__name__}\)"):
        cluster.submit(sizes.small).result()


def test_a_value_that_is_set_back_reaches_a_function_that_has_not_changed(cluster, write):
    tariff = write()
    names = notebook(
        "class Model:\n  rate = 1\n  def get(self): return self.rate\n"
        "def one(): return tariff.RATE, Model().get()\ndef other(): return one()",
        tariff=tariff,
    )
    seen = []
    for function, rate in (("one", 1), ("other", 2), ("one", 1)):
        tariff.RATE = names["Model"].rate = rate
        seen.append(cluster.submit(names[function]).result())

    assert seen == [(1, 1), (2, 2), (1, 1)]


def test_calls_in_a_loop_use_the_values_that_modules_and_classes_had_when_they_were_submitted(cluster, write):
    tariff = write()
    names = notebook(
        "class Trial:\n  rate = 1\n  def get(self): return self.rate\n"
        "def trial():\n  sleep(0.02)\n  return tariff.price(), Trial().get()",
        tariff=tariff,
        sleep=time.sleep,
    )
    calls = []
    for rate in range(4):
        tariff.RATE = names["Trial"].rate = rate
        calls.append(cluster.submit(names["trial"]))

    assert [call.result() for call in calls] == [(rate, rate) for rate in range(4)]


def test_calls_in_a_loop_keep_the_variables_of_all_functions_that_they_reach(cluster):
    names = notebook(
        "import functools, time\nP = {}\nclass Model:\n    def get(self): return K\n"
        "@functools.lru_cache\ndef cached(): return K\nTABLE = {'get': lambda: K}\n"
        "def call(get, *_):\n    time.sleep(0.01)\n    return get()\n"
        "def helpers(p=P):\n    time.sleep(0.01)\n    return max(cached(), TABLE['get'](), p['k'])\n"
        "ways = [lambda: (call, lambda: K), lambda: (call, Model().get), lambda: (helpers,),\n"
        "        lambda: (call, lambda: K, cluster.submit(time.sleep, 0.01))]",
        cluster=cluster,
    )
    for way in names["ways"]:
        calls = []
        for k in range(5):
            names["K"] = names["P"]["k"] = k
            calls.append(cluster.submit(*way()))

        assert [call.result() for call in calls] == [0, 1, 2, 3, 4]


def test_a_change_that_cannot_wait_for_earlier_calls_is_a_warning(cluster, write, tmp_path, monkeypatch):
    monkeypatch.setattr(shared_state, "WAIT_S", 0)
    tariff, gate = write(), tmp_path / "open"

    def gated():
        while not gate.exists():
            time.sleep(0.01)
        return tariff.price()

    first = cluster.submit(gated)
    tariff.RATE = 2
    with pytest.warns(RuntimeWarning, match=r"\.RATE has changed, but steps that were submitted before") as caught:
        second = cluster.submit(gated)
    gate.touch()

    assert [each.filename for each in caught] == [__file__]
    assert (first.exception(), second.result()) == (None, 2)


def test_a_step_does_not_change_the_settings_of_later_ones_but_a_module_keeps_its_own_state(cluster, write):
    tariff = write()

    def tamper():
        tariff.RATE = tariff.LIMITS["most"] = 9
        return tariff.price()

    changed = cluster.submit(tamper)

    assert changed.result() == 9
    assert "RATE' has changed while tamper() ran" in changed.run.record.steps["tamper"].printed
    assert cluster.submit(lambda: (tariff.price(), tariff.LIMITS)).result() == (1, {"most": 1})
    assert [cluster.submit(tariff.model).result() for _ in range(3)] == [1, 2, 3]


def test_a_function_with_a_cache_forgets_what_it_has_computed_from_an_earlier_value(cluster, write):
    rates = write("import functools\nRATE = 1\n@functools.cache\ndef rate(): return RATE")
    seen = []
    for rates.RATE in (1, 2):
        rates.rate.cache_clear()
        seen.append(cluster.submit(rates.rate).result())

    assert seen == [1, 2]


_READS_FILE = """
import functools, os
@functools.cache
def rate(path): return path.read_text()
class Shop:
    @staticmethod
    @functools.lru_cache(4)
    def fee(path): return path.read_text()
@functools.cache
def model(): return os.urandom(8)
def quote(path): return rate(path), Shop.fee(path), model()
"""


@pytest.mark.parametrize("place", ["module", "notebook"])
def test_cache_clear_reaches_the_nodes_and_leaves_other_functions_alone(cluster, write, tmp_path, place):
    variables = vars(write(_READS_FILE)) if place == "module" else notebook(_READS_FILE)
    path, quote, seen = tmp_path / "rate", variables["quote"], []
    for text in "123":
        path.write_text(text)
        seen += [cluster.submit(quote, path).result(), *cluster.map(lambda path: quote(path), [path])]
        variables["rate"].cache_clear()
        variables["Shop"].fee.cache_clear()

    assert [rate + fee for rate, fee, _ in seen] == ["11", "11", "22", "22", "33", "33"]
    assert len({model for *_, model in seen}) == 1


_READS_ENVIRONMENT = """
import functools, os
def read(name): return os.environ.get(name)
@functools.cache
def setting(name): return read(name)
@functools.cache
def model(): return os.urandom(8)
"""


@pytest.mark.parametrize("place", ["module", "notebook"])
@pytest.mark.parametrize("way", ["itself", "lambda"])
def test_a_function_with_a_cache_forgets_what_it_has_read_from_an_earlier_environment(
    cluster, write, monkeypatch, place, way
):
    variables = vars(write(_READS_ENVIRONMENT)) if place == "module" else {"__name__": "__main__"}
    if place == "notebook":
        exec(_READS_ENVIRONMENT, variables)
    setting, model = variables["setting"], variables["model"]
    seen, models = [], set()
    for value in ("1", "2", None):
        monkeypatch.setenv("MPREG_TEST", value) if value else monkeypatch.delenv("MPREG_TEST")
        setting.cache_clear()
        seen.append(cluster.submit(setting if way == "itself" else lambda name: setting(name), "MPREG_TEST").result())
        models.add(cluster.submit(model).result())

    assert seen == ["1", "2", None]
    assert len(models) == 1


def test_the_notebook_overrides_an_environment_variable_that_a_module_sets(cluster, write, monkeypatch):
    monkeypatch.setenv("MPREG_TEST", "")
    mode = write("import os\nos.environ['MPREG_TEST'] = 'module'\ndef get(): return os.environ['MPREG_TEST']")
    monkeypatch.setenv("MPREG_TEST", "notebook")

    assert cluster.submit(mode.get).result() == "notebook"


def test_a_connection_of_a_module_is_one_warning(cluster, write):
    shop = write(
        "import sqlite3\ndb = sqlite3.connect(':memory:', check_same_thread=False)\ndef get(): return bool(db)"
    )

    with pytest.warns(RuntimeWarning, match=r"\.db has a sqlite3.Connection, .* Each node creates its own"):
        first = cluster.submit(shop.get)

    assert (first.result(), cluster.submit(shop.get).result()) == (True, True)
    shop.db.close()


SHOP = """
import os, sqlite3, threading, types
def connect(path):
    name, db = os.path.basename(path), sqlite3.connect(path, check_same_thread=False)
    if name == "wal.db": db.execute("pragma journal_mode=wal")
    if name in ("open.db", "wal.db"): db.autocommit = False
    db.row_factory = lambda cursor, row: dict(zip([each[0] for each in cursor.description], row))
    db.executescript("create table if not exists t as select 1 as n; create temp table chosen(n)")
    db.commit()
    return db
store = types.SimpleNamespace(lock=threading.Lock(), db=connect({!r}))
def total():
    with store.db: return store.db.execute("select sum(n) as n from t").fetchone()["n"]
"""


@pytest.mark.filterwarnings("ignore:.*has a sqlite3.Connection")
@pytest.mark.parametrize("was_sent", [False, True])
@pytest.mark.parametrize(
    ("path", "change", "total"),
    [
        (":memory:", "store.db.execute('select * from t')", 1),
        (":memory:", "store.db.executescript('insert into t values (2)')", None),
        (":memory:", "store.db.executescript('drop table t; create table t as select 3 as n')", None),
        ("shop.db", "store.db.executescript('insert into t values (2)')", 3),
        ("shop.db", "store.db.execute('insert into t values (2)')", None),
        ("shop.db", "store.db.executescript('insert into chosen values (2)')", None),
        ("open.db", "store.db.execute('insert into t values (2)')", None),
        ("open.db", "store.db.execute('insert into t values (2)'); store.db.commit()", 3),
        ("wal.db", "store.db.execute('insert into t values (2)')", None),
        ("wal.db", "store.db.execute('insert into t values (2)'); store.db.commit()", 3),
        ("shop.db", "store.db.close(); store.db = connect(FOLDER / 'other.db')", None),
    ],
)
def test_a_connection_of_a_module_has_the_rows_of_the_notebook_or_raises(
    cluster, write, tmp_path, was_sent, path, change, total
):
    shop = write(SHOP.format(path if path == ":memory:" else str(tmp_path / path)))
    if was_sent:
        assert cluster.submit(shop.total).result() == 1
    exec(change, vars(shop) | {"FOLDER": tmp_path})

    for _ in range(2):
        if total is None:
            with pytest.raises(UnserialisableArgumentError, match=r"\.store has a sqlite3.Connection"):
                cluster.submit(shop.total).result()
        else:
            assert cluster.submit(shop.total).result() == total
    shop.store.db.close()


@pytest.mark.filterwarnings("ignore:.*has a sqlite3.Connection")
def test_uncommitted_rows_of_an_attached_database_raise(cluster, write, tmp_path):
    shop = write(
        "import sqlite3\n"
        f"db = sqlite3.connect({str(tmp_path / 'main.db')!r}, check_same_thread=False)\n"
        f"db.execute('attach ? as other', [{str(tmp_path / 'other.db')!r}])\n"
        "db.execute('create table if not exists other.t(n)')\ndb.autocommit = False\n"
        "def count(): return len(db.execute('select * from t').fetchall())"
    )
    shop.db.execute("insert into t values (1)")

    with pytest.raises(UnserialisableArgumentError, match=r"\.db has a sqlite3.Connection"):
        cluster.submit(shop.count).result()
    shop.db.commit()
    assert cluster.submit(shop.count).result() == 1
    shop.db.close()


def test_variables_that_share_an_object_still_do_after_it_was_sent(cluster, write):
    shop = write(
        "import time, types\nMISSING = object()\nconfig = {'k': 1, 'loaded': time.time()}\n"
        "user = types.SimpleNamespace(config=config)\n"
        "def tried(k, marker=None):\n    old, config['k'] = config['k'], k\n"
        "    seen, config['k'] = user.config['k'], old\n    return seen, marker is MISSING"
    )
    seen = [cluster.submit(shop.tried, 5).result()]
    shop.config["k"] = 2

    assert [*seen, cluster.submit(shop.tried, 6, shop.MISSING).result()] == [(5, False), (6, True)]


def test_what_the_notebook_deletes_or_resets_in_a_module_is_gone_on_the_nodes(cluster, write):
    shop = write("K, _memo = 1, {}\ndef memoised(): return _memo.setdefault('k', K)")
    name = shop.__name__
    read = notebook(f"import importlib\ndef read(): return getattr(importlib.import_module({name!r}), 'EXTRA', 0)")[
        "read"
    ]
    shop.EXTRA = 4
    seen = [cluster.submit(function).result() for function in (read, shop.memoised)]
    del shop.EXTRA
    shop.K = 2

    assert seen + [cluster.submit(function).result() for function in (read, shop.memoised)] == [4, 1, 0, 2]


def test_a_connection_that_a_module_opens_on_first_use_is_no_warning(cluster, write):
    shop = write(
        "import sqlite3\n_db = None\ndef one():\n    global _db\n"
        "    _db = _db or sqlite3.connect(':memory:')\n    return 1"
    )

    assert (cluster.submit(shop.one).result(), shop.one(), cluster.submit(shop.one).result()) == (1, 1, 1)
    shop._db.close()


def test_a_registered_class_stays_that_of_its_module_when_nodes_load_an_edited_file(write, tmp_path, monkeypatch):
    monkeypatch.setattr(module_files, "_FILES_S", 0)
    tariff = write()
    path = tmp_path / f"{tariff.__name__}.py"
    with LocalCluster(1, processes=True) as cluster:
        cluster.register(tariff.Shop, name="shop")
        cluster.call("shop")
        path.write_text(f"{TARIFF}# edited\n")
        os.utime(path, (time.time() + 5,) * 2)
        tariff.UNUSED = 2

        assert type(cluster.call("shop")) is tariff.Shop


def test_a_replaced_value_that_a_node_cannot_load_is_a_warning(cluster, write):
    shelf = write("value = None\ndef get(): return value is not None")
    text = (
        "import os\nclass Box:\n    def __init__(self): self.x = 1\n"
        "    def __setstate__(self, state):\n        assert not os.getenv('MPREG_TEST')\n        self.x = 1"
    )
    shelf.value = notebook(text)["Box"]()
    cluster.submit(shelf.get).result()
    shelf.value = notebook(text)["Box"]()

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MPREG_TEST", "refuse")
        with pytest.warns(RuntimeWarning, match=r"\.value differs between the notebook and the nodes") as caught:
            cluster.submit(shelf.get).result()

    assert [each.filename for each in caught] == [__file__]


@pytest.mark.weekly
def test_a_restarted_node_has_the_variables_of_modules(write):
    tariff = write()
    tariff.RATE = 7
    with LocalCluster(1, processes=True) as cluster:
        cluster.register(tariff.price)
        cluster.restart("node-1")

        assert cluster.call("price") == 7


def test_a_module_that_nodes_cannot_import_is_sent_as_code(cluster, tmp_path, monkeypatch):
    path = tmp_path / "checks.py"
    path.write_text("RATE = 1\nclass Box:\n    def get(self): return RATE\ndef rate(): return RATE\n")
    spec = importlib.util.spec_from_file_location("not_on_the_path", path)
    checks = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, spec.name, checks)
    spec.loader.exec_module(checks)

    seen = []
    for checks.RATE in (1, 2):
        seen += [cluster.submit(checks.rate).result(), cluster.submit(lambda box: box.get(), checks.Box()).result()]

    assert seen == [1, 1, 2, 2]


def test_a_cached_step_depends_on_what_it_can_reach_in_a_module_and_on_nothing_else(cluster, write):
    tariff = write()
    cluster.register(notebook("def most(): return tariff.LIMITS['most']", tariff=tariff)["most"])
    seen = []
    for change in ("", "tariff.RATE = 2", "tariff.LIMITS['most'] = 2"):
        exec(change)
        run = cluster.run(Workflow([Step("a", "most", cache=True)]))
        seen.append((run["a"], run.record.steps["a"].status))

    assert seen == [(1, "done"), (1, "cached"), (2, "done")]


def test_on_threads_a_variable_that_is_assigned_while_calls_wait_is_a_warning(tmp_path):
    names = notebook(
        "def gated(gate):\n  while not gate.exists(): sleep(0.01)\n  return RATE", sleep=time.sleep, RATE=1
    )
    gate = tmp_path / "open"
    with LocalCluster(1) as cluster:
        calls = [cluster.submit(names["gated"], gate) for _ in range(2)]
        names["RATE"] = 2
        with warnings.catch_warnings(record=True, action="always") as warned:
            calls.append(cluster.submit(names["gated"], gate))
        gate.touch()
        for call in calls:
            call.result()
        names["RATE"] = 3

        assert cluster.submit(names["gated"], gate).result() == 3
    assert ["'RATE' has changed, but earlier calls of gated()" in str(each.message) for each in warned] == [True]


def test_a_large_dict_of_a_module_is_only_read_again_when_it_has_changed(cluster, write, monkeypatch):
    shop = write("PRICES = {i: [i] for i in range(500)}\ndef price(i): return PRICES[i][0]\n")
    assert cluster.submit(shop.price, 7).result() == 7
    shop.PRICES[7][0] = 70
    assert cluster.submit(shop.price, 7).result() == 70

    read, of_container = [], fingerprint._Reader._of_container
    monkeypatch.setattr(fingerprint._Reader, "_of_container", lambda r, v: read.append(v) or of_container(r, v))
    assert cluster.submit(shop.price, 8).result() == 8
    assert not any(value is shop.PRICES for value in read)

"""Which files count for a call, and which changes to them are noticed."""

import contextvars
import ctypes
import dataclasses
import functools
import glob
import importlib.util
import os
import shutil
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import zoneinfo
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, closing
from pathlib import Path

import duckdb
import numpy as np
import pandas as pd
import PIL.Image
import polars as pl
import pyarrow as pa
import pyarrow.csv
import pyarrow.dataset
import pyarrow.fs
import pyarrow.parquet as pq
import pytest
from polars import read_csv as polars_read_csv

from mpreg_lab.engine.tracking import FileWatch, digests, file_changes, keep_digests_in
from mpreg_lab.engine.tracking.named import Named
from mpreg_lab.values.comparing.parts import Parts
from tests.engine.observing import observe


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("data").mkdir()
    for name in "ab":
        Path(f"data/{name}.csv").write_text("x\n1\n")
    return tmp_path


def changes(seen):
    assert seen.problem is None
    return [str(change) for change in file_changes(seen.files)]


def where(ending, name="a"):
    """A path that no constant, variable or argument contains."""
    return os.sep.join(["atad"[::-1], f"{name}.{ending}"])


def write_tables(number):
    table = pd.DataFrame({"x": [number]})
    table.to_csv(where("csv"), index=False)
    table.to_parquet(where("parquet"))
    table.to_feather(where("arrow"))
    np.save(where("npy"), [number])
    PIL.Image.new("L", (1, 1), number).save(where("png"))


READERS = {
    "csv": [
        lambda: Path(where("csv")).read_bytes(),
        lambda: os.close(os.open(where("csv"), os.O_RDONLY)),
        lambda: pd.read_csv(where("csv")),
        lambda: pd.read_csv(where("csv"), engine="pyarrow"),
        lambda: np.loadtxt(where("csv"), skiprows=1),
        lambda: pyarrow.csv.read_csv(where("csv")),
        lambda: pyarrow.dataset.dataset(where("csv"), format="csv").to_table(),
        lambda: pl.read_csv(where("csv")),
        lambda: polars_read_csv(Path(where("csv"))),
        lambda: pl.scan_csv(where("csv", "[a]")).collect(),
        lambda: duckdb.read_csv(where("csv")).fetchall(),
        lambda: duckdb.sql(f"-- the shop's sales\nselect * from '{where('csv')}'").fetchall(),
        lambda: duckdb.sql(f"/* the shop's sales */ select * from '{where('csv')}'").fetchall(),
        lambda: pl.sql(f"select * from read_csv('{where('csv')}')").collect(),
        lambda: duckdb.connect().execute("select * from read_csv(?)", [where("csv")]).fetchall(),
        lambda: duckdb.connect().sql(f"select * from read_csv(['{where('csv', '*')}'])").fetchall(),
    ],
    "parquet": [
        lambda: pd.read_parquet(where("parquet")),
        lambda: pq.read_table(where("parquet")),
        lambda: pq.ParquetFile(where("parquet")).read(),
        lambda: pq.read_table(
            os.path.basename(where("parquet")),
            filesystem=pyarrow.fs.SubTreeFileSystem(os.path.dirname(where("")), pyarrow.fs.LocalFileSystem()),
        ),
        lambda: pq.read_metadata(where("parquet")),
        lambda: pl.read_parquet(where("parquet")),
        lambda: pl.scan_parquet([where("parquet")]).collect(),
        lambda: duckdb.read_parquet([where("parquet")]).fetchall(),
    ],
    "arrow": [
        lambda: pd.read_feather(where("arrow")),
        lambda: pa.ipc.open_file(pa.memory_map(where("arrow"))).read_all(),
        lambda: pa.ipc.open_file(pa.OSFile(where("arrow"))).read_all(),
        lambda: pl.read_ipc(where("arrow")),
    ],
    "npy": [lambda: np.load(where("npy")), lambda: np.load(where("npy"), mmap_mode="r").sum()],
    "png": [lambda: PIL.Image.open(where("png")).load()],
}


def test_a_file_that_a_library_reads_through_a_computed_path_is_an_input():
    write_tables(1)
    seen = {(ending, number): observe(read) for ending, each in READERS.items() for number, read in enumerate(each)}
    assert {key: changes(each) for key, each in seen.items()} == {key: [] for key in seen}
    assert {key: each.untracked + each.written for key, each in seen.items()} == dict.fromkeys(seen, ())
    write_tables(2)
    assert {key: changes(each) for key, each in seen.items()} == {key: [f"data/a.{key[0]} changed"] for key in seen}


WRITERS = [
    lambda: Path(where("out")).write_text("new"),
    lambda: pd.DataFrame({"x": [1]}).to_csv(where("out")),
    lambda: pd.DataFrame({"x": [1]}).to_parquet(where("out")),
    lambda: pq.write_table(pa.table({"x": [1]}), where("out")),
    lambda: pyarrow.csv.write_csv(pa.table({"x": [1]}), where("out")),
    lambda: pl.DataFrame({"x": [1]}).write_csv(where("out")),
    lambda: pl.DataFrame({"x": [1]}).write_parquet(where("out")),
    lambda: pl.LazyFrame({"x": [1]}).sink_parquet(where("out")),
    lambda: duckdb.sql(f"copy (select 1) to '{where('out')}' (format csv)"),
    lambda: duckdb.sql("select 1").write_parquet(where("out")),
    lambda: PIL.Image.new("L", (1, 1)).save(where("out"), "png"),
    lambda: (Path(where("new")).write_text("new"), os.replace(where("new"), where("out"))),
    lambda: shutil.copy(where("csv"), where("out")),
]


def test_an_output_must_stay_as_the_step_has_left_it():
    for number, write in enumerate(WRITERS):
        Path("data/a.out").write_text("old")
        seen = observe(write)
        assert (number, seen.written, changes(seen)) == (number, ("data/a.out",), [])
        Path("data/a.out").write_text("edited")
        assert (number, changes(seen)) == (number, ["the output data/a.out changed"])
        Path("data/a.out").unlink()
        assert (number, changes(seen)) == (number, ["the output data/a.out was deleted"])


def test_the_files_of_a_partitioned_table_count_one_by_one():
    table = pd.DataFrame({"shop": ["a", "b"], "x": [1, 2]})
    written = observe(lambda: table.to_parquet(where("set"), partition_cols=["shop"]))
    readers = [observe(lambda: pd.read_parquet(where("set"))), observe(lambda: pl.read_parquet(where("set")))]
    [part] = glob.glob("data/a.set/shop=b/*")
    assert [changes(each) for each in (written, *readers)] == [[], [], []]
    os.remove(part)
    assert changes(written) == [f"the output {part} was deleted"]
    assert [changes(each) for each in readers] == [[f"{part} was deleted"]] * 2


def test_only_the_content_of_a_file_counts():
    path = Path("data/a.csv")
    seen = observe(Path.read_text, path)
    path.touch()
    assert changes(seen) == []
    before = path.stat()
    path.write_text("x\n2\n")
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert changes(seen) == ["data/a.csv changed"]
    path.unlink()
    assert changes(seen) == ["data/a.csv was deleted"]


def test_a_result_is_refused_if_its_file_changes_while_the_step_runs():
    for texts in (["x\n2\n"], ["x\n3\n", "x\n2\n"]):  # The second edit is undone.
        watch = FileWatch(Parts(), (), {})
        variables = contextvars.copy_context()
        variables.run(watch.start)
        variables.run(lambda: Path("data/a.csv").read_text())
        for text in texts:
            Path("data/a.csv").write_text(text)
        assert watch.result().problem == "data/a.csv changed while the step ran"
    seen = observe(lambda path: path.write_text(path.read_text() + "3\n"), Path("data/a.csv"))
    assert seen.problem == "the step changes data/a.csv, which it also reads"

    def append_and_read(path):
        with open(path, "a") as log:
            log.write("4\n")
        return Path(path).read_text()

    assert observe(append_and_read, "data/log").problem == "the step changes data/log, which it also reads"


def test_a_file_that_the_step_only_touches_is_an_output():
    seen = observe(lambda: Path(where("csv")).touch())
    os.remove("data/a.csv")
    assert changes(seen) == ["the output data/a.csv was deleted"]


def test_tables_count_in_the_folders_of_the_system(folder, monkeypatch):
    monkeypatch.setattr("mpreg_lab.system.paths._OF_SYSTEM", (os.path.normcase(f"{folder}/data/"),))
    write_tables(1)
    readers = {"csv": pd.read_csv, "parquet": pl.read_parquet, "npy": np.load, "png": PIL.Image.open}
    seen = {end: observe(lambda end=end: np.asarray(readers[end](folder / where(end)))) for end in readers}
    write_tables(2)
    assert [changes(each)[0] for each in seen.values()] == [f"{folder}/data/a.{end} changed" for end in readers]


def test_a_path_that_a_query_computes_is_not_tracked():
    seen = observe(lambda: duckdb.sql("from read_csv('dat' || 'a/a.csv')").fetchall())
    assert seen.untracked == ("a path that its query computes",)


@pytest.mark.python(3, 12)
def test_a_pattern_that_ignores_case_depends_on_matches_in_any_case():
    patterns = [
        observe(lambda: list(Path("data").glob("*.csv", case_sensitive=False))),
        observe(lambda: list(Path().glob("DATA/[a-c]é.csv", case_sensitive=False))),
        observe(lambda: list(Path().rglob("*.Csv", case_sensitive=False))),
    ]
    exact = observe(lambda: list(Path("data").glob("*.csv", case_sensitive=True)))
    Path("data/notes.txt").touch()
    assert [changes(each) for each in patterns] == [[]] * 3
    Path("data/CÉ.CSV").touch()
    assert [changes(each) for each in patterns] == [["data/CÉ.CSV was added"]] * 3
    assert changes(exact) == []


def test_a_pattern_depends_on_its_matches_and_a_listing_on_all_names():
    patterns = [
        observe(lambda: glob.glob("data/*.csv")),
        observe(lambda: glob.glob("*.csv", root_dir="data")),
        observe(lambda: list(Path("data").glob("*.csv"))),
        observe(lambda folder: list(folder.glob("*.csv")), Path("data")),
        observe(lambda: list(Path().rglob("*.csv"))),
    ]
    listings = [
        observe(lambda: os.listdir("data")),
        observe(lambda: list(Path("data").iterdir())),
        observe(lambda: list(os.walk("data"))),
        observe(os.listdir, "data"),
    ]
    Path("data/a.csv").write_text("edited")
    Path("data/notes.txt").touch()
    assert [changes(each) for each in patterns] == [[]] * 5
    assert [changes(each) for each in listings] == [["data/notes.txt was added"]] * 4
    Path("data/b.csv").rename("data/c.csv")
    assert [changes(each) for each in patterns] == [["data/b.csv was deleted", "data/c.csv was added"]] * 5


def test_a_step_depends_only_on_the_file_that_it_takes_from_a_folder():
    data = Path("data")
    steps = [
        observe(lambda name: pd.read_csv(data / name), "a.csv"),
        observe(lambda at: open(at / "a.csv").close(), data),
    ]
    Path("data/b.csv").write_text("edited")
    Path("data/c.csv").touch()
    assert [changes(each) for each in steps] == [[], []]


def test_a_step_does_not_depend_on_the_other_files_of_its_settings():
    settings = {"a": "data/a.csv", "b": "data/b.csv"}
    shared = {"report": "report.txt", "limit": 3}
    observe(lambda: Path(shared["report"]).write_text("1"))
    steps = [observe(lambda key: Path(settings[key]).read_text(), "a"), observe(lambda: shared["limit"])]
    assert [seen.read for seen in steps] == [("data/a.csv",), ()]


def test_a_missing_file_is_an_input():
    def try_to_read():
        try:
            return Path(where("txt")).read_text()
        except FileNotFoundError:
            return None

    tests = [os.path.exists, os.path.isfile, lambda path: Path(path).exists(), lambda path: os.access(path, os.R_OK)]
    steps = [observe(try_to_read), *[observe(lambda test=test: test(where("txt"))) for test in tests]]
    assert [changes(each) for each in steps] == [[]] * 5
    Path("data/a.txt").touch()
    assert [changes(each) for each in steps] == [["data/a.txt was added"]] * 5


def test_sizes_and_times_count_if_the_step_reads_them():
    steps = {
        "exists": observe(lambda: Path(where("csv")).exists()),
        "size": observe(lambda: os.path.getsize(where("csv"))),
        "stat": observe(lambda: Path(where("csv")).stat().st_size),
        "entries": observe(lambda: [entry.stat().st_size for entry in os.scandir("data")]),
        "time": observe(lambda: os.path.getmtime(where("csv"))),
    }
    os.utime("data/a.csv", (1, 1))
    assert [name for name, seen in steps.items() if changes(seen)] == ["time"]
    Path("data/a.csv").write_text("a longer text")
    assert [name for name, seen in steps.items() if changes(seen)] == ["size", "stat", "entries", "time"]


def test_links_and_the_working_directory_lead_to_other_files(monkeypatch):
    Path("data/b.csv").write_text("other")
    Path("latest").symlink_to("data/a.csv")
    steps = [observe(lambda: Path("latest").read_text()), observe(lambda: Path("tsetal"[::-1]).resolve().read_text())]
    steps.append(observe(lambda: Path("tsetal"[::-1]).readlink().read_text()))
    relative = [
        observe(lambda: open(where("csv")).close()),
        observe(lambda: open(os.path.abspath(where("csv"))).close()),
    ]
    Path("latest").unlink()
    Path("latest").symlink_to("data/b.csv")
    assert all(changes(each) for each in steps)
    Path("other/data").mkdir(parents=True)
    Path("other/data/a.csv").write_text("other")
    monkeypatch.chdir("other")
    assert [changes(each) for each in relative] == [["data/a.csv changed"], ["the working directory changed"]]


def test_a_step_can_change_its_directory():
    def read_all():
        with chdir("data"):
            return [Path(name).read_text() for name in glob.glob("*.csv")]

    seen = observe(read_all)
    assert changes(seen) == []
    Path("data/a.csv").rename("data/c.csv")
    assert changes(seen) == ["data/a.csv was deleted", "data/c.csv was added"]


def test_threads_read_for_the_step_that_gives_them_work():
    def on_a_thread():
        thread = threading.Thread(target=lambda: Path(where("csv")).read_text())
        thread.start()
        thread.join()

    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        in_pool = observe(lambda: list(pool.map(Path.read_text, [Path(where("csv", "b"))])))
    assert (observe(on_a_thread).read, in_pool.read) == (("data/a.csv",), ("data/b.csv",))


def test_steps_at_the_same_time_have_their_own_files():
    both = threading.Barrier(2)

    def read(name):
        both.wait(10)
        Path(where("csv", name)).read_text()
        both.wait(10)

    with ThreadPoolExecutor(2) as pool:
        assert [seen.read for seen in pool.map(functools.partial(observe, read), "ab")] == [
            ("data/a.csv",),
            ("data/b.csv",),
        ]


@dataclasses.dataclass(slots=True)
class Settings:
    source: Path


def test_a_named_file_counts_although_the_step_is_not_seen_to_read_it():
    variable = {"sources": ["data/a.csv"]}
    steps = [
        observe(str, Path("data/a.csv")),
        observe(str, Settings(Path("data/a.csv"))),
        observe(str, "data/*.csv"),
        observe(str, Path("data")),
        observe(lambda: "data/a.csv"),
        observe(lambda: "select * from 'data/a.csv'"),
        observe(lambda: variable),
        observe(lambda frame: frame.collect(), pl.scan_csv("data/*.csv").select("x")),
        observe(lambda table: table.to_table(), pyarrow.dataset.dataset("data", format="csv")),
        observe(int, declared=["data"]),
        observe(int, declared=["**/a.*"]),
    ]
    assert [changes(each) for each in steps] == [[]] * len(steps)
    Path("data/a.csv").write_text("edited")
    assert [changes(each) for each in steps] == [["data/a.csv changed"]] * len(steps)


def test_all_files_of_a_named_folder_count_for_a_library_that_is_not_observed():
    def read(name):
        libc = ctypes.CDLL(None)
        libc.close(libc.open(f"data/{name}.csv".encode(), os.O_RDONLY))

    seen = observe(read, "a")
    assert changes(seen) == []
    Path("data/a.csv").write_text("edited")
    assert changes(seen) == ["data/a.csv changed"]


def test_the_network_and_subprocesses_are_not_tracked():
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()
        assert observe(lambda: socket.create_connection(address).close()).untracked == ("the network",)
    seen = observe(lambda: subprocess.run(f"cat {where('csv')} > {where('out')}", shell=True, check=True))
    assert (seen.untracked, seen.written) == (("a subprocess",), ("data/a.out",))
    Path("data/a.csv").write_text("edited")
    assert changes(seen) == ["data/a.csv changed"]


def test_temporary_files_logs_and_files_of_the_system_cause_no_run():
    def work():
        if not os.path.exists("out"):
            os.makedirs("out")
        with tempfile.TemporaryDirectory() as folder, tempfile.NamedTemporaryFile() as file:
            Path(folder, "part").write_text("1")
            Path(folder, "part").read_text()
            os.listdir(folder)
            file.write(b"1")
        with open("out/log.txt", "a") as log:
            log.write("called\n")
        zoneinfo.ZoneInfo.no_cache("Europe/Paris")
        Path(os.__file__).read_text()
        Path(pd.__file__).read_text()
        with open(os.devnull) as nothing:
            nothing.read()

    seen = observe(work)
    work()
    assert (seen.read, seen.written, changes(seen)) == ((), ("out/log.txt",), [])


def test_a_database_is_compared_without_opening_it():
    def count():
        with closing(sqlite3.connect(where("sales"))) as reader:
            return reader.execute("select count(*) from sales").fetchall()

    with closing(sqlite3.connect("data/a.sales", isolation_level=None)) as database:
        database.executescript("pragma journal_mode=wal; create table sales(x)")
        seen = observe(count)
        assert changes(seen) == []
        database.execute("insert into sales values (1)")
        assert changes(seen) == ["data/a.sales-wal changed"]


def test_a_step_depends_on_the_files_that_a_memoized_function_has_read_before():
    @functools.cache
    def settings():
        return Path(where("csv")).read_text()

    steps = [observe(lambda: settings()) for _ in range(2)]
    Path("data/a.csv").write_text("edited")
    assert [changes(each) for each in steps] == [["data/a.csv changed"]] * 2
    assert "data/a.csv" in observe(lambda: settings()).problem
    settings.cache_clear()
    assert [changes(observe(lambda: settings())) for _ in range(2)] == [[], []]


def test_a_memoized_function_is_found_wherever_it_stands():
    class Shop:
        @staticmethod
        @functools.cache
        def sales():
            return Path(where("csv")).read_text()

        @property
        @functools.cache  # noqa: B019
        def is_closed(self):
            return os.path.exists(where("closed"))

    shop, loaders = Shop(), {"csv": functools.cache(pd.read_csv)}
    steps = [lambda: Shop.sales(), lambda: loaders["csv"](where("csv")), lambda: shop.is_closed]
    hits = [[observe(step), observe(step)][1] for step in steps]
    Path("data/a.csv").write_text("edited")
    Path("data/a.closed").touch()
    assert [changes(each) for each in hits] == [["data/a.csv changed"]] * 2 + [["data/a.closed was added"]]


def test_values_that_the_program_has_added_to_a_memoized_function_are_marked():
    read = functools.cache(lambda path: Path(path).read_text())
    observe(lambda path: read(path), "data/a.csv")
    read("data/b.csv")
    assert "has kept in memory" in observe(lambda path: read(path), "data/b.csv").untracked[0]
    Path("data/b.csv").write_text("edited")
    assert "data/b.csv changed" in observe(lambda path: read(path), "data/b.csv").problem


@pytest.mark.parametrize(
    "opened",
    [
        lambda: duckdb.connect(where("duckdb"), read_only=True),
        lambda: duckdb.connect().execute(f"attach '{where('duckdb')}' as shop (read_only); use shop"),
    ],
)
def test_the_files_behind_the_stored_views_of_duckdb_are_inputs(opened):
    with duckdb.connect(where("duckdb")) as database:
        database.execute(f"create view first as select * from '{where('csv')}'")
        database.execute(f"create view second as select * from read_csv('{where('csv', 'b')}')")

    def total():
        with opened() as database:
            assert database.execute("select sum(x) from (from first union all from second)").fetchall() == [(2,)]

    seen = observe(total)
    assert (changes(seen), seen.untracked) == ([], ())
    for name in "ab":
        Path(f"data/{name}.csv").write_text("x\n2\n")
    assert changes(seen) == ["data/a.csv changed", "data/b.csv changed"]


def test_a_database_that_sqlite_attaches_is_an_input_or_is_said_not_to_be_tracked():
    def named():
        with closing(sqlite3.connect(":memory:")) as database:
            database.execute("ATTACH DATABASE 'data/a.db' AS other")

    def formatted():
        with closing(sqlite3.connect(":memory:")) as database:
            database.execute(f"ATTACH DATABASE '{where('db')}' AS other")

    def bound():
        with closing(sqlite3.connect(":memory:")) as database:
            database.execute("attach ? as other", [where("db")])

    with closing(sqlite3.connect(where("db"))) as database:
        database.execute("create table sales (x)")

    assert (observe(named).read, observe(named).untracked) == (("data/a.db",), ())
    assert observe(formatted).untracked == observe(bound).untracked == ("a database that its query attaches",)
    assert observe(lambda: "Attach the receipt").untracked == ()


def test_a_module_that_is_loaded_from_a_path_is_an_input(monkeypatch):
    def load():
        spec = importlib.util.spec_from_file_location("settings", where("py"))
        spec.loader.exec_module(importlib.util.module_from_spec(spec))

    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    Path("data/a.py").write_text("RATE = 1")
    from_source, from_bytecode = observe(load), observe(load)
    assert changes(from_source) == changes(from_bytecode) == []
    Path("data/a.py").write_text("RATE = 20")

    assert [len(changes(seen)) for seen in (from_source, from_bytecode)] == [1, 1]
    assert changes(from_source)[0].endswith("a.py changed")


def test_duckdb_still_finds_the_variables_of_its_caller():
    def total():
        sales = pd.DataFrame({"x": [1, 2]})  # noqa: F841
        assert duckdb.sql("select sum(x) from sales").fetchall() == [(3,)]
        assert duckdb.connect().execute("select sum(x) from sales").fetchall() == [(3,)]

    assert observe(total).read == ()
    total()


def test_a_name_that_is_no_valid_text_can_be_stored():
    path = Path(os.fsdecode(b"data/\xff.csv"))
    path.write_text("1")
    seen = observe(lambda: [each.read_text() for each in Path("data").iterdir()])
    assert changes(seen) == []
    path.write_text("2")
    assert changes(seen) == ["data/\\xff.csv changed"]


def test_an_unchanged_file_is_read_once_also_by_a_later_program(folder, monkeypatch):
    monkeypatch.setattr(digests, "_logs", {})
    keep_digests_in(folder / "cache")
    first = observe(str, "data/a.csv")
    monkeypatch.setattr(digests, "_known", {})
    monkeypatch.setattr(digests, "_logs", {})
    monkeypatch.delattr(digests, "_read")
    keep_digests_in(folder / "cache")
    assert changes(first) == []
    assert observe(repr, "data/a.csv") == first


def test_the_functions_of_os_are_the_original_ones_between_steps():
    observe(os.path.exists, "data")
    assert os.stat is sys.modules[os.name].stat


def test_the_search_for_paths_does_not_fill_empty_slots():
    class Lazy:
        __slots__ = ("connection", "path")

        def __getattr__(self, name):  # as the listeners of an engine of SQLAlchemy
            raise TypeError(f"cannot create {name}")

    lazy = Lazy()
    lazy.path = "shop.db"

    assert "shop.db" in Named(lazy).texts

"""Work whose result depends on its process stays in the notebook. Its look-alikes still run on nodes."""

import sys

import pytest

from mpreg_lab.errors import NotationError

from .test_sets_and_rows import said, shell  # noqa: F401  # The fixture.

NOTEBOOK = """
import csv, duckdb, os, threading
words = [f"word {n}" for n in range(12)]
def listed(n): return list(set(words[n:]) - {"word 5"})
def joined(n): return " ".join({word.upper() for word in words[n:]})
def keyed(n): return list({word: len(word) for word in set(words[n:])})
def commonest(n): return [max(set(words[k:]), key=words.count) for k in range(n, 8)]
def first_of(n):
    for word in set(words[n:]):
        return word
def bucket(n): return hash(words[n]) % 1000
class Model: pass
class Linear(Model): pass
def kinds(n): return [kind.__name__ for kind in Model.__subclasses__()]
class Prices:
    rate = 1
    def __init__(self): self.rate = 5
    def __getstate__(self): return {name: value for name, value in vars(self).items() if name != "rate"}
    def of(self, n): return self.rate * n
shop = {"prices": Prices()}
def priced(n): return shop["prices"].of(n)
duckdb.sql("SET default_order = 'desc'")
def queried(n): return duckdb.sql(f"select * from range({n} + 3) order by 1").fetchall()
@functools.cache
def limits(): return {"most": 1}
limits()["most"] = 7
def limited(n): return limits()["most"] + n

def in_sorted(n): return sorted(set(words[n:])), len(set(words)), "a" in set(words)
def summed(n): return sum(len(word) for word in set(words[n:]))
def divisors(n): return list({d for d in range(1, n + 12) if (n + 12) % d == 0})
def mixed(n): return hash((n, n + 1))
class Guarded:
    def __init__(self): self.lock, self.rate = threading.Lock(), 5
    def __getstate__(self): return {name: value for name, value in vars(self).items() if name != "lock"}
    def __setstate__(self, state): self.__dict__.update(state); self.lock = threading.Lock()
    def of(self, n):
        with self.lock: return self.rate * n
def guarded(n): return Guarded().of(n)
def own_connection(n): return duckdb.connect().sql(f"select {n}").fetchall()
"""
STEPS = "%%mpreg_workflow --always -o run\n"
MAGICS = [STEPS, "%%mpreg_parallel --always\n", "%%mpreg_workflow --no-assign -o run\n"]
NEEDS = ["listed", "joined", "keyed", "commonest", "first_of", "bucket", "kinds", "priced", "queried", "limited"]


@pytest.fixture(scope="module")
def notebook(shell):  # noqa: F811
    said(shell, NOTEBOOK)
    yield shell
    said(shell, "duckdb.sql('RESET default_order')")


@pytest.mark.parametrize("magic", MAGICS)
def test_work_that_depends_on_its_process_has_the_result_of_plain_python(notebook, magic):
    for name in NEEDS:
        said(notebook, f"{magic}found = [{name}(n) for n in range(3)]")

        found = notebook.ev("run['found']" if "no-assign" in magic else "found")
        assert found == notebook.ev(f"[{name}(n) for n in range(3)]"), name


@pytest.mark.weekly
@pytest.mark.parametrize("magic", MAGICS[:2])
def test_harmless_uses_run_on_nodes(notebook, magic):
    names = ["in_sorted", "summed", "divisors", "guarded", "own_connection", *["mixed"] * (magic == STEPS)]
    for name in names:
        said(notebook, f"def placed(n): return {name}(n), os.getpid()")
        said(notebook, f"{magic}found = [placed(n) for n in range(3)]")

        assert notebook.ev(f"[value for value, _ in found] == [{name}(n) for n in range(3)]"), name
        assert notebook.ev("found[-1][1] != os.getpid()"), name


@pytest.mark.parametrize(
    "cell",
    [
        "def own(n): return list(set(words[n:]))\nfound = own(0)",
        "class Own:\n    def fit(self): return list(set(words))\nmade = Own()\nfound = made.fit()",
        "made = set(words)\nfound = list(made)",
        "size = len(words) | retries(1)\nfound = listed(0)",
    ],
)
def test_definitions_of_the_cell_and_lines_below_options_count_too(notebook, cell):
    said(notebook, STEPS + cell)
    found = notebook.ev("found")
    said(notebook, cell.replace(" | retries(1)", ""))

    assert found == notebook.ev("found")


@pytest.mark.parametrize("is_in_cell", [False, True])
def test_a_result_that_removes_its_folder_belongs_to_the_notebook(notebook, is_in_cell):
    definitions = (
        "class Workspace:\n"
        "    def __init__(self): self.folder, self.process = tempfile.mkdtemp(), os.getpid()\n"
        "    def __del__(self): shutil.rmtree(self.folder)\n"
        "def prepare(n): return Workspace()\n"
    )
    said(notebook, "import shutil, tempfile\nWorkspace = None\n" + ("" if is_in_cell else definitions))

    said(notebook, f"{STEPS}{definitions if is_in_cell else ''}spaces = [prepare(n) for n in range(3)]")

    assert notebook.ev("[each.process == os.getpid() and os.path.isdir(each.folder) for each in spaces]") == [True] * 3
    said(notebook, "del spaces")


@pytest.mark.parametrize(("name", "remedy"), [("listed", "sorted"), ("bucket", "crc32"), ("kinds", "list")])
def test_a_line_that_must_be_a_step_is_refused(notebook, name, remedy):
    with pytest.raises(NotationError, match=remedy):
        said(notebook, f"{STEPS}found = {name}(0) | retries(1)")


@pytest.mark.parametrize("magic", MAGICS[:2])
def test_cache_clear_in_the_work_reaches_the_notebook_and_the_nodes(notebook, magic, tmp_path):
    notebook.user_ns["path"] = path = tmp_path / "rate"
    path.write_text("1")
    said(notebook, "@functools.cache\ndef rate(): return path.read_text()\ndef reload(n): rate.cache_clear()\nrate()")
    said(notebook, "def quote(n): return rate()\n")
    said(notebook, f"{magic}before = [quote(n) for n in range(4)]")
    path.write_text("2")

    said(notebook, f"{magic}done = [reload(n) for n in range(1)]")
    said(notebook, f"{magic}after = [quote(n) for n in range(4)]")

    assert notebook.ev("before, after, rate()") == (["1"] * 4, ["2"] * 4, "2")


@pytest.mark.parametrize("magic", MAGICS[:2])
def test_work_with_a_library_that_was_upgraded_since_its_import_stays_here(notebook, magic, tmp_path, monkeypatch):
    name, folder = f"tariffs_{MAGICS.index(magic)}", tmp_path / "site-packages"
    about = folder / f"{name}-1.dist-info"
    about.mkdir(parents=True)
    monkeypatch.syspath_prepend(folder)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    for version in ("1", "2"):
        (folder / f"{name}.py").unlink(missing_ok=True)
        (folder / f"{name}.py").write_text(f"__version__ = {version!r}\ndef price(n): return n * {version}")
        (about / "METADATA").write_text(f"Name: {name}\nVersion: {version}\n")
        (about / "top_level.txt").write_text(name)
        (about / "RECORD").write_text(f"{name}.py,,\n")
        said(notebook, f"import {name}\ndef price(n): return {name}.price(n)")
    try:
        said(notebook, f"{magic}found = [price(n) for n in range(3)]")
    finally:
        del sys.modules[name], notebook.user_ns[name]

    assert notebook.ev("found") == [0, 1, 2]

"""A rerun says if its result mixes old and new code or files, and reads the corrected file of a failed item again."""

import time
from pathlib import Path

import pytest

from mpreg_lab.view.summaries.alerts import alerts
from tests.notebook.lineage import test_lineage
from tests.support.waiting import until

shell = test_lineage.shell
cells = test_lineage.cells

PRICES = """other = read(2)
prices = {}
for text in ("1", "2,0", "3"):
    value = price(text)
    prices[text] = value"""
TOTALS = """totals = []
for shop in shops:
    text = fetch(shop)
    number = parse(text)
    totals.append(number)"""
RERUN = "%mpreg rerun run --from-failed -o run"


def header(cells):
    return [alert.text for alert in alerts(cells.shell.user_ns["run"].record)]


@pytest.mark.parametrize("flags", ["--no-assign", "--assign"])
def test_a_mixed_result_is_outdated_until_the_rest_has_run_again(cells, flags):
    cells.plain("def price(text): return float(text)", "def")
    cells.workflow("prices", PRICES, f"-o run {flags}", fails=True)
    cells.plain("def price(text): return 10 * float(text.replace(',', '.'))", "def")

    cells.plain(RERUN)

    assert "price changed" in header(cells)[0]
    assert "outdated" in cells.plain("%mpreg graph")
    assert "`price` changed" in cells.workflow("sum", "total = sum(prices.values())", "--no-assign")[0]

    cells.plain("%mpreg rerun run --from-outdated -o run")

    assert list(cells.shell.user_ns["run"]["prices"].values()) == [10, 20, 30]
    assert header(cells) == []
    assert cells.workflow("sum", "total = sum(prices.values())", "--no-assign") == []
    assert "outdated" not in cells.plain("%mpreg graph")


def test_a_repair_that_reuses_nothing_of_the_old_function_is_current(cells):
    cells.plain("def last(xs): return xs[9]", "def")
    cells.workflow("c", "raw = read(3)\nend = last(raw)", "-o run", fails=True)
    cells.plain("def last(xs): return xs[-1]", "def")

    cells.plain(RERUN)

    assert header(cells) == []
    assert cells.workflow("next", "pair = divmod(end, 2)") == []


@pytest.fixture
def shops(cells, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("data").mkdir()
    for number, text in enumerate(["1", "two", "3"], 1):
        Path(f"data/s{number:02}.txt").write_text(text)
    cells.plain("from pathlib import Path\nFOLDER = Path('data')\nshops = [1, 2, 3]\ndef parse(text): return int(text)")
    cells.plain("def fetch(shop): return Path(f'data/s{shop:02}.txt').read_text()")
    return cells


def edit(name, text):
    """Write a file so that it has a later time, although the clock of a file system is coarse."""
    now = time.time()
    path = Path("data", name)
    until(lambda: path.write_text(text) and path.stat().st_mtime > now)


@pytest.mark.parametrize(
    ("items", "path"),
    [
        ("sorted(FOLDER.resolve().iterdir())", "shop"),
        ("['s01', 's02', 's03']", "(FOLDER / (shop + '.txt'))"),
        ("[1, 2, 3]", "Path('data/s%02d.txt' % shop)"),
    ],
)
def test_only_the_corrected_file_of_a_failed_item_is_read_again(shops, items, path):
    shops.plain(f"shops = {items}\ndef fetch(shop): return {path}.read_text()")
    shops.workflow("c", TOTALS, "-o run", fails=True)
    edit("s02.txt", "2")
    edit("s11.txt", "no input")

    shops.plain(RERUN)

    run = shops.shell.user_ns["run"]
    assert run["totals"] == [1, 2, 3]
    assert list(run.frame("text").status) == ["reused", "done", "reused"]
    assert header(shops) == []


def test_the_changed_file_of_a_finished_item_is_named_until_it_is_read_again(shops):
    shops.workflow("c", TOTALS, "-o run", fails=True)
    edit("s02.txt", "2")
    edit("s03.txt", "30")

    for _ in range(2):
        shops.plain(RERUN)
        assert "s03.txt changed" in header(shops)[0]
    shops.plain("%mpreg rerun run --from-outdated -o run")

    assert shops.shell.user_ns["run"]["totals"] == [1, 2, 30]
    assert header(shops) == []


def test_a_rerun_that_fails_on_a_file_with_a_hidden_path_names_what_it_has_reused(shops):
    shops.plain("def fetch(shop): return Path(f'txt.{shop}0s/atad'[::-1]).read_text()")
    assert "reused" not in shops.plain(f"%%mpreg -o run\n{TOTALS}", fails=True)
    assert header(shops) == []
    edit("s02.txt", "2")

    said = shops.plain(RERUN, fails=True)

    assert said.count("an input file") == 1
    assert "the rerun has reused fetch(shop)" in said
    assert header(shops) == []
    with pytest.raises(ValueError, match="an input file"):
        shops.shell.user_ns["run"].rerun(from_failed=True).result()


def test_a_rerun_that_fails_without_a_reused_input_blames_no_file(shops):
    shops.workflow("c", "text = fetch(1)\nnumber = parse('x')", "-o run", fails=True)

    assert "input file" not in shops.plain(RERUN, fails=True)
    assert header(shops) == []


def test_the_changed_file_of_a_line_is_named(shops):
    shops.workflow("c", "text = fetch(2)\nnumber = parse(text)", "-o run", fails=True)
    edit("s02.txt", "2")

    assert "s02.txt` changed" in shops.plain(RERUN, fails=True)


def test_a_file_that_the_run_has_written_outdates_nothing_and_keeps_its_correction(shops):
    shops.plain("def store(text, path): Path(path).write_text(text)")
    cell = "text = fetch(2)\nstore(text, 'data/s02.txt')\nstore(text, 'data/s03.txt')\nnumber = parse(fetch(3))"
    shops.workflow("c", cell, "-o run", fails=True)

    assert "outdated" not in shops.plain(RERUN, fails=True)
    edit("s03.txt", "7")
    shops.shell.run_cell(RERUN)
    assert Path("data/s03.txt").read_text() == "7"


@pytest.mark.parametrize(("body", "reads"), [("len(path)", False), ("len(numpy.load(path))", True)])
def test_an_own_function_named_load_counts_as_a_reader_by_its_code(shops, body, reads):
    shops.plain("import numpy\npath = 'data/s01.npy'\nnumpy.save(path, [1])")
    shops.plain(f"def load(shop): return {body}\ndef share(size, shop): return size / (shop - 2)")
    loop = (
        "shares = []\nfor shop in shops:\n    size = load(shop)\n    part = share(size, shop)\n    shares.append(part)"
    )
    shops.workflow("shares", loop, "-o run", fails=True)
    shops.plain("def share(size, shop): return size")
    edit("later.txt", "The clock of the file system has passed the run.")
    shops.plain("numpy.save(path, [1, 2])")

    shops.plain(RERUN)

    assert ("s01.npy" in str(shops.shell.user_ns["run"]._origins.outdated)) == reads


def test_a_function_with_an_unreadable_object_counts_as_a_reader_of_its_argument(shops):
    shops.plain("class Root(type(FOLDER)):\n    def __str__(self): return Path('data/s01.txt').read_text()")
    shops.plain("def fetch(path, fallback=Root()): return Path(path).read_text()")
    shops.workflow("c", "text = fetch('data/s02.txt')\nnumber = parse(text)", "-o run", fails=True)
    Path("data/s01.txt").unlink()
    edit("s02.txt", "2")

    assert "s02.txt` changed" in shops.plain(RERUN, fails=True)


def test_an_argument_that_cannot_be_shown_does_not_stop_a_rerun(shops):
    shops.plain("class Secret(str):\n    def __str__(self): raise RuntimeError('hidden')\nkey = Secret()")
    shops.plain("def fetch(path, key): return Path(path).read_text()")
    shops.workflow("c", "text = fetch('data/s02.txt', key)\nnumber = parse(text)", "-o run", fails=True)
    shops.plain("def parse(text): return len(text)")

    shops.plain(RERUN)

    assert shops.shell.user_ns["run"]["number"] == 3

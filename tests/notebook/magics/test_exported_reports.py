"""The reports of load tests and of comparisons say where they come from."""

from mpreg_lab import LoadResult
from tests.notebook.lineage import test_lineage

shell = test_lineage.shell
cells = test_lineage.cells

LOAD = "%%mpreg_load --callers 1 --requests 2 -o {}\npassword = 'opensesame'\nread(len('<b>' + password))"


def test_the_report_of_a_load_test_has_its_date_and_its_source_without_secrets(cells):
    cells.plain(LOAD.format("load"))
    saved = cells.shell.user_ns["load"].to_json()

    page = LoadResult.from_json(saved).to_html()

    assert "Run on <time" in page
    assert "--requests 2" in page
    assert "read(len(&#x27;&lt;b&gt;&#x27;" in page
    assert "opensesame" not in page + saved


def test_comparisons_are_exported_as_html(cells, tmp_path):
    cells.plain(LOAD.format("before"))
    cells.plain(LOAD.format("after"))
    cells.plain("loads = %mpreg compare before after")
    cells.plain("%%mpreg_workflow --always -o first\nrows = read(1);")
    cells.plain("%%mpreg_workflow --always -o second\nrows = read(1)\nfurther = read(2);")
    cells.plain("runs = %mpreg compare first second")

    for name in ("loads", "runs"):
        cells.plain(f"%mpreg export '{tmp_path}/{name}.html' {name}")

    assert (tmp_path / "loads.html").read_text().count("Run on <time") == 2
    assert "further" in (tmp_path / "runs.html").read_text()
    cells.plain(f"%mpreg export '{tmp_path}/runs.json' runs", fails=True)
    assert not (tmp_path / "runs.json").exists()

"""The tables that the graph has for the loops of real cells."""

from mpreg_lab.view.drawing.graph import page_scene
from mpreg_lab.view.drawing.legend import shown_states
from tests.notebook.stages.cells import SETUP, compare, last_run, notebook, run_cell  # noqa: F401


def drawn(run):
    """Return the scene of a run with one loop, its table, and the rows."""
    record = run._drawn
    scene = page_scene(record, page_px=1000)
    ((box, rows),) = scene.loops.items()
    return scene, scene.nodes[box].table, rows.of(record, shown_states(record)).rows


def test_a_loop_has_a_column_for_each_line_and_no_arrow_past_it(notebook):  # noqa: F811
    cell = """
chosen = sorted(months)
out = {}
for n in chosen:
    t = load(n)
    t = clean(t)
    out[n] = t["sold"].sum(), t["sold"].max()
"""
    scene, table, rows = drawn(compare(notebook, cell))

    assert [column.code for column in table.columns] == ["load(n)", "clean(t)"]
    assert [row.title for row in rows] == ["n=1", "n=2", "n=3"]
    assert [len(row.steps) for row in rows] == [4] * 3
    assert len(scene.edges) == len(scene.nodes) - 1 == 2


def test_a_brief_expression_that_fails_is_shown_in_the_cell_that_it_reads(notebook):  # noqa: F811
    notebook.begin(SETUP + "def rate(n):\n    return load(n)[['shop']] if n == 2 else load(n)")

    seen = notebook.run(
        "%%mpreg_workflow\nout = []\nfor n in months:\n    r = rate(n)\n    out.append(r['sold'].sum())"
    )
    run = last_run(notebook)
    scene, table, rows = drawn(run)

    assert seen.error is not None
    assert [column.code for column in table.columns] == ["rate(n)"]
    assert [row.cells[0][1] for row in rows] == ["done", "failed", "done"]
    assert run._drawn.table.failure[rows[1].cells[0][0]].type_name == "KeyError"
    assert len(scene.nodes) == 2


def test_an_excerpt_takes_no_room(notebook):  # noqa: F811
    setup = "import types\ndef fit(n):\n    return types.SimpleNamespace(aic=slow(n), data=[n] * 9)"
    cell = "best = 9\nfor n in months:\n    fitted = fit(n)\n    if fitted.aic < best:\n        best = fitted.aic"

    run = compare(notebook, cell, setup)
    scene, table, _ = drawn(run)

    assert run.record.group("excerpt of fitted") is not None
    assert [column.code for column in table.columns] == ["fit(n)"]
    assert len(scene.nodes) == 2


def test_long_paths_are_named_by_their_ends(notebook):  # noqa: F811
    setup = "paths = [Path('/a/folder/with/a/name/that/is/rather/long', y, 'sales.csv') for y in ('2024', '2025')]"
    notebook.run(SETUP + setup)

    for above, items in (("", "paths"), ("found = sorted(paths)\n", "found")):
        cell = f"{above}out = []\nfor f in {items}:\n    size = score(len(f.name))\n    out.append(size)"
        _, _, rows = drawn(run_cell(notebook, cell))

        assert [row.title for row in rows] == ["f=2024/sales.csv", "f=2025/sales.csv"]

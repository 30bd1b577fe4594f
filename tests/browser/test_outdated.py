"""The loop of an analyst on 60 files: after each kind of edit, the dry run predicts what the run then does."""

import pytest
from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SET_UP = """%load_ext mpreg_lab
import importlib, pathlib
import pandas as pd
from mpreg_lab import LocalCluster

data = pathlib.Path("shops")
if not data.exists():
    data.mkdir()
    for shop in range(60):
        (data / f"shop_{2 * shop:03}.csv").write_text("sold\\n" + "".join(f"{shop + i}\\n" for i in range(50)))
    pathlib.Path("shop_taxes.py").write_text("RATE = 1")
import shop_taxes

cluster = LocalCluster(2, processes=True, store="outdated-store")"""

DEFINITIONS = """LEAST = 0

def load(path):
    return pd.read_csv(path)

def clean(table, least):
    kept = table[table["sold"] >= least]
    return int(kept["sold"].sum())

def report(sums):
    return sum(sums) * shop_taxes.RATE"""

STEPS = """
raw   = [load(path) for path in sorted(data.glob("*.csv"))]
sums  = [clean(table, least=LEAST) for table in raw]
total = report(sums)"""

CHECK = """assert run["total"] == report([clean(load(path), LEAST) for path in data.glob("*.csv")])
ran = {name: step.cache.why for name, step in run.record.steps.items() if step.status == "done"}
assert ran.keys() == set(plan.will_run) and plan.reasons.items() <= ran.items()"""

NEW_CLEAN = """def clean(table, least):
    kept = table[table["sold"] >= least]
    return int(kept["sold"].sum()) + 1"""

EDITS = {
    "function": (NEW_CLEAN, "61 of 121", "clean changed"),
    "file": ("_ = (data / 'shop_014.csv').write_text('sold\\n7\\n')", "3 of 121", "shops/shop_014.csv changed"),
    "parameter": ("LEAST = 70", "61 of 121", "LEAST changed"),
    "module": (
        "pathlib.Path('shop_taxes.py').write_text('RATE = 20')\n_ = importlib.reload(shop_taxes)",
        "1 of 121",
        "shop_taxes.RATE changed",
    ),
    "new-file": ("_ = (data / 'shop_003.csv').write_text('sold\\n900\\n')", "3 of 123", "new"),
}


@pytest.mark.weekly
def test_the_dry_run_predicts_the_run_after_each_edit_and_after_a_restart(lab: Lab):
    dry_run, run = (f"%%mpreg_workflow --cache {options}{STEPS}" for options in ("--dry-run -o plan", "-o run"))
    edits = [code for code, _, _ in EDITS.values()]
    lab.open("outdated.ipynb", notebook_of([SET_UP, DEFINITIONS, dry_run, run, CHECK, *edits]))

    def check(name, steps, reason):
        for cell in (2, 3, 4):
            assert lab.run_cell(cell), name
        expect(lab.output(2)).to_contain_text(f"{steps} steps will run")
        for cell in (2, 3):
            expect(lab.output(cell)).to_contain_text(reason)
            lab.screenshot(f"outdated-{name}-{cell}", lab.cell(cell))

    assert lab.run_cell(0)
    assert lab.run_cell(1)
    check("first", "121 of 121", "new")
    for cell, (name, (_, steps, reason)) in enumerate(EDITS.items(), 5):
        assert lab.run_cell(cell)
        check(name, steps, reason)
    lab.restart()
    for cell in (0, 1, 5, 7):
        assert lab.run_cell(cell)
    check("restart", "0 of 123", "steps")

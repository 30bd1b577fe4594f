"""The README's example with a large table, cached, through edits and a restart: each result equals plain Python's."""

import pytest
from playwright.sync_api import expect

from tests.browser.lab import Lab, notebook_of

SET_UP = """%load_ext mpreg_lab
import importlib, pathlib
import pandas as pd
from mpreg_lab import LocalCluster

cluster = LocalCluster(2, processes=True, store="edits-store")"""

DEFINITIONS = """pathlib.Path("shop_rules.py").write_text("BONUS = {'a': 1}")
import shop_rules
importlib.reload(shop_rules)

rows = range(100_000)
SALES = pd.DataFrame({
    "shop": ["abc"[i % 3] for i in rows],
    "id": pd.Series([1234567890123456789 + i if i % 7 else None for i in rows], dtype=object),
    "sold": [i % 1000 for i in rows],
})

def load():
    return SALES[SALES["sold"] > 0]

def weight(sold):
    return sold

def spread(part):
    bonus = shop_rules.BONUS.get(part["shop"].iloc[0], 0)
    return int(weight(part["sold"].max() - part["sold"].min())) + bonus, part["id"].iloc[-1]"""

WORKFLOW = """%%mpreg_workflow -o run
sales   = load() | retry(3) | cache()
spreads = [spread(part) | cache() for shop, part in sales.groupby("shop")]
widest  = max(spreads)"""

CHECK = """plain = [spread(part) for shop, part in load().groupby("shop")]
assert (run["spreads"], run["widest"]) == (plain, max(plain))
pd.testing.assert_frame_equal(run["sales"], load())
print(run["widest"][0], "with", (run.frame()["status"] == "cached").sum(), "cached steps")"""

EDITS = {
    "SALES.loc[54_321, 'sold'] = 5000": "5000 with 2 cached steps",
    "def weight(sold):\n    return 2 * sold": "9999 with 1 cached steps",
    "pathlib.Path('shop_rules.py').write_text(\"BONUS = {'a': 101}\")\n_ = importlib.reload(shop_rules)": (
        "10099 with 1 cached steps"
    ),
}


@pytest.mark.weekly
def test_cached_results_follow_edits_of_data_helpers_and_modules_and_survive_a_restart(lab: Lab):
    lab.open("edits.ipynb", notebook_of([SET_UP, DEFINITIONS, WORKFLOW, CHECK, *EDITS]))

    def check(expected):
        assert lab.run_cell(2)
        assert lab.run_cell(3)
        expect(lab.output(3)).to_contain_text(expected)

    assert lab.run_cell(0)
    assert lab.run_cell(1)
    check("999 with 0 cached steps")
    check("999 with 4 cached steps")
    for index, expected in enumerate(EDITS.values(), 4):
        assert lab.run_cell(index)
        check(expected)
    lab.screenshot("edits")
    lab.restart()
    assert lab.run_cell(0)
    assert lab.run_cell(1)
    check("999 with 4 cached steps")

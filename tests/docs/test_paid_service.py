"""The recipe for a paid service, against one that sets cookies and asks for a pause."""

import os
import subprocess
import sys

import pytest

from tests.docs.pages import ROOT, blocks
from tests.support.paid_service import PaidService


@pytest.mark.weekly
def test_the_recipe_pays_once_for_each_text_also_after_a_restart(tmp_path):
    (recipe,) = [
        block.text
        for block in blocks(ROOT / "docs/guide/recipes.md")
        if block.mark == ("run by", "tests/docs/test_paid_service.py")
    ]
    program = f"{recipe}\nprint(reviews['label'].dropna().tolist(), *mpreg_lab.find_cluster().runs[-1].errors)"
    bills = []

    with PaidService(pause_at="broken") as service:
        settings = {"SERVICE_URL": service.url, "SERVICE_KEY": "made-up", "MPREG_STORE": "answers", "no_proxy": "*"}
        for is_repeated in False, True:
            command = [sys.executable, "-c", program]
            done = subprocess.run(
                command, cwd=tmp_path, env=os.environ | settings, capture_output=True, text=True, check=False
            )
            assert done.stdout == "['GREAT', 'BROKEN', 'CHEAP'] classify[1]\n"
            assert ["(the network)" in line for line in done.stderr.splitlines()] == [True] * is_repeated
            bills.append(sorted(service.billed))
            service.billed.clear()

    assert bills == [["broken", "cheap", "great", "trial"], ["trial"]]
    assert service.refused[0] == "broken"

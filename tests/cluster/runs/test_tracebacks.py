"""The tracebacks of steps that are expressions show the line of the workflow."""

from __future__ import annotations

import pytest

from mpreg_lab import parse_workflow
from tests.cluster.launching import launched

TEXT = """
numbers = echo({"a": 1})
bad = echo(
    numbers["ä"] + 1)
many = [numbers[name] for name in ["a", "b"]]
"""


@pytest.mark.parametrize("way", ["memory", "processes"])
def test_a_failed_expression_shows_its_line(way: str):
    with launched({"a": [], "b": []}, way) as cluster:
        first = cluster.run(parse_workflow(TEXT, {}).workflow, check=False)
        again = first.rerun(check=False)

    for run in (first, again):
        shown = {str(name): step.failure.traceback for name, step in run.record.steps.items() if step.failure}
        assert shown.keys() == {'numbers["ä"] + 1', "many[1]"}
        assert 'File "<workflow>", line 4, in <lambda>\n    numbers["ä"] + 1)\n' in shown['numbers["ä"] + 1']
        assert 'line 5, in <lambda>\n    many = [numbers[name] for name in ["a", "b"]]\n' in shown["many[1]"]

"""A loop that had to run in order is tried again when its cause may be gone."""

import importlib
import sys

import pytest

from mpreg_lab.parallel_loops.runtime.planning.planner import Planner

SOLVER = """
class Base:
    def answer(self, x):
        CHANGE
        return slow(x)
class Solver(Base):
    pass
solvers = {"first": Solver()}
"""


def test_a_loop_is_parallel_after_an_inherited_method_is_edited(notebook, assume):
    assume("loops are slow")
    cell = "%%mpreg_parallel --always\nfound = [solvers['first'].answer(x) for x in range(3)]"
    notebook.begin(SOLVER.replace("CHANGE", "vars(self).update(last=x)"))
    first = notebook.run(cell)

    notebook.run(SOLVER.replace("CHANGE", "pass"))
    corrected = notebook.run(cell)

    assert (first.here, corrected.here, corrected.error) == (3, 0, None), corrected.reasons
    assert "--independent" in first.said


def test_a_loop_is_parallel_after_a_module_is_installed(notebook, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    cell = "%%mpreg_parallel --always\nfound = [converted(x) for x in range(3)]"
    notebook.begin("def converted(x):\n  import late_units\n  return slow(x * late_units.INCH)")
    first = notebook.run(cell)

    (tmp_path / "late_units.py").write_text("INCH = 2.54")
    importlib.invalidate_caches()
    corrected = notebook.run(cell)
    sys.modules.pop("late_units", None)

    assert isinstance(first.error, ImportError)
    assert (corrected.here, corrected.error) == (0, None)


@pytest.mark.parametrize(("noted", "items", "is_parallel"), [("8", 3000, True), ("x", 3000, False), ("8", 300, False)])
def test_a_long_loop_is_parallel_if_a_model_only_changes_once(notebook, clock, monkeypatch, noted, items, is_parallel):
    clock.step_s = 0.01
    # The change must come after the preparation, whenever the policy makes that.
    prepare = Planner._prepare
    monkeypatch.setattr(Planner, "_prepare", lambda self: notebook.shell.push({"is_late": True}) or prepare(self))
    notebook.begin(f"""
        options, is_late = {{}}, False
        def encode(x):
            if is_late:
                getattr(options, "up" + "date")(length={noted})
            return slow(x)
    """)

    seen = notebook.run(f"%%mpreg_parallel\nfound = [encode(x) for x in range({items})]")

    assert seen.reasons == (() if is_parallel else ("changes 'options'",))
    assert "twice" not in seen.said
    assert notebook.run(f"assert found == [slow(x) for x in range({items})]").error is None

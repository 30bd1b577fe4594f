"""Decides what becomes of each loop of a workflow cell.

`verdicts_of` only reads code, and gives one of three verdicts:

fan-out  The loop only appends, and a comprehension does the same. If the translation finds otherwise, it restores the
         loop and asks again.
stages   Some calls need nothing from earlier iterations. The package `stages` adds a fan-out for each.
whole    The loop is one step, whose box shows a `Cause` from `cells/loop_reasons.py`.

To change a rule, begin with its row in `tests/cells/workflows/test_verdicts.py`.
"""

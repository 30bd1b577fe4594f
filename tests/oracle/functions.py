"""Moves a drawn cell into a function or a method, which the cell then calls."""

import ast
import random
import re
import textwrap

from mpreg_lab.parallel_loops.analysis.liveness import bound_by

_ATTRIBUTES = ("out", "other", "table", "total", "best", "last", "level", "grid", "weights", "model", "rng", "records")
_CLASS = """
class Study:
  def slow(self, x):
    return slow(x * self.factor)
  def of_total(self):
    return self.total
{method}
study = Study()
study.factor, study.total = 1, 0.0
"""


def in_function(text: str, existing: set[str], dice: random.Random, *, is_method: bool) -> str:
    """Return the new cell. Some variables become parameters or attributes, and all end as global ones.

    Args:
        existing: The variables of the set-up.
    """
    used = sorted(existing & set(re.findall(r"\w+", text)))
    attributes = [name for name in used if is_method and name in _ATTRIBUTES and dice.random() < 0.8]
    for name in [*attributes, *["slow", "of_total"] * is_method]:
        text = re.sub(rf"(?<![\w.']){name}\b(?!=)", f"self.{name}", text)
    if dice.random() < 0.3:
        text = text.replace("break", "return i")
    assigned = bound_by(ast.parse(text))
    parameters = ", ".join(name for name in used if name in assigned or dice.random() < 0.5)
    kept = "".join(f"\n  try: globals()[{name!r}] = {name}\n  except NameError: pass" for name in sorted(assigned))
    body = f"try:\n{textwrap.indent(text, '  ')}\nfinally:{kept}"
    function = f"def run({'self, ' * is_method}{parameters}):\n{textwrap.indent(body, '  ')}"
    if not is_method:
        return f"i = 2\n{function}\nreturned = run({parameters})"
    given = "".join(f"study.{name} = {name}\n" for name in attributes)
    return f"i = 2{_CLASS.format(method=textwrap.indent(function, '  '))}{given}returned = study.run({parameters})"

"""Two programs can tell by a digest whether they have the same function."""

from functools import partial

from mpreg_lab.values.comparing.code_digest import code_digest

SOURCE = """
import math
LIMIT = 3
WORDS = {"a", "b"}
def helper(x):
    return math.floor(x)
def f(x, scale=1):
    if x in WORDS:
        x = 0
        x += 1
    return helper(x) * scale + LIMIT + len([n for n in range(2)])
"""


def digest(*cells: str) -> str:
    names = {"__name__": "__main__"}
    for cell in cells:
        exec(cell, names)
    return code_digest(names["f"])


def test_it_ignores_lines_comments_docstrings_and_where_modules_are_imported():
    first, _, rest = SOURCE.lstrip().partition("\n")
    documented = SOURCE.replace("scale=1):", 'scale=1):\n    """Compute."""  # soon')

    assert digest(SOURCE) == digest(first, "\n\n" + rest) == digest(documented)


def test_it_changes_with_code_defaults_helpers_and_small_variables():
    edits = {"* scale": "/ scale", "scale=1": "scale=2", "floor": "ceil", "= 3": "= 3.0", '"b"': '"c"'}
    edits |= {"        x += 1": "    x += 1", "range(2)": "range(3)"}
    for old, new in edits.items():
        assert digest(SOURCE.replace(old, new)) != digest(SOURCE), new


def test_the_state_of_an_object_is_unknown():
    assert code_digest(partial(max, 1)) == ""
    assert code_digest("abc".upper) == ""
    assert code_digest(max) != code_digest(min)

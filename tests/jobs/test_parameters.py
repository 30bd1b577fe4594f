"""`--set` for a notebook: which values it replaces, and with what."""

import datetime
from decimal import Decimal
from pathlib import Path

import pytest

from mpreg_lab.engine.settings.assignments import AssignmentError
from mpreg_lab.jobs.errors import InvalidJobError
from mpreg_lab.jobs.parameters import Cell, with_parameters

IMPORTS = "import datetime, os\nfrom datetime import date\nfrom decimal import Decimal\nfrom pathlib import Path"


def changed(*sources: str, tagged: int | None = None, **settings: str) -> list[str]:
    return with_parameters([Cell(source, number == tagged) for number, source in enumerate(sources)], settings)


def variables(*sources: str, tagged: int | None = None, **settings: str) -> dict[str, object]:
    found: dict[str, object] = {}
    for source in (IMPORTS, *changed(*sources, tagged=tagged, **settings)):
        exec(source, found)
    return found


@pytest.mark.parametrize(
    ("default", "text", "expected"),
    [
        ("3", "26", 26),
        ("-3", "1e3", 1000),
        ("60 * 60", "-5", -5),
        ("0.5", "2", 2.0),
        ("'north'", "007", "007"),
        ("'north'", "'); 1 / 0  # \\\n\"ü", "'); 1 / 0  # \\\n\"ü"),
        ("'north'", "", ""),
        ("False", "True", True),
        ("None", "[1, 2]", [1, 2]),
        ("None", "south", "south"),
        ("(1,\n     2)", "[3]", (3,)),
        ("1, 2", "3, 4", (3, 4)),
        ("{'a': 1}", "{'b': [2]}", {"b": [2]}),
        ("Path('data')", "other/1", Path("other/1")),
        ("Path('data') / 'a'", "b", Path("b")),
        ("Decimal('0.1')", "0.25", Decimal("0.25")),
        ("date(2026, 1, 1)", "2027-02-03", datetime.date(2027, 2, 3)),
        ("datetime.date.today()", "2027-02-03", datetime.date(2027, 2, 3)),
        ("int(os.environ.get('ABSENT', '1'))", "7", 7),
        ("os.getenv('ABSENT', 'a')", "7", "7"),
    ],
)
@pytest.mark.parametrize("tagged", [0, None])
def test_a_value_keeps_its_type(default: str, text: str, expected: object, tagged: int | None):
    value = variables(f"X = {default}", tagged=tagged, X=text)["X"]

    assert (value, type(value)) == (expected, type(expected))


@pytest.mark.parametrize(
    ("default", "text"), [("3", "many"), ("3", "2.5"), ("True", "yes"), ("[1]", "1"), ("date(2026, 1, 1)", "May")]
)
def test_a_text_of_another_type_is_refused(default: str, text: str):
    with pytest.raises(InvalidJobError, match="--set X: expected a value of type"):
        changed(f"X = {default}", X=text)


def test_a_type_that_only_the_kernel_knows_is_checked_there():
    with pytest.raises(AssignmentError, match="--set X: expected a value of type int"):
        variables("X = len('ab')", X="many")


def test_what_is_computed_from_a_parameter_follows_also_in_its_cell():
    found = variables("ä = 'ü'; n: int = 3; a, b = 1, 2\ntwice = 2 * n", "total = twice + b", tagged=0, n="5", b="30")

    assert (found["ä"], found["a"], found["total"]) == ("ü", 1, 40)


def test_the_tagged_cell_has_priority_over_other_assignments():
    assert changed("N = 1", "N = 2", "N = min(N, 9)", tagged=1, N="5") == ["N = 1", "N = 5", "N = min(N, 9)"]
    assert changed("M = 1", "N = 2", tagged=1, M="5") == ["M = 5", "N = 2"]


@pytest.mark.parametrize(
    "source",
    [
        "%load_ext mpreg_lab\n!echo N = 3 \\\n  more\nN = {}  # N = 3\nfiles = !ls\nlen?",
        "\n%%mpreg --cache\nN = {}\nrows = load(N) @ 'gpu' | retries(3)",
        "%%time\n%%mpreg_parallel\nN = {}\r\nawait f(N=3)",
        "  N = {}\n  text = '''\n%N = 3'''",
        "N = {}\ndef f(N=3):\n    N = 4\nclass C:\n    N = 5\nrest = [N for N in range(3)]\nrest = (7\n% N)",
    ],
)
def test_only_the_value_changes_in_a_cell_with_magics_and_look_alikes(source: str):
    others = ["%%bash\nN=3", "%%writefile a.py\nN = 3", "not Python ("]

    assert changed(source.format(3), *others, N="26") == [source.format(26), *others]


@pytest.mark.parametrize(
    "sources",
    [
        ["n = 0", "n += 1"],
        ["n = 0", "n = 1"],
        ["n = 0\nfor n in range(3): pass"],
        ["n = 0\ndef f():\n    global n\n    n = 1"],
        ["n = m = 0"],
        ["n = load()"],
    ],
)
def test_a_variable_that_is_no_constant_needs_the_tag(sources: list[str]):
    with pytest.raises(InvalidJobError, match=r"--set n: it is not a constant.*'parameters'"):
        changed(*sources, n="5")


def test_an_unknown_name_gets_the_closest_one():
    with pytest.raises(InvalidJobError, match=r"--set EPOCH: .* no such parameter.*EPOCHS"):
        changed("EPOCHS = 3", EPOCH="5")

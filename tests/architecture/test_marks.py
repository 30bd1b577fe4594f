"""Only the codec knows the marks in the output of steps."""

import re
from pathlib import Path

import pytest

from mpreg_lab.workflow.steps import output_codec

ROOT = Path(__file__).parents[2] / "mpreg_lab"
CODEC = "workflow/steps/output_codec.py"
ESCAPE = r"(?:\x1b|\\(?:x1b|u001b|u\{1b\}|0?33|N\{ESC(?:APE)?\}))"
MARK = re.compile(rf"{ESCAPE}(?:_|\\\\(?!\[))|\boutput_codec\._", re.IGNORECASE)
"""Either end of a mark, as Python, JavaScript or JSON write it. test_levels.py forbids importing private names."""


def test_only_the_codec_spells_a_mark():
    paths = [*ROOT.rglob("*.py"), *ROOT.rglob("*.js")]

    found = [path.relative_to(ROOT).as_posix() for path in paths if MARK.search(path.read_text(encoding="utf-8"))]

    assert found == [CODEC]


def test_the_codec_offers_no_mark_and_no_pattern():
    public = {name: value for name, value in vars(output_codec).items() if not name.startswith("_")}

    assert [name for name, value in public.items() if isinstance(value, str | bytes | re.Pattern)] == ["DISPLAY_KEY"]


@pytest.mark.parametrize(
    "code", [r'"\x1b_3"', r'b"\033_4/"', r'"\u001B_2"', r'f"{data}\x1b\\"', r'r"\\u001b_5"', "output_codec._FIGURE"]
)
def test_other_spellings_are_detected(code):
    assert MARK.search(code)

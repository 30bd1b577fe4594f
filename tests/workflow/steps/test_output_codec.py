"""The output of a step becomes typed parts and back, with the bytes that releases have stored."""

import json
import random

import pytest

from mpreg_lab import terminal
from mpreg_lab.workflow.steps.findings import ChangedArgument, Findings
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.output_codec import (
    DISPLAY_KEY,
    Display,
    Figure,
    LogRecords,
    Text,
    Turns,
    as_error,
    decode,
    encode,
    find,
    notices_in,
    substitute,
    unmarked,
    unmarked_json,
    with_display_key,
)

NOTICE = Notice(NoticeKind.WARNING, (), "w")
NOTICE_LINE = "\x1b_4eyJraW5kIjoid2FybmluZyIsInZhbHVlcyI6W10sInRleHQiOiJ3In0=\x1b\\w\n"
STORED = {
    "plain\n": Text("plain\n"),
    "\x1b_2\x1b\\line\n": Text(as_error("line\n"), is_error=True),
    "\x1b_2\x1b\\no end\x1b_1\x1b\\": Text(as_error("no end"), is_error=True),
    NOTICE_LINE: Text(encode(NOTICE), notice=NOTICE),
    f"\x1b_2\x1b\\{NOTICE_LINE}": Text(as_error(encode(NOTICE)), is_error=True, notice=NOTICE),
    "\x1b_3\x1b\\\n": Figure(),
    "\x1b_3QUJD\x1b\\\n": Figure("QUJD"),
    "\x1b_3!QUJD\x1b\\\n": Figure("QUJD", is_open=True),
    f"\x1b_5{DISPLAY_KEY}eyJhIjogMX0=\x1b\\x\ny\n\x1b_5\x1b\\": Display.of({"a": 1}, "x\ny", DISPLAY_KEY),
    "\x1b_4=eyJpc19hcGFydCI6dHJ1ZX0=\x1b\\": Findings(is_apart=True),
    "\x1b_4/ab12+cd34+0+17\x1b\\": LogRecords("ab12", "cd34", 0, 17),
    "\x1b_4+1/0/25\x1b\\": Turns(1, 0, 25),
}
"""Written out, because stores and other programs have these bytes."""
SCRAPS = [*"\x1b_\\\n\r!=/+012345aü", "\x1b_", "\x1b\\", "\x1b_2\x1b\\", "\x1b_1\x1b\\", "\x1b_4", "\x1b_5", "9" * 5000]


def test_each_kind_of_part_has_the_bytes_of_the_releases():
    for stored, part in STORED.items():
        assert encode(part) == stored
        assert list(decode(stored)) == [part]


def test_parts_in_any_order_are_decoded_as_they_were():
    rng = random.Random(1)
    others = [part for part in STORED.values() if part != Text("plain\n")]
    for _ in range(300):
        parts = [*rng.choices(others, k=rng.randrange(8)), Findings((ChangedArgument(rng.randrange(9)),))]
        parts.insert(rng.randrange(len(parts)), Text("plain\n"))

        assert list(decode(encode(*parts))) == parts


def test_any_text_is_encoded_as_it_was():
    rng = random.Random(2)
    for _ in range(3000):
        printed = "".join(rng.choices([*SCRAPS, *STORED], k=rng.randrange(10)))

        assert encode(*decode(printed)) == printed


def test_finding_and_substituting_agree_with_decoding():
    rng = random.Random(3)
    for _ in range(300):
        printed = "".join(rng.choices([*SCRAPS, *STORED], k=10))
        parts = list(decode(printed))
        for kind in (Figure, Display, Findings, LogRecords, Turns):
            assert find(printed, kind) == [part for part in parts if isinstance(part, kind)]
            assert substitute(printed, kind) == encode(*[part for part in parts if not isinstance(part, kind)])


def test_a_notice_within_a_line_of_standard_error_stays_on_that_stream(capsys):
    printed = as_error("begun " + encode(NOTICE)) + "out\n"

    terminal.write(printed)

    assert notices_in(printed) == [NOTICE]
    assert capsys.readouterr() == ("out\n", "begun w\n")


@pytest.mark.parametrize(
    ("mark", "shown"),
    [
        ("\x1b_4abcd\x1b\\", ""),
        ("\x1b_4=abcd\x1b\\", ""),
        ("\x1b_4+1/2\x1b\\", ""),
        (f"\x1b_4/a+b+1+{'9' * 5000}\x1b\\", ""),
        (encode(Display.of({"text/html": "<b>"}, "text", "0" * 32)), "text\n"),
        ("\x1b_Ga=T;QUJD\x1b\\", "\x1b_Ga=T;QUJD\x1b\\"),
    ],
    ids=["notice", "findings", "turns", "long number", "other key", "image for a terminal"],
)
def test_what_only_looks_like_a_mark_is_text_of_its_stream(mark, shown, capsys):
    printed = f"a{mark}b\n" + as_error(f"c{mark}d\n")

    terminal.write(printed)

    assert all(isinstance(part, Text) and part.notice is None for part in decode(printed))
    assert capsys.readouterr() == (f"a{shown}b\n", f"c{shown}d\n")


def test_a_value_that_another_program_has_displayed_can_get_our_key():
    printed = encode(Display.of({"a": 1}, "x", "0" * 32))

    (value,) = find(with_display_key(printed, "0" * 32, DISPLAY_KEY), Display)

    assert (value.forms(), value.text) == ({"a": 1}, "x")


def test_users_see_only_the_texts_also_in_json():
    printed = encode(*STORED.values())

    assert unmarked(printed) == "plain\nline\nno endw\nw\n[figure]\n[figure]\n[figure]\nx\ny\n"
    assert json.loads(unmarked_json(json.dumps(printed))) == unmarked(printed)

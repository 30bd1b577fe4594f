"""A first part of the gate, and that the gate can fail. `python -m tests.gate check` runs all of it."""

from contextlib import closing
from dataclasses import replace

import pytest

from tests.environments import ROOT
from tests.gate import crossings
from tests.gate.checking import Checker, all_programs
from tests.gate.programs import parse
from tests.gate.records import Reason, Record, read_reasons, read_releases

PROGRAMS = all_programs()
FIRST = [program for program in PROGRAMS if program.name.startswith("first/")]
RECORDS = [Record(release) for release in read_releases()]
LOOP = """
#### loop
import sys
def square(x):
    return x * x
---
squares = {}
for x in range(3):
    squares[x] = square(x)
"""
FORGET = (
    "get_ipython().events.register('post_run_cell', lambda _: __import__('mpreg_lab').find_cluster().clear_cache())"
)


@pytest.fixture(scope="module")
def checker():
    with closing(Checker(ROOT)) as checker:
        yield checker


@pytest.mark.parametrize("program", FIRST, ids=lambda program: program.name)
def test_a_program_is_no_worse_than_on_the_releases(program, checker):
    verdict = checker.check(program, RECORDS, read_reasons())

    if verdict.findings:
        pytest.fail("\n".join(map(str, verdict.findings)), pytrace=False)


def test_each_release_has_recorded_each_program():
    missing = {program.name for program in PROGRAMS for record in RECORDS if record.facts_of(program) is None}

    assert not missing, "Run: python -m tests.gate record"


def test_programs_have_different_names():
    assert len({program.name for program in PROGRAMS}) == len(PROGRAMS)


def test_each_reason_names_programs_and_releases_that_exist():
    for reason in read_reasons():
        assert set(reason.against) <= {*read_releases(), "whole"}
        for pattern in reason.programs:
            assert any(Reason("", (), (), (pattern,)).names(program.name) for program in PROGRAMS), pattern


def test_the_crossings_have_each_pair():
    rows = [tuple(program.name.removeprefix("crossings/").split("-")) for program in crossings.crossings()]
    forms, lines, flags, steps = map(len, (crossings.FORMS, crossings.ABOVE, crossings.FLAGS, crossings.NEXT))

    assert len(crossings.pairs_in(rows)) == forms * (lines + flags + steps) + lines * (flags + steps) + flags * steps


def with_change(program, code):
    """Return the program with code that only the kernels of mpreg_lab run, which stands for a fault of the package."""
    first, *others = program.cells
    return replace(program, cells=(replace(first, code=first.code + code), *others))


def record_of(program, facts):
    record = Record("earlier")
    record.add(program, facts)
    return record


@pytest.fixture(scope="module")
def loop_and_facts(checker):
    [program] = parse("own", LOOP)
    return program, [outcome.facts for outcome in checker.observe(program)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "aspect", "text"),
    [
        ("def square(x): return x + x", "result", "variable squares"),
        ("def square(x): raise KeyError(x)", "result", "KeyError"),
        ("def square(x): print(x); return x * x", "messages", "new note"),
        ("def square(x): print(x, file=sys.stderr); return x * x", "messages", "new message"),
        ("def square(x): open('last', 'w').close(); return x * x", "parallel", "1 steps can run at once instead of 3"),
        (FORGET, "cache", "computed again"),
        ("def square(x): display('note'); return x * x", "nbval", "Unexpected output fields"),
    ],
)
def test_a_change_for_the_worse_fails_unless_it_has_a_reason(change, aspect, text, checker, loop_and_facts):
    program, facts = loop_and_facts
    changed = replace(with_change(program, change), is_alone=change == FORGET)

    findings = checker.check(changed, [record_of(changed, facts)], []).findings

    finding = next(each for each in findings if (each.baseline, each.aspect) == ("earlier", aspect))
    assert text in finding.text
    assert Reason("it is better so", ("earlier",), (aspect,), ("own/*",)).excuses(finding)
    assert not Reason("it is better so", ("1.0.0",), (aspect,), ("own/*",)).excuses(finding)


@pytest.mark.slow
def test_a_view_that_falls_back_to_text_fails(checker):
    [program] = parse("own", "#### view\nimport sys\n--- api\nprint('The view of this run failed', file=sys.stderr)")

    assert [finding.aspect for finding in checker.check(program, [], []).findings] == ["view"]

"""A first part of the gate, and that the gate can fail. `python -m tests.gate check` runs all of it."""

import pickle
import sys
from argparse import Namespace
from collections import defaultdict
from contextlib import closing
from dataclasses import replace
from fnmatch import fnmatchcase
from itertools import product

import joblib
import msgspec
import numpy as np
import pytest

from tests.gate import __main__ as command
from tests.gate import crossings, loop_crossings, probe, records
from tests.gate.checking import Checker, all_programs
from tests.gate.comparison import PYTHON, WHOLE, Facts, Finding, Outcome, findings_in
from tests.gate.kernels import Kernel, Way
from tests.gate.programs import parse
from tests.gate.records import Loss, Record, Splitting, read_failing, read_reasons
from tests.gate.trials import Seen, run_program
from tests.support import releases
from tests.support.environments import ROOT

PROGRAMS = all_programs()
FIRST = [program for program in PROGRAMS if program.name.startswith("first/")]
RECORD = Record(releases.last_release().version)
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
# With retries, the loop stays a step, and the notebook does not take it over for the cache.
ONE_STEP = """
get_ipython().run_line_magic('mpreg', 'config retries 1')
def square(x): open('last', 'w').close(); return x * x
"""
CHANGELOG = """
## Unreleased
### Other changes
- Loops are much faster.
### Upgrading from {0}
- Add `--always` to keep
  the steps of a cell.
## {0}
### Upgrading from an earlier release
- Upgrade clients and nodes together.
"""
LOSS = {"aspects": ["cache"], "programs": ["own/*"], "gain": "It is faster.", "upgrade": "to keep the steps"}


@pytest.fixture
def changelog(tmp_path, monkeypatch):
    path = tmp_path / "CHANGELOG.md"
    path.write_text(CHANGELOG.format(RECORD.release), encoding="utf-8")
    monkeypatch.setattr(releases, "CHANGELOG", path)


@pytest.fixture(scope="module")
def checker():
    with closing(Checker(ROOT)) as checker:
        yield checker


@pytest.mark.parametrize("program", FIRST, ids=lambda program: program.name)
def test_a_program_is_no_worse_than_on_the_release(program, checker):
    verdict = checker.check(program, RECORD, read_reasons(), failing=read_failing())

    if verdict.findings:
        pytest.fail("\n".join(map(str, verdict.findings)), pytrace=False)


def test_the_release_has_recorded_each_program():
    missing = {program.name for program in PROGRAMS if RECORD.facts_of(program) is None}

    assert not missing, "Run: python -m tests.gate record"


def test_programs_have_different_names():
    assert len({program.name for program in PROGRAMS}) == len(PROGRAMS)


def test_only_the_last_release_has_a_record():
    assert [path.name for path in records.FOLDER.iterdir() if path.is_dir()] == [RECORD.release]


def test_each_reason_names_programs_that_exist():
    for reason in read_reasons():
        for pattern in reason.programs:
            assert any(fnmatchcase(program.name, pattern) for program in PROGRAMS), pattern


def test_each_failing_program_must_equal_python_once_it_is_repaired():
    exact = {program.name for program in PROGRAMS if program.is_exact}
    assert read_failing().keys() <= exact | {f"{program.name} --eager" for program in PROGRAMS}


def test_the_crossings_have_each_pair():
    rows = [tuple(program.name.removeprefix("crossings/").split("-")) for program in crossings.crossings()]
    forms, lines, flags, steps = map(len, (crossings.FORMS, crossings.ABOVE, crossings.FLAGS, crossings.NEXT))

    assert len(crossings.pairs_in(rows)) == forms * (lines + flags + steps) + lines * (flags + steps) + flags * steps


def test_the_crossings_of_loops_have_each_pair():
    rows = [tuple(program.name.partition("/")[2].split("-")) for program in loop_crossings.loop_crossings()]

    assert crossings.pairs_in(rows) == crossings.pairs_in(product(*loop_crossings.DIMENSIONS))


@pytest.mark.parametrize(
    ("then", "now", "aspects"),
    [
        (["load(k)[0]", "total"], ["total"], ["cache"]),
        (["total"], [], ["cache"]),
        (["total"], ["load(k)[0]"], ["cache"]),
        (["sizes"], ["sizes[0]"], []),
        (["(load(k) for k in ks)"], ["load(k)[0]"], []),
    ],
)
def test_a_vanished_step_is_a_lost_hit_unless_its_items_are_hits(then, now, aspects):
    [program] = parse("own", "#### one_cell\npass")
    steps = [{"name": name, "status": "cached", "is_helper": False} for name in now]

    findings = findings_in(program, [Outcome(Facts(hits=now), Seen(steps=steps), {})], "earlier", [Facts(hits=then)])

    assert [finding.aspect for finding in findings] == aspects


@pytest.mark.parametrize(
    ("then", "keys", "aspects"),
    [(["a"], "xx", []), (["a"], "xy", ["cache"]), (["a"], ["", ""], ["cache"]), (["a", "b"], "xx", ["cache"])],
)
def test_only_equal_steps_can_exchange_a_hit(then, keys, aspects):
    [program] = parse("own", "#### one_cell\npass")
    steps = [
        {"name": name, "status": status, "key": key, "is_helper": False}
        for name, status, key in zip("ab", ("done", "cached"), keys, strict=True)
    ]

    now = Outcome(Facts(hits=["b"]), Seen(steps=steps), {})

    assert [finding.aspect for finding in findings_in(program, [now], "earlier", [Facts(hits=then)])] == aspects


@pytest.mark.usefixtures("changelog")
@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"gain": " "}, "what users gain"),
        ({"upgrade": None}, "missing required field `upgrade`"),
        ({"upgrade": "steps"}, "at least 3 words"),
        ({"upgrade": "Loops are much faster"}, "has no step"),
        ({"upgrade": "Upgrade clients and nodes together"}, "has no step"),
        ({"aspects": ["speed"]}, "the aspects are"),
        ({"against": ["whole"]}, "unknown field `against`"),
    ],
)
def test_a_loss_needs_a_gain_and_an_upgrade_step_of_the_next_release(change, error):
    entry = {key: value for key, value in (LOSS | change).items() if value is not None}

    with pytest.raises(msgspec.ValidationError, match=error):
        msgspec.convert(entry, Loss)


@pytest.mark.usefixtures("changelog")
def test_a_reason_excuses_only_its_own_baseline(tmp_path, monkeypatch):
    path = tmp_path / "reasons.toml"
    lines = [f"{key} = {value!r}" for key, value in LOSS.items()]
    path.write_text("\n".join(["[[loss]]", *lines, "[[splitting]]", *lines[:2], "reason = 'It runs twice.'"]))
    monkeypatch.setattr(records, "REASONS", path)
    findings = [Finding("own/loop", baseline, 1, "cache", "") for baseline in (RECORD.release, WHOLE, PYTHON)]

    loss, splitting = read_reasons()

    assert [loss.excuses(finding) for finding in findings] == [True, False, False]
    assert [splitting.excuses(finding) for finding in findings] == [False, True, False]
    assert not loss.excuses(replace(findings[0], program="other/loop"))
    assert not loss.excuses(replace(findings[0], aspect="result"))


def test_no_reason_lets_splitting_change_a_result():
    with pytest.raises(ValueError, match="must not change a result"):
        Splitting(("result",), ("own/*",), "Python promises no order.")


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


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "aspect", "text"),
    [
        ("def square(x): return x + x", "result", "variable squares"),
        ("def square(x): raise KeyError(x)", "result", "KeyError"),
        ("def square(x): print(x); return x * x", "messages", "new note"),
        ("def square(x): print(x, file=sys.stderr); return x * x", "messages", "new message"),
        (ONE_STEP, "parallel", "1 steps can run at once instead of 3"),
        (FORGET, "cache", "computed again"),
        ("def square(x): display('note'); return x * x", "nbval", "Unexpected output fields"),
    ],
)
def test_a_change_for_the_worse_fails(change, aspect, text, checker, loop_and_facts):
    program, facts = loop_and_facts
    changed = replace(with_change(program, change), is_alone=change in (FORGET, ONE_STEP))

    findings = checker.check(changed, record_of(changed, facts), []).findings

    finding = next(each for each in findings if (each.baseline, each.aspect) == ("earlier", aspect))
    assert text in finding.text


@pytest.mark.slow
@pytest.mark.usefixtures("changelog")
@pytest.mark.parametrize(("aspect", "left"), [("parallel", set()), ("cache", {"parallel"})])
def test_an_accepted_loss_passes(aspect, left, checker, loop_and_facts):
    program, facts = loop_and_facts
    wider = [msgspec.structs.replace(cell, width=2 * cell.width) for cell in facts]
    loss = msgspec.convert(LOSS | {"aspects": [aspect]}, Loss)

    findings = checker.check(program, record_of(program, wider), [loss]).findings

    assert {finding.aspect for finding in findings} == left


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mark", "change", "is_listed", "expected"),
    [
        ("", "total = 2", False, []),
        ("exact", "", False, []),
        ("exact", "total = 2", False, [(PYTHON, "result")]),
        ("exact", "total = 2", True, []),
        ("exact", "total = count = 2", True, [("earlier", "result")]),
        ("exact", "", True, [(PYTHON, "failing")]),
    ],
)
def test_an_exact_program_equals_python_unless_it_is_listed_as_failing(mark, change, is_listed, expected, checker):
    [program] = parse("own", f"#### total {mark}\ntotal = count = 1\n")
    changed = with_change(program, change)
    record = record_of(changed, [Facts(differs=["variable total"])])

    findings = checker.check(changed, record, [], failing=[program.name] if is_listed else []).findings

    assert [(finding.baseline, finding.aspect) for finding in findings] == expected


@pytest.mark.slow
def test_an_exact_program_fails_for_an_assertion_that_the_release_has_failed_too(checker):
    [program] = parse("own", "#### asserts exact\ntotal = 1\n--- api\nassert total == 2")
    record = record_of(program, [Facts(), Facts(error="AssertionError")])

    findings = checker.check(program, record, []).findings

    assert [(finding.baseline, finding.cell, finding.aspect) for finding in findings] == [(PYTHON, 2, "result")]


@pytest.mark.weekly
@pytest.mark.parametrize(("fault", "exit_code"), [("total = 2", 1), ("print('a note')", 0)])
def test_a_wrong_value_fails_although_its_repetition_passes(fault, exit_code, tmp_path, monkeypatch, capsys):
    steady, unsteady = parse("own", "import os\n#### steady\ntotal = 1\n#### unsteady\ntotal = 1\n")
    marker = str(tmp_path / "has_run")
    unsteady = with_change(unsteady, f"if not os.path.exists({marker!r}):\n    os.mkdir({marker!r})\n    {fault}")
    record = record_of(steady, [Facts()])
    record.add(unsteady, [Facts()])
    monkeypatch.setattr(command, "Record", lambda _: record)
    monkeypatch.setattr(command, "_MOST_REPEATS", 1)
    monkeypatch.setattr(sys, "path", list(sys.path))
    options = Namespace(eager=False, commit=None, jobs=1, verbose=False, weekly=False, batch=None)

    assert command.check([steady, unsteady], options) == exit_code
    assert "UNSTEADY own/unsteady" in capsys.readouterr().out


def files_with(model, folder, monkeypatch):
    """Return the bytes of a saved model, and what the gate compares of them."""
    monkeypatch.chdir(folder)
    joblib.dump(model, "model.joblib")
    return (folder / "model.joblib").read_bytes(), probe._files()


@pytest.mark.parametrize(("weight", "is_equal"), [(1.0, True), (1.5, False)])
def test_a_pickle_is_compared_by_its_value(weight, is_equal, tmp_path, monkeypatch):
    key = "n_features_in_"
    equal_key = pickle.loads(pickle.dumps(key))

    first, first_seen = files_with([{key: np.ones(50)}, {key: 1}], tmp_path, monkeypatch)
    second, second_seen = files_with([{key: np.full(50, weight)}, {equal_key: 1}], tmp_path, monkeypatch)

    assert first != second
    assert (first_seen == second_seen) is is_equal


def test_a_pickle_that_is_appended_to_another_counts(tmp_path, monkeypatch):
    whole, seen = files_with(np.ones(100), tmp_path, monkeypatch)
    contents = [seen["model.joblib"]]
    for appended in (1, 2):
        (tmp_path / "model.joblib").write_bytes(whole + pickle.dumps(appended))
        contents.append(probe._files()["model.joblib"])

    assert len(set(contents)) == 3


def test_a_damaged_pickle_is_compared_by_its_bytes(tmp_path, monkeypatch):
    whole, seen = files_with(np.ones(100), tmp_path, monkeypatch)
    contents = [seen["model.joblib"]]
    for end in (-100, -200):
        (tmp_path / "model.joblib").write_bytes(whole[:end])
        contents.append(probe._files()["model.joblib"])

    assert len(set(contents)) == 3


@pytest.mark.parametrize("count", [1, 4, 200])
@pytest.mark.parametrize("jobs", [1, 3, 8])
def test_the_programs_that_share_kernels_do_not_depend_on_the_jobs(count, jobs):
    batches = command.in_batches(PROGRAMS[:count])
    shared = defaultdict(list)

    command._for_each(batches, lambda checker, program: shared[checker].append(program), ROOT, jobs)

    assert sorted(shared.values(), key=batches.index) == batches
    assert [program for batch in batches for program in batch] == PROGRAMS[:count]


@pytest.mark.slow
def test_a_warning_of_an_earlier_program_is_shown_again():
    [program] = parse("own", "#### exits\nimport sys\n--- py\nsys.exit(0)")

    with closing(Kernel(Way.PLAIN, ROOT)) as kernel:
        kinds = [run_program(program, kernel)[-1].message_kinds for _ in range(3)]

    assert kinds == [{"UserWarning"}] * 3


@pytest.mark.slow
def test_a_view_that_falls_back_to_text_fails(checker):
    [program] = parse("own", "#### view\nimport sys\n--- api\nprint('The view of this run failed', file=sys.stderr)")

    record = record_of(program, [Facts(), Facts(messages=["message"])])

    assert [finding.aspect for finding in checker.check(program, record, []).findings] == ["view"]

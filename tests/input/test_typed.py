"""Cells and magics as people type and paste them."""

import json
import pickle

import pytest
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab import LocalCluster, Ref, Run, Step, Workflow, parse_workflow, running_clusters
from mpreg_lab.errors import MagicError, NotationError, UnknownStepError
from mpreg_lab.notebook.magics.commands import COMMANDS
from tests.node.mpreg.mpreg_server import MpregCluster
from tests.support.each import each

MICRO, MU = "\N{MICRO SIGN}s", "\N{GREEK SMALL LETTER MU}s"


@pytest.fixture
def shell():
    shell = InteractiveShell()
    shell.run_cell("%load_ext mpreg_lab")
    yield shell
    shell.run_cell("%unload_ext mpreg_lab")
    for cluster in running_clusters():
        cluster.stop()
    shell.history_manager.end_session()
    InteractiveShell.clear_instance()


def run(shell, cell):
    with capture_output():
        done = shell.run_cell(cell)
    done.raise_error()
    return done.result


@each(
    "text",
    [
        "    a = f(1,\n  2)\n\n    b = f(a)",
        "\n# first\n\ta = f(1, 2)\r\n\tb = f(a)\r\n  ",
        "\ufeffa = f(1, 2)\nb = f(a)",
    ],
)
def test_lines_that_are_indented_alike_are_the_same_workflow(text):
    assert parse_workflow(text, {}).workflow == Workflow([Step("a", "f", (1, 2)), Step("b", "f", (Ref("a"),))])


def test_an_error_in_an_indented_text_marks_its_place():
    with pytest.raises(NotationError) as raised:
        parse_workflow("    a = f()\n    b = f(missing)", {})

    error = raised.value
    assert (error.line, error.text[error.column : error.end_column]) == (2, "missing")


@each(
    "row",
    [
        ("a =\xa0f('\xa0')", 3, "no-break space.*normal space"),
        ("a = f('\u201c') @ \u201cgpu\u201d", 13, 'left double quotation mark.*straight quote: "'),
        ("a = f(\u2018x\u2019)", 6, "straight quote: '"),
        ("a = f(\u22121)", 6, "minus sign.*with -"),
        ("a = f()\u200b", 7, "zero width space.*Delete"),
    ],
)
def test_a_pasted_character_in_a_workflow_is_named_with_its_replacement(row):
    text, column, message = row
    with pytest.raises(NotationError, match=message) as raised:
        parse_workflow(text, {})

    assert raised.value.column == column


@each(
    "row",
    [
        ("a b  # isn't \u201cc\u201d", ["a", "b"]),
        ("run#1.json '#a' \"b # c\" \\#d", ["run#1.json", "#a", "b # c", "#d"]),
        ("Bob\u2019s\u2013run.json 'a\xa0b'", ["Bob\u2019s\u2013run.json", "a\xa0b"]),
        ("a=gpu, b=cpu", ["a=gpu,", "b=cpu"]),
    ],
)
def test_a_line_is_split_like_in_a_shell(row):
    assert COMMANDS["start"].words(row[0]) == row[1]


def test_comments_after_magics_are_ignored(shell):
    run(shell, "%mpreg start\tone=csv two  # two nodes")
    run(shell, "%%mpreg_functions # on all nodes\ndef double(x): return 2 * x")
    result = run(shell, "%%mpreg_workflow  # don't wait\n  a = double(2)")

    assert list(shell.user_ns["cluster"].nodes) == ["one", "two"]
    assert (result.record.name, result["a"]) == ("", 4)


def test_a_line_whose_words_are_not_what_they_look_like_starts_nothing(shell):
    for line, message in {
        "start\xa03": "no-break space",
        "start a\xa0b": "no-break space",
        "start a=\u201cgpu\u201d": "straight quote",
        "start 2 \u2014processes": "em dash",
        "start a=gpu, model": "ends with a comma",
        "start a, b": "ends with a comma",
        "start \xb2": "is not a node",
    }.items():
        with pytest.raises(MagicError, match=message):
            run(shell, f"%mpreg {line}")
    assert "cluster" not in shell.user_ns


def test_a_step_is_found_by_its_name_as_it_was_typed():
    text = f"{MICRO} = [echo(x) for x in {MICRO}_in]\none_{MICRO} = echo(3)"
    with LocalCluster(1) as cluster:
        workflow = parse_workflow(text, {f"{MICRO}_in": [5, 6]}).workflow
        live = cluster.run(workflow)
        for shown in (live, Run.from_json(live.to_json())):
            assert shown[MICRO] == shown[MU] == shown.results[MICRO] == shown.results.get(MICRO) == [5, 6]
            assert shown[f"{MICRO}[1]"] == shown[MICRO, 6] == 6
            assert list(shown.frame(MICRO)["result"]) == [5, 6]
        assert cluster.run(Workflow([Step("b", "echo", (live.ref(f"one_{MICRO}"),))]))["b"] == 3
        assert live.rerun(from_step=MICRO).record.steps[f"one_{MU}"].status == "reused"
    assert workflow.step(f"one_{MICRO}").args == (3,)
    assert type(pickle.loads(pickle.dumps(live.results))) is dict
    assert json.loads(json.dumps(live.results)) == {MU: [5, 6], f"one_{MU}": 3}


def test_steps_that_python_does_not_name_keep_their_spelling():
    with LocalCluster(1) as cluster:
        both = cluster.run(Workflow([Step(MICRO, "echo", (1,)), Step(MU, "echo", (2,))]))
        with pytest.raises(UnknownStepError, match=r"Did you mean '\\xb5s'\? It looks the same as '\\u03bcs'"):
            cluster.run(Workflow([Step(MICRO, "echo", (1,)), Step("b", "echo", (Ref(MU),))]))

    assert (both[MICRO], both[MU]) == (1, 2)


def test_functions_and_variables_are_found_by_their_names_as_they_were_typed(shell):
    run(shell, f"%mpreg start 1 --as lab_{MICRO}")
    run(shell, f"%%mpreg_functions\ndef to_{MICRO}(s): return s * 10**6")
    run(shell, f"lab_{MICRO}.register(abs, name='abs_{MICRO}')")
    run(shell, f"%%mpreg_workflow -c lab_{MICRO} -o run_{MICRO}\na = abs_{MICRO}(-2)")

    assert run(shell, f"lab_{MICRO}.call('to_{MICRO}', run_{MICRO}['a'])") == 2_000_000
    assert run(shell, f"%mpreg run run_{MICRO}")["a"] == 2
    run(shell, f"lab_{MICRO}.unregister('to_{MICRO}')")
    run(shell, f"%mpreg unregister abs_{MICRO}")
    assert list(run(shell, "%mpreg functions").index) == ["echo", "echos"]


def test_a_function_of_an_mpreg_server_is_called_by_the_name_that_the_server_knows():
    with MpregCluster() as theirs, LocalCluster(1) as ours:
        ours.join(theirs.start({MICRO: lambda s: s * 10**6}).url)

        assert ours.call(MICRO, 1) == ours.run(parse_workflow(f"a = {MICRO}(1)", {}).workflow)["a"] == 10**6

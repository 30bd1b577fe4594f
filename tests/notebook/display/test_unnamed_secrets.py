"""The text of a variable is in nothing that a user saves or shares, whatever the variable is called."""

import base64
import json
import re
import runpy

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab import Run, Step, Workflow, parse_workflow
from mpreg_lab.notebook.display.run_display import RunDisplay
from mpreg_lab.system.permissions import others_can_use
from mpreg_lab.view.reports.state import Wanted
from mpreg_lab.workflow.notation import to_notation
from tests.notebook.display.test_cell_variables import saved_html
from tests.notebook.magics.test_magics import shell  # noqa: F401

SETUP = """
import types
import mpreg_lab
pw = "Xk4" + "mQ7vTz2"
phrase = "sword" + "fish"
creds = ("reader", "tiger" + "-lily-9")
hook = "https://hooks.example/services/" + "bQzLw" + "KpRtVnXs"
conf = types.SimpleNamespace(login={"word": "open" + "Sesame!"})
size, models = 4711, ["ridge", "lasso"]
def ask(*args, **options):
    return len(repr([args, options]))
def refuse(*args):
    raise OSError(f"denied: {args}, {hook[21:]}")
def choose(model, word):
    return refuse(word) if model == "lasso" else 1
def echo(value):
    return {"given": f"{value}"}
"""
SECRETS = re.compile(".{0,60}(?:mQ7vTz2|swordfish|tiger-lily|KpRtVnXs|openSesame)")
CELLS = (
    "y = ask('reader', pw, phrase, creds, hook, conf)",
    "y = ask(a=phrase, b=creds[1], c=f'{hook}/1', d=conf.login)",
    "y = ask(*creds, **conf.login)",
    "y = ask(phrase) + len(phrase)\nz = ask(y, [phrase])",
    "n = 0\nfor m in models:\n    n += ask(m, n, phrase, creds)",
    "ys = [ask(m, phrase, f'{m}:{pw}') for m in models]",
    "ys = [ask(url) for url in [f'{hook}/{m}' for m in models]]",
    "y = refuse(pw, phrase, creds, conf)",
    "ys = [refuse(m, phrase) for m in models]",
    "y = echo(pw)",
)


def execute(shell, text):  # noqa: F811
    with capture_output():
        shell.run_cell(text, store_history=True)
    return shell.user_ns.get("run")


def views_of(ran):
    live = RunDisplay(ran)
    assert live.wait(30)
    live.view.look("page", Wanted(steps=frozenset(range(len(ran._drawn.table)))))  # As after clicks.
    text = json.dumps([live.view.get_state(), saved_html(ran)], ensure_ascii=False)
    live.release()
    return text + "".join(base64.b64decode(each).decode() for each in re.findall(r"svg\+xml;base64,([\w+/=]+)", text))


def exports_of(ran):
    texts = [getattr(ran, f"to_{name}")() for name in ("json", "html", "svg", "dot", "mermaid", "trace")]
    for export in (lambda: ran.to_python(), lambda: to_notation(ran.workflow)):
        try:
            texts.append(export())
        except (ValueError, AttributeError) as error:  # An object has no literal, and a parallel cell no workflow.
            texts.append(str(error))
    return "\n".join(texts)


@pytest.mark.weekly_except("%%mpreg_workflow")
@pytest.mark.parametrize(
    "magic", ["%%mpreg_workflow", "%%mpreg_workflow --always", "%%mpreg_parallel --graph --always"]
)
def test_views_and_exports_of_a_cell_lack_the_texts_of_variables(shell, magic):  # noqa: F811
    execute(shell, SETUP)
    leaks = {}
    for text in CELLS:
        ran = execute(shell, f"{magic} -o run\n{text}")
        if found := SECRETS.findall(views_of(ran) + exports_of(ran)):
            leaks[text] = sorted(set(found))

    assert not leaks, json.dumps(leaks, indent=1)


def test_runs_without_a_cell_lack_them_too(shell):  # noqa: F811
    execute(shell, SETUP + "cluster = mpreg_lab.LocalCluster(1)")
    names = shell.user_ns
    cluster = names["cluster"]
    cluster.register(names["ask"])

    ran = cluster.run(
        Workflow([Step("y", "ask", ("reader", names["phrase"]), {"auth": names["creds"], "to": names["hook"]})])
    )
    list(cluster.map(names["refuse"], names["models"], [names["phrase"]] * 2, return_exceptions=True))

    assert [SECRETS.findall(views_of(ran) + exports_of(ran)) for ran in (ran, cluster.runs[-1])] == [[], []]


def test_a_load_test_lacks_them(shell):  # noqa: F811
    execute(shell, SETUP + "%mpreg start 1")
    for line in ("y = ask(m, pw, phrase, creds)", "y = choose(m, phrase)"):
        load = execute(shell, f"%%mpreg_load --callers 1 --requests 6 --each m=models -o run\n{line}")

        assert not SECRETS.findall(load.to_json() + load.to_html() + repr(load))


def test_literals_numbers_and_items_stay(shell):  # noqa: F811
    execute(shell, SETUP)
    ran = execute(shell, "%%mpreg_workflow --always -o run\nys = [ask(m, 'by-month', size, phrase) for m in models]")

    shown = views_of(ran)

    assert not [text for text in ("'ridge'", "'lasso'", "'by-month'", "4711", "phrase") if text not in shown]


def test_an_exported_script_reads_its_secrets_from_the_environment(shell, tmp_path, monkeypatch):  # noqa: F811
    execute(shell, SETUP + "table = 'sales.csv'\n%mpreg start 1")
    monkeypatch.setenv("PW", "other")
    for line in (
        "y = ask(table, pw, f'db://{pw}@host')",
        "y = ask(table)\nz = pw * y",
        "y = ask(table)\nif y:\n    z = table + pw",
    ):
        ran = execute(shell, f"%%mpreg_workflow -o run\n{line}")
        ran.to_python(tmp_path / "job.py")

        exported = repr(runpy.run_path(str(tmp_path / "job.py"))["workflow"].steps)

        assert ("'other'" in exported, "'sales.csv'" in exported, "mQ7v" in exported) == (True, True, False), line
        assert parse_workflow(to_notation(ran.workflow), {"pw": "other"}).workflow.steps


def test_files_with_secrets_are_private(shell, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.chdir(tmp_path)
    execute(shell, SETUP + "%mpreg start 1")
    ran = execute(shell, "%%mpreg_workflow -o run\ny = dict(given=pw)")
    paths = [tmp_path / name for name in ("run.json", "run.py", "failure")]
    for path in paths:
        path.write_text("an earlier file, which all can read")

    shell.run_line_magic("mpreg", "export run.json --secrets --force")
    shell.run_line_magic("mpreg", "export run.py --secrets --force")
    ran.save_failure("y", "failure")

    assert [(b"mQ7vTz2" in path.read_bytes(), others_can_use(path)) for path in paths] == [(True, False)] * 3
    assert Run.from_json(ran.to_json())["y"] == {"given": "$pw"}

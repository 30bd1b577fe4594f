"""Cells with MLflow, plotly, rich and mpmath. `.ci/run weekly` installs the libraries."""

import os
import warnings

import pytest

from tests.docs.pages import ROOT, blocks
from tests.notebook.parallel.comparing import open_notebook
from tests.notebook.real_kernel import WAIT_S, real_kernel

pytestmark = [pytest.mark.weekly, pytest.mark.filterwarnings(r"ignore:codecs\.open:DeprecationWarning:mlflow")]

CHART = "application/vnd.plotly.v1+json"
TRACKING = """
import mlflow, mpreg_lab
from mlflow import log_metric
def report(n):
    import mlflow
    mlflow.log_metric(f"m{n}", slow(n))
def logged():
    return [sorted(each.data.metrics) for each in mlflow.search_runs(output_format="list")]
"""


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
        patch.setenv("MLFLOW_ALLOW_FILE_STORE", "true")
        patch.setenv("MLFLOW_TRACKING_URI", tmp_path_factory.mktemp("tracking").as_uri())
        for library in ("mlflow", "mpmath", "plotly", "rich"):
            pytest.importorskip(library)
        with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as notebook:
            yield notebook
        os.environ.pop("MLFLOW_EXPERIMENT_ID", None)


@pytest.fixture
def tracking(notebook, tmp_path):
    notebook.begin(f"{TRACKING}\nmlflow.set_experiment({tmp_path.name!r})")
    return notebook


@pytest.mark.parametrize(
    ("body", "is_parallel"),
    [
        ("mlflow.log_metric(f'm{n}', slow(n))", True),
        ("s = slow(n); log_metric(f'm{n}', s)", True),
        ("report(n)", False),
    ],
)
def test_a_parallel_cell_logs_to_the_run_of_the_notebook(tracking, body, is_parallel):
    seen = tracking.run(f"%%mpreg_parallel --always\nwith mlflow.start_run():\n  for n in range(3):\n    {body}")

    assert seen.error is None
    assert tracking.shell.ev("logged()") == [["m0", "m1", "m2"]]
    assert (seen.here == 0) is is_parallel
    assert is_parallel or "mlflow" in seen.reasons[0]


def test_a_run_that_an_earlier_cell_has_started_counts_too(tracking):
    tracking.run("mlflow.start_run();")
    tracking.run("%%mpreg_parallel --always\nfor n in range(2):\n  report(n)")
    tracking.run("mlflow.end_run()")

    assert tracking.shell.ev("logged()") == [["m0", "m1"]]


other_work = pytest.mark.parametrize("work", ["mpreg_lab.parallel_map(f, [1, 2])[0]", "cluster.submit(f, 1).result()"])


@other_work
def test_other_work_inside_a_context_of_its_library_gets_a_warning(tracking, work):
    tracking.run("def f(n):\n  return mlflow.active_run() is None")

    with pytest.warns(RuntimeWarning, match="outside of the active run of mlflow"):
        tracking.shell.run_cell(f"with mlflow.start_run():\n  is_outside = {work}").raise_error()

    assert tracking.shell.ev("is_outside")


@other_work
def test_other_work_gets_the_precision_of_its_context_and_no_warning(notebook, work):
    notebook.begin("import mpmath, mpreg_lab\ndef f(n):\n  return str(mpmath.sqrt(n + 1))")

    with warnings.catch_warnings(action="error", category=RuntimeWarning):
        notebook.shell.run_cell(f"with mpmath.workdps(40):\n  root = {work}").raise_error()

    assert notebook.shell.ev("root") == "1.41421356237309504880168872420969807857"


def test_a_loop_in_a_function_keeps_the_precision_of_its_context(notebook):
    setup = "import mpmath\ndef root(n):\n  return slow(n), str(mpmath.sqrt(n))\n"
    setup += "def roots():\n  with mpmath.workdps(40):\n    return [root(n) for n in (2, 3, 5)]"

    notebook.compare(setup, "found = roots()")


def test_the_recipe_logs_a_run_for_each_item(tracking):
    [recipe] = [each for each in blocks(ROOT / "docs/guide/recipes.md") if "import mlflow" in each.text]

    seen = tracking.run(recipe.text)

    assert (seen.error, "outside" in seen.said) == (None, False)
    assert sorted(tracking.shell.ev("logged()")) == [["best_loss"], *4 * [["loss"]]]


@pytest.mark.parametrize("items", ["track(range(4))", "track(iter(range(4)), total=4)", "bar.track([0, 1, 2, 3])"])
def test_a_bar_of_rich_counts_turns_and_restores_the_streams(notebook, items):
    notebook.begin(
        "import io, sys\nfrom functools import partial\nfrom rich import console, progress\n"
        "screen = console.Console(file=io.StringIO(), force_terminal=True)\n"
        "bar = progress.Progress(console=screen, auto_refresh=False)\ntrack = partial(progress.track, console=screen)"
    )

    seen = notebook.run(
        "%%mpreg_parallel --always\nbefore, out, counts = (sys.stdout, sys.stderr), [], []\n"
        f"for n in {items}:\n  out.append(slow(n))\n  counts.extend(task.completed for task in bar.tasks)\n"
        "is_same = before == (sys.stdout, sys.stderr)"
    )

    assert (seen.error, seen.here) == (None, 0)
    assert notebook.shell.ev("is_same and out == [slow(n) for n in range(4)] and counts in ([], [0, 1, 2, 3])")


def test_a_chart_of_plotly_has_its_place_among_the_prints(tmp_path):
    pytest.importorskip("plotly")
    setup = (
        f"%load_ext mpreg_lab\n%env BROWSER=touch {tmp_path / 'opened'} %s\n%mpreg config view none\n"
        "import mpreg_lab\nthreads, processes = mpreg_lab.LocalCluster(1), mpreg_lab.LocalCluster(1, processes=True)\n"
        "def draw(n, renderer=None):\n  from plotly.graph_objects import Figure, Scatter\n"
        "  print('above')\n  Figure(Scatter(y=[n])).show(renderer)\n  print('below')"
    )
    cells = [
        "%%mpreg --assign -c processes\nx = draw(7)",
        "%%mpreg --assign -c processes\nx = draw(7, 'browser')",
        "x = list(processes.map(draw, [7]))",
        "%%mpreg --assign -c threads\nx = draw(7)",
    ]

    with real_kernel(setup) as kernel:
        for cell in cells:
            messages = []
            kernel.execute_interactive(cell, output_hook=messages.append, timeout=WAIT_S)
            contents = [message["content"] for message in messages]
            shown = [each.get("text") or each.get("data", {}).get(CHART) for each in contents]
            texts = [each if isinstance(each, str) else f"{each['data'][0]['y']}\n" for each in shown if each]
            assert "".join(texts) == "above\n[7]\nbelow\n", cell

    assert not (tmp_path / "opened").exists()

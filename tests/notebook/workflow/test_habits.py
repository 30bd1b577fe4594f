"""A function that needs the notebook works on a node, or its error names the cause and a remedy that works."""

import re

import nbformat
import pytest

from tests.notebook.real_kernel import WAIT_S, real_kernel

SETUP = """
%load_ext mpreg_lab
import getpass, os, pdb, pickle, sys, IPython, mpreg_lab
from mpreg_lab import parallel_map
os.chdir({folder!r})
sys.path.append(os.getcwd())
os.environ["IPYTHONDIR"] = os.environ["XDG_CACHE_HOME"] = os.getcwd()
%mpreg start 1 --processes
def command(n):
    lines = !echo {{n}}
    return int(lines[0])
def timed(n):
    %time abs(n)
    return n
def with_shell(n): return IPython.get_ipython().getoutput("echo")
def asks(n): return input()
def asks_secret(n): return getpass.getpass()
def stops(n):
    breakpoint()
    return n
def traces(n):
    pdb.set_trace()
    return n
"""
LIBRARY = """
import threading
FACTOR = 3
seen = []
lock = threading.Lock()
def scale(n): return FACTOR * n
def count(n):
    seen.append(n)
    return len(seen)
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("habits")


@pytest.fixture(scope="module")
def shown(folder):
    """Runs a cell, and returns the text of its outputs. It answers "c" to each prompt."""
    with real_kernel(SETUP.format(folder=str(folder))) as kernel:

        def shown(code):
            texts = []

            def keep(message):
                content = message["content"]
                texts.extend([content.get("text", ""), *content.get("traceback", ())])
                if message["msg_type"] in ("display_data", "execute_result"):
                    texts.extend(map(str, content["data"].values()))

            hooks = {"output_hook": keep, "stdin_hook": lambda _: kernel.input("c")}
            kernel.execute_interactive(code, allow_stdin=True, stop_on_error=False, timeout=4 * WAIT_S, **hooks)
            return re.sub(r"\x1b\[[\d;]*m", "", "".join(texts))

        yield shown


@pytest.mark.parametrize(
    ("function", "remedy"),
    [
        *((name, "subprocess.run()") for name in ("command", "timed", "with_shell")),
        *((name, "pass the answer") for name in ("asks", "asks_secret")),
        *((name, "debug(from_start=True)") for name in ("stops", "traces")),
    ],
)
def test_each_entrance_names_the_remedy(shown, function, remedy):
    for cell in (
        f"parallel_map({function}, [1])",
        f"cluster.submit({function}, 1).result()",
        f"%%mpreg_workflow --plain\nx = {function}(1)",
    ):
        assert remedy in shown(cell), cell
    # A loop receives its functions as arguments. If these cannot be sent, the notebook runs it.
    in_loop = "runs in the notebook up to line 3" if function in ("command", "timed") else remedy
    in_loop = ")traces()" if function == "traces" else in_loop  # The loop runs in order, and stops in the notebook.
    assert in_loop in shown(f"%%mpreg_workflow --plain\nfor n in (1, 2):\n    print({function}(n))")


def test_similar_errors_get_no_remedy(shown):
    for code, error in (("pickle.loads(b'')", "EOFError"), ("n.system", "AttributeError")):
        text = shown(f"parallel_map(lambda n: {code}, [None])")

        assert error in text
        assert not re.search("keyboard|shell command", text)


def test_on_error_does_not_hide_a_breakpoint(shown):
    assert "no keyboard" in shown("parallel_map(stops, [1], on_error=None)")


def test_the_debugger_enters_the_call_that_has_stopped(shown):
    shown("parallel_map(stops, [1])")

    assert ")stops()" in shown("mpreg_lab.debug(from_start=True)")


def test_threads_can_run_shell_commands_and_magics(shown):
    assert "[4]" in shown("parallel_map(command, [4], threads=True)")
    shown("%mpreg start 2")
    text = shown("%%mpreg_workflow\na = command(4)\nb = timed(a)\nprint('got', b)")
    shown("%mpreg start 1 --processes")

    assert "got 4" in text


@pytest.mark.weekly
def test_the_remedies_for_a_cython_cell_work(shown):
    shown("import setuptools\n%load_ext Cython")  # Outside of site-packages, only its import provides distutils.
    shown("%%cython -c=-O0\ndef twice(int n):\n    return 2 * n")

    remedy = re.search(r"import sys, .*?'/cython'\)", shown("parallel_map(twice, [1, 2])"))[0]

    assert remedy in shown("%%mpreg_workflow\nx = twice(1)")
    assert shown("parallel_map(twice, [1, 2], threads=True)") == "[2, 4]"
    assert shown(f"{remedy}\nparallel_map(twice, [1, 2])") == "[2, 4]"
    assert "got 6" in shown("%%mpreg_workflow\nx = twice(3)\nprint('got', x)")


@pytest.mark.weekly
def test_nodes_call_the_current_functions_of_an_imported_notebook(shown, folder):
    nbformat.write(nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(LIBRARY)]), folder / "library.ipynb")
    shown("import import_ipynb, library\nscale = library.scale")

    for factor in (3, 4):
        shown(f"library.FACTOR = {factor}")
        assert shown("parallel_map(lambda n: library.scale(n), [1])") == f"[{factor}]"
        assert shown("parallel_map(scale, [1], cache=True)") == f"[{factor}]"
        assert f"got {factor}" in shown("%%mpreg_workflow --cache\nx = scale(1)\nprint('got', x)")
    assert "library.lock cannot be sent" in shown("parallel_map(lambda n: library.lock.locked(), [1])")
    assert "[1, 2]" in shown("%%mpreg_parallel --always\n[library.count(n) for n in (5, 6)]")
    shown("del library.lock")
    shown("%%mpreg_workflow --assign\ncounts = [library.count(n) for n in (7, 8)]")
    assert shown("counts, library.seen") == "([3, 4], [5, 6, 7, 8])"


@pytest.mark.weekly
def test_each_chart_in_an_iframe_has_its_own_file(shown, folder):
    shown("import plotly.graph_objects as go, plotly.io\nplotly.io.renderers.default = 'iframe_connected'")
    shown("def chart(title): go.Figure(layout_title=title).show()")

    texts = {title: shown(f"parallel_map(chart, [{title!r}])") for title in ("apples", "pears")}

    for title, text in texts.items():
        assert title in (folder / re.search(r"iframe_figures/\w+\.html", text)[0]).read_text()

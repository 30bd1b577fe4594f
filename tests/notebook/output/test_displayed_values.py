"""What a workflow cell displays in a real kernel is what Python displays, in the same order."""

import re

import pytest

from mpreg_lab.testing.saved_messages import IN_NOTEBOOK
from tests.notebook.real_kernel import WAIT_S, real_kernel

SETUP = """
%load_ext mpreg_lab
%mpreg config view none
import sys
import matplotlib.pyplot as plt, pandas as pd, PIL.Image, tqdm
from IPython.display import JSON, Image, Markdown, clear_output
from mpreg_lab import LocalCluster
threads, processes = LocalCluster(1), LocalCluster(1, processes=True)
import warnings
warnings.filterwarnings("ignore", "Overwriting the cmap")
picture = PIL.Image.new("L", (2, 2))
from matplotlib_inline.backend_inline import set_matplotlib_formats
def wide():
    return pd.DataFrame([range(30)]).rename_axis(index="row", columns="column")
def report(x):
    print("out", flush=True)
    print("error", file=sys.stderr, flush=True)
    display(Markdown(f"*{x}*"))
    plt.figure(figsize=(1, 1)).gca().plot([x])
    return x
"""
CELLS = [
    """
print("a", flush=True)
display(picture)
for width in (10, 20):
    print(width)
    display(Image(picture._repr_png_(), width=width), Markdown("*b*"))
display(JSON({"c": 1}))
display({"text/html": "<hr>"}, raw=True)
""",
    "for text in 'ab':\n    clear_output()\n    display(Markdown(text))",
    "handle = display(Markdown('a'), display_id=True)\nhandle.update(Markdown('b'))",
    "print('a', file=sys.stderr)",
    "sys.stdout.write('a')\nsys.stdout.flush()",
    "tqdm.tqdm.pandas(disable=True)\ns = pd.Series([-1])\nprint(s.progress_apply(abs))",
    "pd.set_option('display.float_format', lambda v: f'{v:.1f}!')\ns = pd.Series([0.123])\nprint(s)",
    "pd.reset_option('display.float_format')\nprint(s)",
    "f = plt.figure(figsize=(1, 1))\nplt.plot([1])\nprint('a')\ndisplay(f)\nprint('b')",
    "plt.figure()\nplt.show()",
    "import matplotlib.colors as c\nc.ColorConverter.colors['r'] = (0, 0, 1)\nprint(c.to_hex('r'))",
    "plt.colormaps.register(c.ListedColormap(['k', 'y'], 'own'), force=True)\nplt.rc('image', cmap='own')\n"
    "m = plt.get_cmap()\nprint(c.to_hex(m(1.0)))",
]


LAST_LINES = [
    "t = wide()\nt['new'] = 1\nt.head()",
    "t = wide()\nt.style.set_uuid('a').format('{} crates')",
    "t = wide()\nMarkdown(f'*{len(t)}*')",
    "t = wide()\nn = len(t)\nn, {'t': t.shape}",
    "t = wide()\nt;  # hidden",
    "t = wide()\nt.shape  # shown;",
    "n = report(1)\nprint('next')\nn",
    "t = wide()\nt.T.plot(figsize=(1, 1));  # only the figure",
]


def messages_of(kernel, cell):
    """Return the outputs of a cell without the view, whose text stands in for it."""
    messages = []
    kernel.execute_interactive(cell, output_hook=messages.append, timeout=WAIT_S)
    found = []
    for content in (message["content"] for message in messages):
        if "text" in content:
            # The kernel can flush in the middle of a line.
            is_continued = found and type(found[-1]) is tuple and found[-1][0] == content["name"]
            text = (found.pop()[1] if is_continued else "") + content["text"]
            found += [(content["name"], line) for line in text.splitlines(keepends=True)]
        elif "ename" in content:
            found.append(content)
        elif "text/plain" in content.get("data", ()) and "mpreg-" not in content["data"].get("text/html", ""):
            data = {kind: "" if kind == "image/svg+xml" else form for kind, form in content["data"].items()}
            data["text/plain"] = re.sub("0x[0-9a-f]+", "", data["text/plain"])
            found += [(data, content["metadata"])] if data["text/plain"] else []
    return found


@pytest.mark.slow
def test_the_last_value_and_the_figures_have_the_form_that_python_gives_them():
    with real_kernel(SETUP + "%mpreg config view live\n%env MPREG_PROGRESS=off") as kernel:
        for cell in LAST_LINES:
            expected = messages_of(kernel, cell)
            for flags in ("-c threads", "-c processes --cache", "-c processes --cache"):
                assert messages_of(kernel, f"%%mpreg --assign {flags}\n{cell}") == expected, (flags, cell)
        for setting in ("%config InlineBackend.figure_format = 'retina'", "set_matplotlib_formats('svg', 'jpeg')"):
            messages_of(kernel, setting)
            cell = "n = report(2)\ndisplay(plt.figure(figsize=(1, 1)).gca().figure)"
            expected = messages_of(kernel, cell)
            for cluster in ("threads", "processes"):
                assert messages_of(kernel, f"%%mpreg --assign -c {cluster}\n{cell}") == expected, (cluster, setting)


def outputs_of(kernel, cell):
    messages = []
    kernel.execute_interactive(cell, output_hook=messages.append, timeout=WAIT_S)
    found = []
    for message in messages:
        kind, content = message["msg_type"], message["content"]
        if kind == "stream":
            found += [line for line in content["text"].splitlines() if line and not re.match(IN_NOTEBOOK, line)]
        elif content.get("data", {}).keys() == {"text/plain"}:
            found.append(content["data"]["text/plain"])
        elif kind.endswith("display_data"):
            found.append((kind, content["data"] | {"text/plain": ""}, content["metadata"]))
        elif kind in ("error", "clear_output"):
            found.append(content)
    return found


def test_a_cell_displays_what_python_does():
    wrong = {}
    with real_kernel(SETUP) as kernel:
        for cell in CELLS:
            expected = outputs_of(kernel, cell)
            for cluster in ("threads", "processes"):
                found = outputs_of(kernel, f"%%mpreg --assign --cluster {cluster}\n{cell}")
                if found != expected:
                    wrong[cluster, cell] = found, expected
        outputs_of(kernel, "%%mpreg -o run --cluster threads\nfig, ax = plt.subplots()\ndisplay(fig)\nplt.close(fig)")
        assert outputs_of(kernel, "print(list(run.shown_results()))") == ["[]"], "the view repeats the figure"
    assert not wrong, "\n".join(f"{place}: {outputs}" for place, outputs in wrong.items())

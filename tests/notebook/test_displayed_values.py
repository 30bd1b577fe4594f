"""What a workflow cell displays in a real kernel is what Python displays, in the same order."""

from tests.notebook.real_kernel import WAIT_S, real_kernel

SETUP = """
%load_ext mpreg_lab
%mpreg config view none
import PIL.Image
from IPython.display import JSON, Image, Markdown, clear_output
from mpreg_lab import LocalCluster
threads, processes = LocalCluster(1), LocalCluster(1, processes=True)
picture = PIL.Image.new("L", (2, 2))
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
]


def outputs_of(kernel, cell):
    messages = []
    kernel.execute_interactive(cell, output_hook=messages.append, timeout=WAIT_S)
    found = []
    for message in messages:
        kind, content = message["msg_type"], message["content"]
        if kind == "stream":
            found += [line for line in content["text"].splitlines() if line and "runs in the notebook" not in line]
        elif kind.endswith("display_data"):
            found.append((kind, content["data"] | {"text/plain": ""}, content["metadata"]))
        elif kind in ("error", "clear_output"):
            found.append(content)
    return found


def test_a_cell_displays_what_python_does():
    with real_kernel(SETUP) as kernel:
        for cell in CELLS:
            expected = outputs_of(kernel, cell)
            for cluster in ("threads", "processes"):
                assert outputs_of(kernel, f"%%mpreg --assign --cluster {cluster}\n{cell}") == expected, (cluster, cell)

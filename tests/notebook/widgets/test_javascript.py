"""The JavaScript modules as Python sends them to the browser. `make javascript` tests their functions."""

import json
import subprocess
from pathlib import Path

import pytest

from mpreg_lab.notebook.widgets import script
from mpreg_lab.view.formats.style import duration


def run(module: str, folder: Path) -> object:
    """Run a module, and return what it writes to the console as JSON. The folder is empty, so that imports fail."""
    node = ["node", "--input-type=module", "-"]
    done = subprocess.run(node, input=module, cwd=folder, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize(
    ("name", "hooks"), [(name, ["initialize", "render"]) for name in ("run_view", "cluster_view", "load_view")]
)
def test_a_widget_is_one_module_that_imports_nothing(name: str, hooks: list[str], tmp_path: Path):
    module = script(f"{name}.js").replace("export default", "const widget =")

    assert run(f"{module}\nconsole.log(JSON.stringify(Object.keys(widget)))", tmp_path) == hooks


def test_durations_have_the_same_text_as_in_python(tmp_path: Path):
    values = [
        sign * digits * 10.0**power for sign in (1, -1) for power in range(-7, 5) for digits in (1, 2.718, 9.9951)
    ]
    module = f"{script('text.js')}\nconsole.log(JSON.stringify({values}.map(formatDuration)))"

    assert run(module, tmp_path) == [duration(value) for value in values]

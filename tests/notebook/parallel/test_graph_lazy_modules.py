"""Reading a cell for its graph does not make a lazy module load anything."""

import sys
from types import ModuleType

import pytest

from tests.notebook.parallel.test_graph import observed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("use", ["chosen = tools.device()", "from lazy_tools import device\nchosen = device()"])
def test_a_lazy_module_loads_its_member_after_the_lines_above(notebook, monkeypatch, use):
    module = ModuleType("lazy_tools")

    def load(name):
        if name != "device":
            raise AttributeError(name)
        module.device = module.setting.upper
        return module.device

    module.setting = "cpu"
    module.__getattr__ = load
    monkeypatch.setitem(sys.modules, "lazy_tools", module)

    run = observed(notebook, f"tools.setting = 'gpu'\n{use}", setup="import lazy_tools as tools")

    assert run["chosen"] == "GPU"

"""A workflow cell notices what the hooks of an argument change."""

from types import SimpleNamespace

from mpreg_lab.engine.calling.step_watch import _code_in
from tests.notebook.magics.test_magics import run
from tests.notebook.output import test_cell_findings
from tests.notebook.output.test_cell_findings import on_both, on_processes, said

shell = test_cell_findings.shell
notebook = test_cell_findings.notebook

SETUP = """
def build():
    return types.SimpleNamespace(hook=lambda: hide(old))
def fire(model):
    return model.hook()
"""


@on_processes
def test_the_hook_of_an_argument_that_no_later_line_reads_is_watched(notebook):
    run(notebook, SETUP)

    assert "'old'" in " ".join(said(notebook, "n = fire(build())"))


def test_a_part_that_cannot_be_read_does_not_hide_a_hook():
    def hook():
        pass

    with memoryview(b"") as released:
        model = SimpleNamespace(buffer=released, hooks=[hook])

    assert hook in _code_in(model)


# The dispatcher of the standard library keeps its functions, as a module of PyTorch keeps its hooks.
@on_both
def test_a_callback_that_a_cell_gives_to_an_object_of_a_library_changes_the_variables(notebook):
    run(notebook, "import xmlrpc.server\nserver = xmlrpc.server.SimpleXMLRPCDispatcher()")
    cell = "calls = []\nserver.register_function(lambda n: calls.append(n), 'note')\nx = server._dispatch('note', [7])"

    lines = said(notebook, f"{cell}\nn = count(old)")

    assert notebook.user_ns["calls"] == [7]
    assert all("notebook" in line for line in lines)


def test_a_cell_of_steps_only_names_the_line_that_registers_a_callback(notebook):
    run(notebook, "import xmlrpc.server\nserver = xmlrpc.server.SimpleXMLRPCDispatcher()\ndef note(n): old.append(n)")

    assert "line 2 registers a callback" in " ".join(said(notebook, "x = server.register_function(note)", ""))


ALARM = """
class Alarm:
    def __init__(self): self.listeners = []
    def tell(self, listener): self.listeners.append(listener)
    def ring(self): return [listener() for listener in self.listeners]
alarm = Alarm()
"""


@on_both
def test_a_callback_that_a_step_has_stored_changes_the_variables_in_later_cells(notebook):
    run(notebook, ALARM)
    said(notebook, "rings = []\nalarm.tell(lambda: rings.append(1))\nn = count(rings)")

    run(notebook, "alarm.ring()\nfirst, rings = rings, []\nalarm.ring()")

    assert (notebook.user_ns["first"], notebook.user_ns["rings"]) == ([1], [1])


@on_both
def test_a_callback_that_is_kept_under_an_unknown_name_works_or_is_named(notebook):
    cell = """
rings = []
def ring(): rings.append(1)
bell = types.SimpleNamespace(**{"hook": [[[ring]]]})
n = (lambda: 0)() + len(operator.call(operator.attrgetter("hook")(bell)[0][0][0]) or [])
"""
    lines = said(notebook, cell.strip())

    assert notebook.user_ns["rings"] == [1] or "'rings'" in " ".join(lines)

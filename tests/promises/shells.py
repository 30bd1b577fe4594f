"""The IPython shell of a cell of the table."""

from contextlib import contextmanager
from unittest import mock

import numpy as np
from IPython import get_ipython
from IPython.core.interactiveshell import InteractiveShell
from traitlets.config import Config

from mpreg_lab import earlier_cells
from mpreg_lab.notebook.settings import reset
from mpreg_lab.parallel_loops.runtime.loop import LoopExecution
from mpreg_lab.parallel_loops.runtime.planning.history import forget_loops


@contextmanager
def new_shell():
    """Start a shell with the extension. Its magics use the newest cluster, and show no view."""
    shell = InteractiveShell.instance(
        config=Config(HistoryManager={"enabled": False}, InteractiveShell={"colors": "nocolor"})
    )
    try:
        shell.run_line_magic("load_ext", "mpreg_lab")
        shell.run_line_magic("mpreg", "config view none")
        yield shell
    finally:
        shell.run_line_magic("unload_ext", "mpreg_lab")
        reset()
        forget_loops()
        earlier_cells.forget()
        np.random.set_bit_generator(np.random.MT19937())
        shell.restore_sys_module_state()
        InteractiveShell.clear_instance()


def run_cell(cell, **variables):
    """Run a cell, and raise its error too. Return the variables of the notebook."""
    shell = get_ipython()
    shell.user_ns.update(variables)
    shell.run_cell(cell, store_history=True).raise_error()
    return shell.user_ns


@contextmanager
def never_in_order():
    """Fail if a parallel cell runs its loop in the notebook, where it would keep any promise."""
    with mock.patch.object(LoopExecution, "stay", autospec=True, side_effect=LoopExecution.stay) as stay:
        try:
            yield
        finally:
            reasons = [call.args[1].text for call in stay.call_args_list]
            assert not reasons, reasons

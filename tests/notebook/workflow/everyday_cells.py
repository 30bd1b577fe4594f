"""Runs a workflow cell beside plain Python, for the tests of everyday cells."""

import re

from IPython.utils.capture import capture_output

_OPTIONS = re.compile(r" \| \w+\(.*?\)")


def in_plain_python(setup, cell):
    """Return the variables and the printed lines of a cell without its options."""
    names = {"__name__": "__main__"}
    exec(setup, names)
    with capture_output() as shown:
        exec(_OPTIONS.sub("", cell), names)
    return names, shown.stdout.splitlines()


def define(shell, code):
    """Run a plain cell, and keep its text, from which the magic reads functions."""
    with capture_output():
        shell.run_cell(code, store_history=True).raise_error()


def execute(shell, cell, flags=""):
    """Run a workflow cell that must not fail, and return what it has written."""
    with capture_output() as shown:
        result = shell.run_cell(f"%%mpreg_workflow -o run {flags}\n{cell}", store_history=True)
    result.raise_error()
    return shown.stdout + shown.stderr


def variables_of(shell, flags):
    """Return where a user finds the variables of the last workflow cell."""
    return shell.user_ns["run"] if "--no-assign" in flags else shell.user_ns

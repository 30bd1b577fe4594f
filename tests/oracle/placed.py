"""Checks where the placed functions of a program run. The kernel and its nodes import this as `oracle.placed`."""

import sys

NODE = "lab"
"""The only node that may run them. It holds the resource `gpu`."""
calls_in_notebook: list[str] = []


def check_place(function: str) -> None:
    """Raise an error in a step on another node. A cell with the magic must warn of a call in the notebook."""
    context = sys.modules.get("mpreg_lab.step_context")  # Plain Python runs before the package is imported.
    if context is None or not context.is_in_step():
        calls_in_notebook.append(function)
    elif (node := context.current_step().node) != NODE:
        raise SystemError(f"{function}() has run on {node!r}, and not on {NODE!r}")

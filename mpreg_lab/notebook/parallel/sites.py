"""The objects that rewritten code calls, such as the `Site` of a loop. It finds them through a built-in name."""

from __future__ import annotations

import ast
import builtins
from itertools import count
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.parallel_loops.analysis.rewriting import CLOCK, SITES

_MOST_SITES = 1024
"""A cell can run another one, so sites are kept beyond the end of a cell."""

_sites: dict[int, Any] = {}
_numbers = count()


def begin_cell() -> None:
    """Make the sites available to a cell that is about to be rewritten, and drop the oldest."""
    for oldest in list(_sites)[:-_MOST_SITES]:
        del _sites[oldest]
    vars(builtins).update({SITES: _sites, CLOCK: runtime.monotonic})


def add_site(site: object) -> int:
    """Return the number under which rewritten code finds an object."""
    number = next(_numbers)
    _sites[number] = site
    return number


def call_of_site(number: int, method: str, *arguments: ast.expr) -> ast.expr:
    """Return the code that calls a method of a site."""
    site = ast.Subscript(ast.Name(SITES, ast.Load()), ast.Constant(number), ast.Load())
    return ast.Call(ast.Attribute(site, method, ast.Load()), list(arguments), [])


def remove_sites() -> None:
    """Remove all sites, and their built-in names."""
    _sites.clear()
    for name in (SITES, CLOCK):
        vars(builtins).pop(name, None)

"""Tells which notebooks and cells use this package. nbval compares the others as if it were not installed."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

_RUNS_WORK = re.compile(
    r"\bmpreg(?:_\w+)?\b|parallel_map\(|(?<![.\w])apply\(|\.(?:map|submit|run|call|wait|result|rerun|outdated)\("
)
_CELL_MAGIC = re.compile(r"^[ \t]*%%mpreg_\w+", re.MULTILINE)
_USE = re.compile(
    r"""^[ \t]*(
        ([\w, ]+=[ ]*)? %{1,2} mpreg(_\w+)?\b                        # %%mpreg_workflow, cluster = %mpreg start
        | %?(re)?load_ext [ ]+ mpreg_lab\b
        | ([^#\n]*[;:][ ]*)? (from|import) [ ] ([\w., ]*,)? [ ]* mpreg_lab\b
        | ![^#\n]* \bmpreg[-_]lab\b
        | [^#\n]* (_magic|load_extension|import_module|importorskip) \( [^#\n]* ["']mpreg(_\w+)?["'.]
    )""",
    re.MULTILINE | re.VERBOSE,
)
_FUNCTION = re.compile(r"\b(?:def|class) (\w+)")
_MARKUP = 'class="mpreg-'


def uses_package(cells: Iterable[Any]) -> bool:
    """Return whether a notebook loads this package or has one of its magics, or has saved one of its outputs."""
    return any(_USE.search(cell.source) or has_own_output(cell.outputs) for cell in cells if cell.cell_type == "code")


def has_cell_magic(source: str) -> bool:
    """Return whether a cell has a cell magic of this package, and does not only mention one."""
    return _CELL_MAGIC.search(source) is not None


def has_own_output(outputs: Iterable[Mapping[str, Any]]) -> bool:
    """Return whether a view, a progress line or a message of this package is among some outputs."""
    return any(_MARKUP in output.get("data", {}).get("text/html", "") for output in outputs)


def is_plain(source: str, sources: Sequence[str]) -> bool:
    """Return whether a cell starts and awaits no work on a cluster, as far as the code of its notebook shows."""
    words = set(re.findall(r"\w+", source))
    defining = (each for each in sources if words.intersection(_FUNCTION.findall(each)))
    return not any(_RUNS_WORK.search(each.replace("%load_ext mpreg_lab", "")) for each in (source, *defining))

"""Tells which notebooks and cells use this package. nbval compares the others as if it were not installed."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

_RUNS_WORK = re.compile(
    r"mpreg|parallel_map\(|(?<![.\w])apply\(|\.(?:map|submit|run|call|wait|result|rerun|outdated)\("
)
_FUNCTION = re.compile(r"\b(?:def|class) (\w+)")
_MARKUP = 'class="mpreg-'


def uses_package(cells: Iterable[Any]) -> bool:
    """Return whether a notebook names this package in its code, or has saved one of its outputs."""
    return any("mpreg" in cell.source or has_own_output(cell.outputs) for cell in cells if cell.cell_type == "code")


def has_own_output(outputs: Iterable[Mapping[str, Any]]) -> bool:
    """Return whether a view, a progress line or a message of this package is among some outputs."""
    return any(_MARKUP in output.get("data", {}).get("text/html", "") for output in outputs)


def is_plain(source: str, sources: Sequence[str]) -> bool:
    """Return whether a cell starts and awaits no work on a cluster, as far as the code of its notebook shows."""
    words = set(re.findall(r"\w+", source))
    defining = (each for each in sources if words.intersection(_FUNCTION.findall(each)))
    return not any(_RUNS_WORK.search(each.replace("%load_ext mpreg_lab", "")) for each in (source, *defining))

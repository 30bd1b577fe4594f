"""What nbval does not compare, so that a notebook passes whichever release has saved it.

The pytest plugin applies this to saved and new outputs alike, before the patterns of the user's sanitize file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from mpreg_lab.terminal import is_advice

Output = Mapping[str, Any]

PATTERNS = {
    # The text of the picture has the names and states of the steps.
    r'<img (?:class="mpreg-timing" )?(alt="Dependency graph: [^"]*") src="[^"]*">': r"<img \1>",
    r'<section class="mpreg-added">.*?</section>|<img class="mpreg-spread"[^>]*>': "",
    # `%mpreg status` has this line only on some machines.
    r"a template process prepares the next nodes.*\n?": "",
    r'<span data-rounded="([^"]*)">[^<]*</span>': r"\1",
    # Messages whose words have changed.
    r"(belongs to a workflow cell, and is not a variable\.) To use it, .*": r"\1",
    "(cached with no output), (?:as by earlier releases|so any prints and figures are missing here)": r"\1",
}
"""Regular expressions and their replacements."""


def without_advice(compare: Callable[..., bool]) -> Callable[..., bool]:
    """Return a comparison of the outputs of a cell that ignores advice. A pattern cannot remove a whole output."""

    def kept(outputs: Iterable[Output]) -> list[Output]:
        return [output for output in outputs if not is_advice(output.get("data", {}))]

    def compare_others(new: Iterable[Output], saved: Iterable[Output], *args: Any, **kwargs: Any) -> bool:
        return compare(kept(new), kept(saved), *args, **kwargs)

    return compare_others

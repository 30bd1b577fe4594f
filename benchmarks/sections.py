"""Replace the marked sections of pages that benchmarks write."""

from __future__ import annotations

from pathlib import Path

_END = "<!-- end -->"


def replace_section(page: Path, name: str, text: str) -> None:
    """Replace what stands between `<!-- measured: NAME -->` and the next `<!-- end -->`.

    Raises:
        ValueError: If the page has no such section.
    """
    mark = f"<!-- measured: {name} -->"
    before, _, rest = page.read_text(encoding="utf-8").partition(mark)
    _, end, after = rest.partition(_END)
    if not end:
        raise ValueError(f"{page} has no section from {mark} to {_END}")
    page.write_text(f"{before}{mark}\n\n{text.strip()}\n\n{end}{after}", encoding="utf-8")

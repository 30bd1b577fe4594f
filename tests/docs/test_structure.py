"""The manual has three parts, and a newcomer can finish the guide."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from mpreg_lab.protocol.version import PROTOCOL
from tests.docs.pages import ROOT, blocks

DOCS = ROOT / "docs"


def parts() -> dict[str, list[Path]]:
    """Return the pages of the sidebar by caption."""
    index = (DOCS / "index.md").read_text(encoding="utf-8")
    trees = re.findall(r"^:caption: (\w+)\n.*?\n\n(.*?)^```", index, re.MULTILINE | re.DOTALL)
    return {caption: [DOCS / f"{name}.md" for name in names.split()] for caption, names in trees}


def words(page: Path) -> int:
    return len(page.read_text(encoding="utf-8").split())


def test_each_page_stands_in_one_of_three_parts():
    listed = Counter(page for pages in parts().values() for page in pages)

    assert list(parts()) == ["Guide", "Reference", "Internals"]
    assert listed == Counter(page for page in DOCS.rglob("*.md") if page.name != "index.md")


def test_the_readme_leads_to_each_part():
    table = (ROOT / "README.md").read_text(encoding="utf-8").partition("## Documentation")[2]
    listed = {ROOT / link for link in re.findall(r"\((docs/\S+\.md)\)", table)}

    assert [part for part, pages in parts().items() if listed.isdisjoint(pages)] == []


def test_the_guide_has_at_most_8400_words():
    assert sum(map(words, parts()["Guide"])) <= 8_400


def test_the_quick_start_has_the_install_command_of_the_readme():
    in_readme, in_guide = (
        next(block.text for block in blocks(page) if block.language == "sh")
        for page in (ROOT / "README.md", DOCS / "guide/quickstart.md")
    )

    assert in_guide == in_readme


def test_each_guide_has_code_that_runs_before_its_first_section():
    for page in parts()["Guide"]:
        if page.stem in ("quickstart", "recipes", "tutorials"):  # These are not about one task.
            continue
        first = blocks(page)[0]
        lines_before = page.read_text(encoding="utf-8").splitlines()[: first.line]

        assert first.mark is None or first.mark[0] == "run by", page.name
        assert not any(line.startswith("## ") for line in lines_before), page.name


def test_the_page_of_the_protocol_has_its_number():
    assert f"The current number is {PROTOCOL};" in (DOCS / "internals/protocol.md").read_text(encoding="utf-8")

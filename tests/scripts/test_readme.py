"""The README contains the commands that CI runs, and the documentation has no dead links."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text(encoding="utf-8")


def commands() -> dict[str, str]:
    """Return the marked commands by name."""
    return dict(re.findall(r"^<!-- command: (\w+) -->\n```sh\n(.*?)\n```$", README, re.MULTILINE | re.DOTALL))


def test_the_readme_has_exactly_the_two_commands_that_the_check_runs():
    used = re.findall(r"readme_command (\w+)\)", (ROOT / ".ci" / "run").read_text(encoding="utf-8"))

    assert list(commands()) == used == ["first", "check"]
    assert all(len(command.splitlines()) == 1 for command in commands().values())


def test_the_readme_has_at_most_220_lines():
    assert len(README.splitlines()) <= 220


def test_the_github_workflow_runs_the_commands_of_the_manual_for_windows():
    workflow = (ROOT / ".github" / "workflows" / "check.yml").read_text(encoding="utf-8")
    job = workflow[workflow.index("  windows:") : workflow.index("  macos:")]
    page = (ROOT / "docs/reference/platforms.md").read_text(encoding="utf-8")
    lines = "".join(re.findall(r"^```bat\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)).splitlines()

    assert lines == re.findall(r"- run: (.+)", job) != []


def test_every_make_target_in_the_texts_exists():
    targets = set(re.findall(r"^(\w+):", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE))
    texts = README + "".join((ROOT / name).read_text(encoding="utf-8") for name in ("CONTRIBUTING.md", "RELEASING.md"))

    assert set(re.findall(r"\bmake (\w+)`", texts)) | {commands()["check"].removeprefix("make ")} <= targets


def test_every_link_in_the_texts_leads_somewhere():
    texts = [
        *ROOT.glob("*.md"),
        ROOT / "pyproject.toml",
        ROOT / "tests" / "README.md",
        *(ROOT / "docs").rglob("*.md"),
        *ROOT.glob("notebooks/*.ipynb"),
    ]
    dead = [f"{text.relative_to(ROOT)}: {link}" for text in texts for link in dead_links(text)]

    assert dead == []


def dead_links(text: Path) -> list[str]:
    """Return links to missing files and headings, and placeholders that were not replaced."""
    content = text.read_text(encoding="utf-8")
    dead = [
        link for link in re.findall(r"https?://[^\s<>()\"'`\\]+", content) if re.search(r"OWNER|USER|ORG|TODO", link)
    ]
    for link in re.findall(r"\]\((?!https?:)([^)\s]+)\)", content):
        file, _, heading = link.partition("#")
        target = text.parent / file if file else text
        if not target.exists() or (heading and target.suffix == ".md" and heading not in headings(target)):
            dead.append(link)
    return dead


def headings(page: Path) -> set[str]:
    """Return the anchors of the headings on a page."""
    found = re.findall(r"^#+ (.+)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in found}

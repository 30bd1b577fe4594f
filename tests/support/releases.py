"""The last release, and the upgrade steps that the changelog has gained since."""

from __future__ import annotations

import re
import tomllib
from typing import NamedTuple

from tests.support.environments import ROOT

RELEASES = ROOT / "tests" / "gate" / "records" / "releases.toml"
CHANGELOG = ROOT / "CHANGELOG.md"
_SHORTEST_QUOTE = 3
"""In words. A shorter quote, such as `cache`, would match a step about something else."""


class Release(NamedTuple):
    version: str
    commit: str


def last_release() -> Release:
    [(version, commit)] = tomllib.loads(RELEASES.read_text("utf-8")).items()
    return Release(version, commit)


def require_upgrade_step(quote: str) -> None:
    """Check that the changelog has this text under "Upgrading", above the section of the last release.

    Raises:
        ValueError: If it does not, or the quote is too short to identify a step.
    """
    words = quote.split()
    if len(words) < _SHORTEST_QUOTE:
        raise ValueError(f"`upgrade` must quote at least {_SHORTEST_QUOTE} words of an upgrade step, not {quote!r}")
    version = last_release().version
    unreleased, _ = re.split(rf"^## {re.escape(version)}$", CHANGELOG.read_text("utf-8"), flags=re.MULTILINE)
    sections = re.split(r"^#{2,3} ", unreleased, flags=re.MULTILINE)
    steps = [" ".join(section.split()) for section in sections if section.startswith("Upgrading")]
    if not any(" ".join(words) in text for text in steps):
        raise ValueError(f'CHANGELOG.md has no step with {quote!r}. Add it under "Upgrading from {version}"')

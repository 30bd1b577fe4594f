"""The records of the releases, and the reasons for which a program may do worse than they say."""

from __future__ import annotations

import hashlib
import tomllib
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path

import msgspec

from tests.gate.comparison import ASPECTS, Facts, Finding
from tests.gate.programs import Program

FOLDER = Path(__file__).parent / "records"
REASONS = FOLDER / "reasons.toml"
_LOSSES = ("result", "parallel", "cache")
"""The aspects whose changes are always for the worse. A message or a saved view also changes with an improvement."""


class Entry(msgspec.Struct):
    """What a release does with one program.

    Attributes:
        digest: That of the program's text. The entry says nothing about an edited program.
    """

    program: str
    digest: str
    cells: list[Facts]


class Reason(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An accepted change for the worse.

    Attributes:
        against: Releases, or `whole`.
        programs: Names, in which `*` stands for any text.
        unseen: How the baseline could be wrong for such a program, although its record equals plain Python.
        released: Why a break stays that the newest release has too. Each check lists these.
    """

    reason: str
    against: tuple[str, ...]
    aspects: tuple[str, ...]
    programs: tuple[str, ...]
    unseen: str = ""
    released: str = ""

    def __post_init__(self) -> None:
        if not set(self.aspects) <= set(ASPECTS):
            raise ValueError(f"the aspects are {', '.join(ASPECTS)}")
        if self.released and list(read_releases())[-1] in self.against:
            raise ValueError("a loss against the newest release is a new break, so it cannot be `released`")

    def names(self, program: str) -> bool:
        return any(fnmatchcase(program, pattern) for pattern in self.programs)

    def excuses(self, finding: Finding) -> bool:
        return self.names(finding.program) and finding.baseline in self.against and finding.aspect in self.aspects

    def is_justified(self, aspect: str, baseline: list[Facts]) -> bool:
        """Whether it may accept a change. A loss requires a baseline that was wrong, or that could be."""
        if aspect not in _LOSSES or self.released:
            return True
        was_wrong = any(cell.differs or cell.error == "AssertionError" for cell in baseline)
        # A doubt may cost time, but not a right result.
        return was_wrong or (bool(self.unseen) and aspect != "result")


class Record:
    """The entries of one release. Each file of programs has a file with a line for each entry."""

    def __init__(self, release: str) -> None:
        self.release = release
        self._folder = FOLDER / release
        self._entries: dict[str, Entry] = {}
        for path in self._folder.glob("*.jsonl"):
            for entry in msgspec.json.Decoder(Entry).decode_lines(path.read_bytes()):
                self._entries[entry.program] = entry

    def facts_of(self, program: Program) -> list[Facts] | None:
        """Return None if the program is new or was edited."""
        entry = self._entries.get(program.name)
        return entry.cells if entry is not None and entry.digest == _digest(program) else None

    def add(self, program: Program, cells: list[Facts]) -> None:
        self._entries[program.name] = Entry(program.name, _digest(program), cells)

    def write(self, programs: Iterable[Program]) -> None:
        """Write the entries of these programs, and delete all others."""
        groups: dict[str, list[Entry]] = {}
        for name in sorted(self._entries.keys() & {program.name for program in programs}):
            groups.setdefault(name.partition("/")[0], []).append(self._entries[name])
        self._folder.mkdir(exist_ok=True)
        for path in self._folder.glob("*.jsonl"):
            path.unlink()
        for group, entries in groups.items():
            (self._folder / f"{group}.jsonl").write_bytes(msgspec.json.Encoder().encode_lines(entries))


def read_releases() -> dict[str, str]:
    """Return the commit of each release, from the oldest to the newest."""
    return tomllib.loads((FOLDER / "releases.toml").read_text("utf-8"))


def read_reasons() -> list[Reason]:
    return msgspec.convert(tomllib.loads(REASONS.read_text("utf-8")).get("accepted", []), list[Reason])


def _digest(program: Program) -> str:
    return hashlib.sha256(program.text.encode()).hexdigest()[:8]

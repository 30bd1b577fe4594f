"""The record of the last release, and the accepted differences from it and from plain Python."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path

import msgspec

from tests.gate.comparison import ASPECTS, PYTHON, WHOLE, Facts, Finding
from tests.gate.programs import Program
from tests.support.releases import require_upgrade_step

FOLDER = Path(__file__).parent / "records"
REASONS = FOLDER / "reasons.toml"
FAILING = FOLDER / "failing.toml"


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
        programs: Names, in which `*` stands for any text.
    """

    aspects: tuple[str, ...]
    programs: tuple[str, ...]

    def __post_init__(self) -> None:
        if not set(self.aspects) <= set(ASPECTS):
            raise ValueError(f"the aspects are {', '.join(ASPECTS)}")

    def excuses(self, finding: Finding) -> bool:
        is_named = any(fnmatchcase(finding.program, pattern) for pattern in self.programs)
        return is_named and finding.aspect in self.aspects


class Loss(Reason, frozen=True):
    """A way in which programs do worse than on the last release.

    Attributes:
        gain: What users get in return.
        upgrade: A quote from the step in the changelog that tells them what to do.
        in_order: Whether it only holds for cells that the notebook runs in order.
        said: It only holds for cells that have printed this text.
    """

    gain: str
    upgrade: str
    in_order: bool = False
    said: str = ""

    def __post_init__(self) -> None:
        super().__post_init__()
        if not self.gain.strip():
            raise ValueError("`gain` must say what users gain. If they gain nothing, repair the package")
        require_upgrade_step(self.upgrade)

    def __str__(self) -> str:
        return self.gain

    def excuses(self, finding: Finding) -> bool:
        is_on_path = (finding.is_in_order or not self.in_order) and self.said in finding.printed
        return finding.baseline not in (WHOLE, PYTHON) and is_on_path and super().excuses(finding)


class Splitting(Reason, frozen=True):
    """A way in which programs do worse than with splitting turned off."""

    reason: str

    def __post_init__(self) -> None:
        super().__post_init__()
        if "result" in self.aspects:
            raise ValueError("splitting must not change a result. Repair the package")

    def __str__(self) -> str:
        return self.reason

    def excuses(self, finding: Finding) -> bool:
        return finding.baseline == WHOLE and super().excuses(finding)


class _Reasons(msgspec.Struct, forbid_unknown_fields=True):
    loss: list[Loss] = []
    splitting: list[Splitting] = []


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


def read_reasons() -> list[Reason]:
    reasons = msgspec.toml.decode(REASONS.read_bytes(), type=_Reasons)
    return [*reasons.loss, *reasons.splitting]


def read_failing() -> dict[str, str]:
    """Return the defect of each program that should equal plain Python, and does not yet."""
    return msgspec.toml.decode(FAILING.read_bytes(), type=dict[str, str])


def _digest(program: Program) -> str:
    return hashlib.sha256(program.text.encode()).hexdigest()[:8]

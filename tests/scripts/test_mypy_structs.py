"""With the settings of this project, mypy checks the fields of copies of structs."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PROGRAM = """
import dataclasses
from typing import Generic, NamedTuple, Self, TypeVar

import msgspec
from msgspec.structs import replace

T = TypeVar("T")

class Wait(NamedTuple):
    reason: str

class Line(msgspec.Struct, frozen=True):
    waits: tuple[str, ...] = ()

    def cleared(self) -> Self:
        replace(self, waits=None)  # wrong
        return replace(self, waits=())

class Numbered(Line, frozen=True):
    number: int = 0

class Box(msgspec.Struct, Generic[T]):
    content: T

@dataclasses.dataclass
class Plan:
    waits: tuple[Wait, ...]

def copy(line: Line, either: Line | Numbered, numbered: Numbered, box: Box[int], plan: Plan) -> Numbered:
    replace(line, waits=plan.waits)  # wrong
    msgspec.structs.replace(line, wait=())  # wrong
    replace(either, number=1)  # wrong
    replace(box, content="1")  # wrong
    dataclasses.replace(plan, waits=line.waits)  # wrong
    plan.waits[0]._replace(reason=1)  # wrong
    replace(either, waits=("clock",))
    replace(box, content=1)
    return replace(numbered, waits=tuple([wait.reason for wait in plan.waits]), number=1)
"""


@pytest.mark.weekly
@pytest.mark.slow
def test_exactly_the_copies_with_wrong_fields_are_rejected(tmp_path: Path):
    (tmp_path / "program.py").write_text(PROGRAM, encoding="utf-8")
    command = [sys.executable, "-m", "mypy", "--config-file", str(ROOT / "pyproject.toml"), "program.py"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    rejected = {int(number) for number in re.findall(r"^program\.py:(\d+): error", done.stdout, re.MULTILINE)}
    wrong = {number for number, line in enumerate(PROGRAM.splitlines(), 1) if line.endswith("# wrong")}
    assert rejected == wrong, done.stdout + done.stderr

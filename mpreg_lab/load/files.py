"""A load test as JSON, and back. Reading it executes nothing.

The fields of the file are those of `Measurement` and its parts. So a new field needs a default, and any other change
of them needs a new `VERSION`, with code that reads the earlier ones.
"""

from __future__ import annotations

import json
import math
from array import array
from typing import Any, Literal

import msgspec

from mpreg_lab.view.formats.values import encodable
from mpreg_lab.view.reports import files as run_files
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.masking import Mask

from .statistics import OK, RANKS, Measurement, Requests

FORMAT = "mpreg_lab load test"
VERSION = 1
_COLUMNS = ("number", "ended_s", "latency_s", "late_s", "outcome")
_TEXTS_OF_ERRORS = ("message", "traceback", "printed")


class _Title(msgspec.Struct):
    format: Literal["mpreg_lab load test"]
    version: int


class _Requests(msgspec.Struct):
    outcomes: list[str]
    number: list[int]
    ended_s: list[float]
    latency_s: list[float]
    late_s: list[float]
    outcome: list[int]


class _File(_Title):
    test: Measurement
    requests: _Requests


def to_json(measured: Measurement, requests: Requests) -> str:
    """Return a test as JSON text. JSON has no infinity, so such numbers are the texts `inf` and `nan`."""
    test = msgspec.to_builtins(measured, enc_hook=_encoded, str_keys=True)
    for level in test["levels"]:
        level["latencies_s"] = {f"{float(rank):.12g}": each_s for rank, each_s in level["latencies_s"].items()}
        for times in level["steps"].values():
            times["nodes"] = sorted(times["nodes"])  # The order of a set differs between programs.
    columns = {name: list(map(_number, getattr(requests, name))) for name in _COLUMNS}
    file = {
        "format": FORMAT,
        "version": VERSION,
        "test": encodable(_plain(test, Mask())),
        "requests": {"outcomes": encodable(requests.outcomes)} | columns,
    }
    return msgspec.json.encode(file).decode() + "\n"


def _encoded(value: object) -> object:
    if isinstance(value, RunRecord):
        return json.loads(run_files.to_json(value, {}))
    if isinstance(value, range | array):
        return list(value)
    raise NotImplementedError


def _number(number: float) -> float | str:
    return number if math.isfinite(number) else str(number)


def _plain(value: Any, mask: Mask, key: str = "") -> Any:
    if isinstance(value, dict):
        return {name: _plain(each, mask, name) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return value if key == "rows" else [_plain(each, mask) for each in value]
    if isinstance(value, str):
        return mask.message(value) if key in _TEXTS_OF_ERRORS else mask(value)
    return _number(value) if isinstance(value, float) else value


def is_load_test(data: bytes) -> bool:
    """Return whether a file is meant as a load test, even if it is damaged."""
    try:
        found = json.loads(data)  # Unlike msgspec, it reads UTF-16 and byte order marks.
        return isinstance(found, dict) and found.get("format") == FORMAT
    except ValueError, RecursionError:
        return FORMAT.encode() in data.replace(b"\0", b"")


def from_json(text: str) -> tuple[Measurement, Requests]:
    """Read what `to_json` has written. Raises ValueError."""
    try:
        data = msgspec.json.decode(text)
        if (version := msgspec.convert(data, _Title).version) > VERSION:
            raise ValueError(
                f"the saved load test has format {version}, and this version of mpreg_lab knows formats up to "
                f"{VERSION}. Upgrade mpreg_lab"
            )
        file = msgspec.convert(data, _File, strict=False, dec_hook=_decoded, str_keys=True)
        requests = Requests()
        requests.outcomes = file.requests.outcomes
        for name in _COLUMNS:
            getattr(requests, name).extend(getattr(file.requests, name))
    except (msgspec.MsgspecError, UnicodeError, RecursionError, OverflowError) as error:
        raise ValueError(f"this text is not a load test that to_json() has written: {error}") from error
    if not _is_consistent(file.test, requests):
        raise ValueError("this text is not a load test that to_json() has written: its levels and requests disagree")
    return file.test, requests


def _decoded(kind: type, value: object) -> object:
    if kind is RunRecord:
        return run_files.from_json(msgspec.json.encode(value))[0]
    raise NotImplementedError


def _is_consistent(measured: Measurement, requests: Requests) -> bool:
    count, outcomes = len(requests), requests.outcomes
    ranks = {*RANKS, 100, *(limit.rank for limit in measured.plan.limits if limit.figure == "latency")}
    return (
        all(len(getattr(requests, name)) == count for name in _COLUMNS)
        and outcomes[:1] == [OK]
        and max(requests.outcome, default=0) < len(outcomes)
        and all(each.rows and 0 <= min(each.rows) <= max(each.rows) < count for each in measured.levels)
        and all(ranks <= each.latencies_s.keys() and each.level.amount > 0 for each in measured.levels)
        and all(len(point.latencies_s) == len(RANKS) for point in measured.points)
    )

"""Edits files and checks which steps ran, for the cells of `pipelines.py`. It is installed with `kernel.py`."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

DRAWS = ("drawn", "sampled")
"""The lines whose steps return random values, also if they are equal."""


class BrokenPromiseError(Exception):
    """A step was computed although it should be cached, or the reverse."""


def write_table(path: str, numbers: list[int], *, keep_time: bool = False, replace: bool = False) -> None:
    """Write numbers in the format that the name of the file says. Numbers of equal length give equal sizes."""
    before = Path(path).stat() if keep_time else None
    target = Path(f"{path}.new" if replace else path)
    with target.open("wb") as file:
        if path.endswith(".csv"):
            file.write("".join(f"{line}\n" for line in ("x", *numbers)).encode())
        elif path.endswith(".parquet"):
            import pyarrow.parquet

            pyarrow.parquet.write_table(pyarrow.table({"x": numbers}), file)
        elif path.endswith(".npy"):
            import numpy as np

            np.save(file, numbers)
        else:
            import PIL.Image

            PIL.Image.frombytes("L", (len(numbers), 1), bytes(numbers)).save(file, "png")
    target.replace(path)
    if before is not None:
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def content(path: str | Path) -> str | None:
    return hashlib.sha256(Path(path).read_bytes()).hexdigest() if Path(path).exists() else None


def contents(*folders: str) -> dict[str, str | None]:
    return {path.as_posix(): content(path) for folder in folders for path in sorted(Path(folder).glob("*"))}


def check(run: Any, plan: Any, files: tuple[Any, Any], inputs: Callable[..., dict[str, Any]], memory: str) -> None:
    """Check that only steps with new inputs ran, that each says why, and that the dry run has predicted it.

    Args:
        files: The contents of all files before and after the run.
        inputs: Returns the inputs of the steps of each line for such contents. None: they cannot be compared.
        memory: The file that keeps the inputs for the next run, also after a restart.
    """
    earlier = json.loads(Path(memory).read_text()) if Path(memory).exists() else {}
    now, equal = json.loads(json.dumps(inputs(files[0]))), {}
    for line, members in now.items():
        ran = []
        for place, member in enumerate([None] if members is None else members):
            name = line if line in run.record.steps else f"{line}[{place}]"
            step, equal[name] = run.record.steps[name], f"{line} {member}"
            if step.status == "cached":
                continue
            ran.append(member)
            if step.cache is None or not step.cache.reasons:
                raise BrokenPromiseError(f"{name} ran without a reason: {step}")
            if (members is None) != any(reason.kind == "incomparable" for reason in step.cache.reasons):
                raise BrokenPromiseError(f"{name} is wrongly marked or not marked as not comparable: {step.cache}")
            # Each of several equal calls has its own result.
            is_needless = ran.count(member) > (members or []).count(member) - (earlier.get(line) or []).count(member)
            if members is not None and (is_needless or step.cache.problem):
                raise BrokenPromiseError(
                    f"the inputs of {name} are unchanged, but it ran or is not cached: {step.cache}"
                )
    draws = {f"results of {line}": run[line] for line in DRAWS if line in now}
    for line in DRAWS:
        if line in earlier and now[line] == earlier[line] and run[line] != earlier[f"results of {line}"]:
            raise BrokenPromiseError(f"the inputs of {line} are unchanged, but its draws or their order are not")
    Path(memory).write_text(json.dumps(inputs(files[1]) | draws))
    check_plan(run, plan, equal)


def check_plan(run: Any, plan: Any, inputs: Mapping[str, str] | None = None) -> None:
    """Check that current steps were cached and outdated ones ran. Those that depend on outdated ones can do either.

    Args:
        inputs: A text for each step that is the same for equal steps of a fan-out.
    """
    steps, states = run.record.steps, plan.states
    if "dependent" in states.values() and "outdated" not in states.values():
        raise BrokenPromiseError(f"the dry run has steps that depend on outdated ones, but none of these: {states}")
    equal: dict[str, list[str]] = {}
    for name, step in steps.items():
        equal.setdefault((inputs or {}).get(name) or (step.cache and step.cache.key) or name, []).append(name)
    unlisted = "dependent" if "dependent" in states.values() else "current"
    for names in equal.values():  # Any one of several equal steps runs.
        # A fan-out over an outdated result is listed as one step.
        said = {str(states.get(name) or states.get(name.partition("[")[0], unlisted)) for name in names}
        has_run = any(steps[name].status == "done" for name in names)
        if said == {"current"} if has_run else "outdated" in said:
            name, state = names[0], "current" if has_run else "outdated"
            why = plan.reasons.get(name), steps[name].cache
            raise BrokenPromiseError(f"the dry run says that {name} is {state}, but it was {steps[name].status}: {why}")

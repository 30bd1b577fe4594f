"""Calls the function of a step again under pyinstrument, and shows where its time goes."""

from __future__ import annotations

import linecache
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from mpreg_lab.engine.calling.stacks import Place, is_ours
from mpreg_lab.engine.output import with_cell_names
from mpreg_lab.errors import require
from mpreg_lab.values.payload import message_of
from mpreg_lab.view.formats.style import duration, line
from mpreg_lab.view.formats.tracebacks import library_of
from mpreg_lab.view.formats.values import call_text
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.text import plain

from .debug import StepCall

_MOST_LINES = 8
_LEAST_SHARE = 0.01


@dataclass(frozen=True, repr=False)
class Profile:
    """Where the time of a call went. A notebook displays it, and so does `print`.

    Attributes:
        text: The slowest lines of the user's code, and the tree of calls.
        session: The samples, for the renderers of pyinstrument.
    """

    text: str
    session: Any

    def __repr__(self) -> str:
        return self.text


def profile(call: StepCall, record: RunRecord) -> Profile:
    """Make a call. If it raises an exception or is interrupted, return the profile until then."""
    require("profile", "pyinstrument", what="a profile")
    from pyinstrument import Profiler
    from pyinstrument.renderers import ConsoleRenderer

    profiler = Profiler()
    with call._prepared() as make_call, profiler:
        ending = _measured(make_call)
    session = profiler.last_session
    assert session is not None
    samples = [(stack, seconds) for frames, seconds in session.frame_records if (stack := _of_function(frames))]
    sections = [f"{line(_title(call, record), 200)} ran for {duration(session.duration)} in the profiler{ending}"]
    # A tree has one root.
    session.frame_records = [([f"{line(call.step.step)}\0\0000", *stack], seconds) for stack, seconds in samples]
    renderer = ConsoleRenderer(unicode=True)
    tree = renderer.render(session).removeprefix(renderer.render_preamble(session))
    sections += filter(None, [_slowest_lines(samples), tree.strip()])
    return Profile(plain("\n\n".join(sections)), session)


def _title(call: StepCall, record: RunRecord) -> str:
    """Name the step, and the value of a loop's item. The label of a long text or of an object is only its type."""
    name = call.step.step
    item = call_text(Step(name, name, call.args, call.kwargs)) if record.table.has_ranges else ""
    return f"{name} ({item})" if item else record._in_words(name) or record.title(name)


def _measured(make_call: Callable[[], object]) -> str:
    try:
        make_call()
    except KeyboardInterrupt:
        return ", until it was interrupted"
    except (Exception, SystemExit) as error:  # noqa: BLE001  # a user's function
        return f", and raised {type(error).__name__}: {line(message_of(error), 200)}"
    return ""


def _place(frame: str) -> Place:
    """Read a frame of a sample: its function, file and first line, and attributes such as the current line."""
    identifier, *attributes = frame.split("\1")
    function, file, *_ = *identifier.split("\0"), ""
    numbers = [int(each[1:]) for each in attributes if each[0] == "l" and each[1:].isdecimal()]
    return file, next(iter(numbers), 0), function


def _of_function(frames: Sequence[str]) -> list[str]:
    """Return the frames of a sample that are below `_measured`, except ours."""
    found: list[str] = []
    for frame in reversed(frames):
        file, _, function = _place(frame)
        if not is_ours(file):
            found.append(frame)
        elif function == _measured.__name__:
            return found[::-1]
    return []


def _slowest_lines(samples: Iterable[tuple[list[str], float]]) -> str:
    """Add up the samples by the last line of the user's own code."""
    by_line: defaultdict[Place, float] = defaultdict(float)
    without_call: defaultdict[Place, float] = defaultdict(float)
    total_s = 0.0
    for stack, seconds in samples:
        total_s += seconds
        places = list(map(_place, stack))
        own = [place for place in places if place[1] and library_of(place[0]) is None]
        if own:
            by_line[own[-1]] += seconds
            if own[-1] is places[-1]:
                without_call[own[-1]] += seconds
    rows = []
    for place in sorted(by_line, key=by_line.__getitem__, reverse=True)[:_MOST_LINES]:
        file, number, function = place
        seconds = by_line[place]
        if seconds > _LEAST_SHARE * total_s:
            # pyinstrument takes samples at calls and returns, so the time of operators shows at the next of these.
            where = "line" if without_call[place] < seconds / 2 else "up to line"
            head = with_cell_names(f'File "{file}", {where} {number}, in {function}')
            rows.append(f"{seconds / total_s:4.0%} {duration(seconds):>9}  {head}")
            if code := line(linecache.getline(file, number), 100):
                rows.append(f"{'':18}{code}")
    return "\n".join(rows)

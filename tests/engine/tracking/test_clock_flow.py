"""A call that only times itself has no untracked input, and any other use of the clock is one."""

import textwrap

import pytest

from mpreg_lab.engine.tracking.unseen import uses_clock
from mpreg_lab.values.comparing.parts import Parts

HELPERS = """
import contextlib, dataclasses, logging, time
from datetime import date, datetime, timedelta
from time import time as now

class Timer:
    def __enter__(self):
        self.began = time.time()
        return self
    def __exit__(self, *_):
        self.took = time.time() - self.began

@contextlib.contextmanager
def timed():
    began = now()
    yield
    print(f"{now() - began:.1f} s")

@dataclasses.dataclass
class Record:
    made: datetime = dataclasses.field(default_factory=datetime.now)
"""
TIMERS = (
    "t = time.time()\ny = abs(x)\nreturn y, time.time() - t",
    "a = now(); b = now(); c = now()\nreturn {'load': round(b - a, 2), 'fit': c - b}",
    "t = datetime.now()\nreturn (datetime.now() - t).total_seconds()",
    "t = time.time()\nfor _ in range(x):\n    last, t = t, time.time()\n    print(t - last)",
    "end = time.time() + 5\nwhile time.time() < end:\n    x += 1\nreturn x",
    "t = time.time()\nreturn time.strftime('%M:%S', time.gmtime(time.time() - t))",
    "print(f'{datetime.now():%H:%M} started', x, flush=True)\nreturn x",
    "logging.getLogger('a').info('%s: %s', time.strftime('%X'), x)",
    "with Timer() as timer:\n    pass\nreturn timer.took",
    "with timed():\n    return x",
    "t = time.time_ns()\ntry:\n    return 1 / x\nfinally:\n    print(time.time_ns() - t)",
    "return time.localtime(x), time.strftime('%Y', x), time.perf_counter()",
)
DATES = (
    "return time.time()",
    "return date.today().isoformat()",
    "return f'report-{datetime.now():%Y%m%d}.csv'",
    "return (date.today() - x).days",
    "return [row for row in x if row > date.today() - timedelta(7)]",
    "t = time.time()\nreturn {'began': t, 'took': time.time() - t}",
    "if x is None:\n    x = datetime.now()\nreturn datetime.now() - x",
    "t = datetime.now()\nreturn t - t.replace(hour=0)",
    "return 1 if datetime.now().weekday() < 5 else 0",
    "x.stamp = now()\nreturn x",
    "x['stamp'] = now()",
    "x.append(now())",
    "clock = time.time\nreturn clock()",
    "return time.strftime('%Y'), x",
    "return time.localtime(None).tm_year",
    "return time.gmtime(time.time())",
    "return Record()",
    "yield int(now())",
    "return sorted(x, key=lambda each: each - now())",
    "from datetime import datetime as dt\nreturn dt.now(None if x else x)",
)


def has_date(body):
    names = {"__name__": "__main__"}
    exec(f"{HELPERS}\ndef call(x):\n{textwrap.indent(body, '    ')}", names)
    return uses_clock(Parts(for_cache=True).add("the function", names["call"]))


@pytest.mark.parametrize(("bodies", "expected"), [(TIMERS, False), (DATES, True)], ids=["timers", "dates"])
def test_only_durations_and_prints_are_independent_of_the_clock(bodies, expected):
    assert [body for body in bodies if has_date(body) != expected] == []

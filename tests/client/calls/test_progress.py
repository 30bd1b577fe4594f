"""The progress of waits for `map` and futures outside of notebooks."""

import concurrent.futures
import io
import sys
import threading
from collections.abc import Callable, Iterator

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.client.calls import progress
from mpreg_lab.view.summaries.progress import Counts, progress_bar, progress_line

SHOWN = threading.Event()
WAITS: dict[str, Callable[[LocalCluster], list[int]]] = {
    "map": lambda cluster: list(cluster.map("fit", range(4))),
    "result": lambda cluster: [future.result() for future in submitted(cluster)],
    "as_completed": lambda cluster: sorted(f.result() for f in concurrent.futures.as_completed(submitted(cluster))),
    "wait": lambda cluster: sorted(f.result() for f in concurrent.futures.wait(submitted(cluster)).done),
}


class Stream(io.StringIO):
    is_terminal = True

    def isatty(self) -> bool:
        return self.is_terminal

    def write(self, text: str) -> int:
        if "fit: 3 of 4 done" in text:
            SHOWN.set()
        return super().write(text)


def submitted(cluster: LocalCluster) -> list[concurrent.futures.Future[int]]:
    return [cluster.submit("fit", i) for i in range(4)]


def fit(i: int) -> int:
    assert i < 3 or SHOWN.wait(30)
    return i


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    monkeypatch.delenv(progress.SETTING, raising=False)
    monkeypatch.setattr(progress, "MOMENT_S", 0.0)
    monkeypatch.setenv("COLUMNS", "100")
    SHOWN.clear()
    with LocalCluster(1, slots=2) as cluster:
        cluster.register(fit)
        yield cluster


@pytest.mark.parametrize("how", WAITS)
def test_a_terminal_shows_a_bar_that_is_erased(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, how: str):
    monkeypatch.setattr(sys, "stderr", stream := Stream())

    assert WAITS[how](cluster) == [0, 1, 2, 3]

    assert f"[{'█' * 15:20}] fit: 3 of 4 done" in stream.getvalue()
    assert stream.getvalue().endswith(f"\r{' ' * 99}\r")


@pytest.mark.parametrize("why", ["pipe", "setting", "short"])
def test_nothing_is_shown(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, why: str):
    monkeypatch.setattr(sys, "stderr", stream := Stream())
    stream.is_terminal = why != "pipe"
    monkeypatch.setenv(progress.SETTING, "off" if why == "setting" else "on")
    monkeypatch.setattr(progress, "MOMENT_S", 600.0 if why == "short" else 0.0)
    threading.Timer(0.1, SHOWN.set).start()

    assert WAITS["map"](cluster) == [0, 1, 2, 3]
    assert not stream.getvalue()


def test_timeouts_expire_while_a_bar_is_shown(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(sys, "stderr", Stream())
    future = cluster.submit("fit", 3)

    with pytest.raises(TimeoutError):
        future.result(0.05)
    assert concurrent.futures.wait([future], 0.05).not_done == {future}
    SHOWN.set()


def test_the_line_has_counts_rate_and_time_left():
    line = progress_line("fit", Counts(done=27, failed=3, left=70), 4.0, 10, can_grow=False)
    endless = progress_line("fit", Counts(done=2, left=4), 10.0, 0, can_grow=True)

    assert (line.headline, line.pace) == ("fit: 27 of 100 done, 3 failed", "4.0 s · 5.0 per s · ~14 s left")
    assert progress_bar(endless, 40) == "fit: 2 done, 10.0 s, one per 5.00 s".ljust(40)
    assert len(progress_bar(line, 20)) == 20

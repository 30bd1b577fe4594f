"""Records reach every kind of handler once, also if the output of their step never arrives."""

import io
import itertools
import logging
import logging.handlers
import os
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor

import ipywidgets
import pytest

from mpreg_lab import DaskCluster, LocalCluster, NodeLostError, StepTimeoutError
from tests.cluster.processes.test_log_records import logger  # noqa: F401
from tests.support.waiting import wait_for

OF_MODULE = "tests.promises.on_nodes"
BESIDE_THE_LIMIT = {"below": 1, "above": 3, "far above": 70}
"""Numbers of records of 400,000 characters."""


@pytest.fixture(scope="module", params=["processes", pytest.param("dask", marks=pytest.mark.dask)])
def cluster(request):
    with (DaskCluster if request.param == "dask" else LocalCluster)(1, processes=True, slots=1) as cluster:
        yield cluster


class Upper(logging.Formatter):
    def format(self, record):
        return super().format(record).upper()


class ToWidget(logging.Handler):
    def __init__(self):
        super().__init__()
        self.widget = ipywidgets.Output()

    def emit(self, record):
        self.widget.append_stdout(f"{self.format(record)}\n")


class Handlers:
    """One handler of each kind on a logger."""

    def __init__(self, logger, folder):  # noqa: F811
        self.folder = folder
        self.stream = io.StringIO()
        self.to_widget = ToWidget()
        filtered = logging.FileHandler(folder / "filtered")
        filtered.addFilter(lambda record: record.getMessage() != "secret")
        formatted = logging.FileHandler(folder / "formatted")
        formatted.setFormatter(Upper())
        plain = logging.FileHandler(folder / "plain")
        # Each record begins a new file.
        self.rotating = logging.handlers.RotatingFileHandler(folder / "rotating", maxBytes=1, backupCount=9)
        logger.handlers = [
            filtered,
            formatted,
            plain,
            self.rotating,
            logging.StreamHandler(self.stream),
            self.to_widget,
        ]

    def received(self):
        texts = {name: (self.folder / name).read_text() for name in ("filtered", "formatted", "plain")}
        with self.rotating.lock:  # A record that arrives meanwhile would rename the files.
            rotated = sorted(self.folder.glob("rotating*"), reverse=True)
            texts["rotating"] = "".join(path.read_text() for path in rotated)
        texts["stream"] = self.stream.getvalue()
        texts["widget"] = "".join(output["text"] for output in self.to_widget.widget.outputs)
        return {name: text.split() for name, text in texts.items()}


def expected(*messages):
    wanted = {name: list(messages) for name in ("plain", "rotating", "stream", "widget")}
    wanted["filtered"] = [message for message in messages if message != "secret"]
    wanted["formatted"] = [message.upper() for message in messages]
    return wanted


@pytest.fixture
def handlers(logger, tmp_path):  # noqa: F811
    return Handlers(logger, tmp_path)


def saying():
    """Return a function that logs its arguments. Nodes get its code, and need not import this module."""

    def say(*messages):
        for message in messages:
            logging.getLogger("a_job").info(message)

    return say


def test_a_step_that_ends_reaches_all_handlers(cluster, handlers):
    cluster.submit(saying(), "first", "secret", "last").result()

    assert handlers.received() == expected("first", "secret", "last")


def test_the_threads_of_a_step_reach_all_handlers(cluster, handlers):
    say = saying()

    def delegate():
        with ThreadPoolExecutor(1) as pool:
            list(pool.map(say, ["first", "secret", "last"]))

    cluster.submit(delegate).result()

    assert handlers.received() == expected("first", "secret", "last")


def test_a_thread_that_outlives_its_step_reaches_all_handlers(cluster, handlers, tmp_path):
    say = saying()
    go = tmp_path / "go"

    cluster.submit(lambda: threading.Thread(target=lambda: wait_for(go.exists) and say("late")).start()).result()
    go.touch()

    wait_for(lambda: handlers.received() == expected("late"), 30)
    assert handlers.received() == expected("late")


def test_a_file_handler_gets_a_record_while_its_step_runs(cluster, handlers, tmp_path):
    say = saying()
    log = tmp_path / "formatted"

    assert cluster.submit(lambda: say("begun") or wait_for(log.read_text, 30)).result()


@pytest.mark.slow
def test_a_crash_loses_no_record_and_repeats_none(cluster, handlers):
    say = saying()

    def crash():
        say("reported")
        time.sleep(0.3)
        say("secret", "last")
        os._exit(1)

    cluster.submit(say, "earlier").result()
    with pytest.raises(NodeLostError):
        cluster.submit(crash).result()

    assert handlers.received() == expected("earlier", "reported", "secret", "last")


@pytest.mark.slow
def test_a_timeout_loses_no_record(cluster, handlers, tmp_path):
    say = saying()
    over = tmp_path / "over"

    def linger():
        say("first", "secret")
        try:
            wait_for(over.exists)
        finally:
            say("last")

    cluster.submit(say).result()
    with pytest.raises(StepTimeoutError):
        cluster.options(timeout=1).submit(linger).result()
    over.touch()

    wait_for(lambda: handlers.received() == expected("first", "secret", "last"), 30)
    assert handlers.received() == expected("first", "secret", "last")


@pytest.mark.weekly
@pytest.mark.slow
def test_a_step_that_is_stuck_with_the_gil_loses_no_record(cluster, handlers):
    say = saying()

    cluster.submit(say).result()
    with pytest.raises(StepTimeoutError):
        cluster.options(timeout=1).submit(lambda: say("last") or sum(itertools.repeat(0))).result()

    wait_for(lambda: handlers.received() == expected("last"), 30)
    assert handlers.received() == expected("last")


@pytest.mark.parametrize("crashes", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("count", BESIDE_THE_LIMIT.values(), ids=BESIDE_THE_LIMIT)
def test_no_amount_of_records_is_too_large(cluster, logger, count, crashes):  # noqa: F811
    def chatter():
        for number in range(count):
            logging.getLogger("a_job").info("%s", number, extra={"ballast": "x" * 400_000})
        if crashes:
            os._exit(1)

    stream = io.StringIO()
    logger.addHandler(logging.StreamHandler(stream))

    error = cluster.submit(chatter).exception()

    assert isinstance(error, NodeLostError) == crashes
    assert stream.getvalue().split() == [str(number) for number in range(count)]


def test_the_logger_of_a_module_and_captured_warnings_reach_their_handlers(cluster, monkeypatch):
    def complain():
        logging.getLogger(OF_MODULE).warning("of the module")
        warnings.warn("captured", stacklevel=1)

    streams = {name: io.StringIO() for name in (OF_MODULE, "py.warnings")}
    for name, stream in streams.items():
        monkeypatch.setattr(logging.getLogger(name), "handlers", [logging.StreamHandler(stream)])
    with warnings.catch_warnings(action="always"):
        logging.captureWarnings(True)
        try:
            cluster.submit(complain).result()
        finally:
            logging.captureWarnings(False)

    assert streams[OF_MODULE].getvalue() == "of the module\n"
    assert streams["py.warnings"].getvalue().count("UserWarning: captured") == 1


def test_the_records_of_an_inner_loop_arrive_once(cluster, handlers):
    say = saying()

    def outer():
        import mpreg_lab

        mpreg_lab.parallel_map(say, ["inner"])

    cluster.submit(outer).result()

    assert handlers.received() == expected("inner")

"""What steps log on node processes reaches the handlers of the program, each record once."""

import importlib
import io
import logging
import logging.handlers
import multiprocessing
import os
import sys
import threading
import warnings

import pytest

from mpreg_lab import LocalCluster, NodeLostError, Step, StepTimeoutError, Workflow
from mpreg_lab.engine.output import LIMIT
from tests.notebook.magics.test_magics import run, shell  # noqa: F401
from tests.support.waiting import wait_for

NAME = "a_job"


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2, processes=True) as cluster:
        yield cluster


@pytest.fixture
def logger():
    logger = logging.getLogger(NAME)
    logger.setLevel(logging.INFO)
    logger.propagate = False
    yield logger
    for handler in logger.handlers:
        handler.close()
    logger.handlers, logger.propagate = [], True
    logger.setLevel(logging.NOTSET)


def stream_of(logger):
    stream = io.StringIO()
    logger.addHandler(logging.StreamHandler(stream))
    return stream


def test_each_kind_of_handler_gets_each_record_once(cluster, logger, tmp_path):
    stream = stream_of(logger)
    filtered = logging.FileHandler(tmp_path / "filtered")
    filtered.addFilter(lambda record: record.item % 2)
    rotating = logging.handlers.RotatingFileHandler(tmp_path / "rotating")
    logger.handlers += [filtered, logging.FileHandler(tmp_path / "plain"), rotating]

    list(cluster.map(lambda n: logging.getLogger("a_job.part").info("%s", n, extra={"item": n}), range(6)))

    assert stream.getvalue().split() == (tmp_path / "rotating").read_text().split() == [*"012345"]
    assert sorted((tmp_path / "plain").read_text().split()) == [*"012345"]
    assert sorted((tmp_path / "filtered").read_text().split()) == [*"135"]


def test_a_filtered_file_has_all_records_if_the_result_overtakes_them(cluster, logger, tmp_path):
    def log(count):
        from mpreg_lab.engine.step_log import outlet

        post = outlet.post
        lines = []
        outlet.post = lines.append
        for n in range(count):
            logging.getLogger("a_job").info("%s", n)
        outlet.post = post
        threading.Timer(1, lambda: list(map(post, lines))).start()

    filtered = logging.FileHandler(tmp_path / "filtered")
    filtered.addFilter(lambda _: True)
    logger.addHandler(filtered)

    cluster.submit(log, 5).result()

    assert (tmp_path / "filtered").read_text().split() == [*"01234"]


@pytest.mark.skipif(not hasattr(os, "fork"), reason="it forks")
@pytest.mark.parametrize("length", [1, 300_000])
def test_the_records_of_processes_that_a_step_forks_pass_the_filter_of_their_handler(cluster, logger, tmp_path, length):
    def log(n):
        logging.getLogger("a_job").info("%s", str(n) * length, extra={"item": n})

    def in_forks(count):
        forks = [multiprocessing.get_context("fork").Process(target=log, args=(n,)) for n in range(count)]
        for fork in forks:
            fork.start()
        for fork in forks:
            fork.join()

    stream = stream_of(logger)
    filtered = logging.FileHandler(tmp_path / "filtered")
    filtered.addFilter(lambda record: record.item % 2)
    logger.handlers += [filtered, logging.FileHandler(tmp_path / "plain")]

    cluster.submit(in_forks, 4).result()

    wanted = [str(n) * length for n in range(4)]
    wait_for(lambda: len(stream.getvalue()) >= 4 * (length + 1))
    assert sorted(stream.getvalue().split()) == sorted((tmp_path / "plain").read_text().split()) == wanted
    assert sorted((tmp_path / "filtered").read_text().split()) == wanted[1::2]


def test_records_survive_a_bar_long_output_and_a_retry(cluster, logger, tmp_path):
    @cluster.function
    def flaky(path, limit):
        logging.getLogger("a_job").info("begun")
        sys.stdout.write("\r" + "x" * (limit + 1))
        logging.getLogger("a_job").info("printed")
        path.rmdir() if path.exists() else path.mkdir()
        assert not path.exists()

    stream = stream_of(logger)

    done = cluster.run(Workflow([Step("a", "flaky", (tmp_path / "flag", LIMIT), retries=1)]))
    assert stream.getvalue().split() == ["begun", "printed"] * 2
    done.print_output()
    assert stream.getvalue().split() == ["begun", "printed"] * 2


def test_a_record_has_its_traceback(cluster, logger):
    def handle():
        try:
            int("x")
        except ValueError:
            logging.getLogger("a_job").exception("bad", extra={"keys": {(1, 2): 3}})

    stream = stream_of(logger)

    cluster.submit(handle).result()

    assert stream.getvalue().startswith("bad\nTraceback")
    assert stream.getvalue().count("ValueError: invalid literal") == 1


def test_a_module_keeps_its_own_handler_and_gets_that_of_the_program(cluster, tmp_path, monkeypatch):
    lines = ["import logging", "log = logging.getLogger(__name__)", "def clean(): log.warning('cleaned')"]
    lines.append(f"log.addHandler(logging.FileHandler({str(tmp_path / 'own')!r}))")
    (tmp_path / "logs_itself.py").write_text("\n".join(lines))
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("logs_itself")
    module.log.addHandler(logging.FileHandler(tmp_path / "added"))
    try:
        cluster.submit(module.clean).result()
    finally:
        while module.log.handlers:
            module.log.handlers.pop().close()
        del sys.modules["logs_itself"]

    assert (tmp_path / "own").read_text() == (tmp_path / "added").read_text() == "cleaned\n"


def test_warnings_are_logged_only_while_the_program_captures_them(cluster, monkeypatch, capsys):
    monkeypatch.setattr(logging.getLogger("py.warnings"), "handlers", [])
    stream = stream_of(logging.getLogger("py.warnings"))
    with warnings.catch_warnings(action="always"):
        logging.captureWarnings(True)
        try:
            cluster.submit(lambda: warnings.warn("first", stacklevel=1)).result()
        finally:
            logging.captureWarnings(False)
        cluster.submit(lambda: warnings.warn("second", stacklevel=1)).result()

    assert stream.getvalue().count("UserWarning") == stream.getvalue().count("UserWarning: first") == 1
    assert "UserWarning: second" in capsys.readouterr().err


@pytest.mark.slow
def test_a_crash_loses_no_line_of_a_file(logger, tmp_path):
    def crash():
        logging.getLogger("a_job").info("last words")
        os._exit(1)

    logger.addHandler(logging.FileHandler(tmp_path / "log"))
    with LocalCluster(1, processes=True) as cluster:
        assert cluster.submit(crash).exception() is not None

    assert (tmp_path / "log").read_text() == "last words\n"


@pytest.mark.slow
def test_both_magics_log_in_order_and_a_cached_cell_does_not_log_again(shell, logger):  # noqa: F811
    stream = stream_of(logger)
    run(shell, "%load_ext mpreg_lab\n%mpreg start 2 --processes\n%mpreg config view none")
    run(shell, "import logging\ndef note(n):\n    logging.getLogger('a_job').info('%s', n)\n    return n")
    for magic, first in (("%%mpreg_workflow --cache", 0), ("%%mpreg_parallel --always --cache", 10)):
        stream.seek(stream.truncate(0))

        for _ in range(2):
            run(shell, f"{magic}\ndone = [note(n) for n in range({first}, {first + 6})]")

        assert stream.getvalue().split() == [str(n) for n in range(first, first + 6)], magic


@pytest.mark.slow
@pytest.mark.parametrize(("flags", "end"), [("", "os._exit(1)"), ("--timeout 1", "time.sleep(5)")])
def test_a_parallel_cell_keeps_the_records_of_an_iteration_that_never_ends(shell, logger, flags, end):  # noqa: F811
    stream = stream_of(logger)
    # With more slots, the last iteration can end the process before an earlier one has logged.
    run(shell, "%mpreg start 1 --processes --slots 1\nimport logging, os, time")
    run(shell, f"def last(n):\n    logging.getLogger('a_job').info('%s', n)\n    return n == 2 and {end}")

    with pytest.raises((NodeLostError, StepTimeoutError)):
        run(shell, f"%%mpreg_parallel --always {flags}\ndone = [last(n) for n in range(3)]")

    wait_for(lambda: "2" in stream.getvalue(), 20)
    assert sorted(stream.getvalue().split()) == [*"012"]

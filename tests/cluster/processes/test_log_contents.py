"""Filters, formatters and handlers get the records that they get in plain Python, and nothing else keeps them."""

import datetime
import decimal
import importlib
import json
import logging
import os
import sys
import threading
import time
import traceback

import numpy as np
import pytest

from mpreg_lab import LocalCluster
from tests.cluster.processes.test_log_records import logger, stream_of  # noqa: F401

# ruff: noqa: F811


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True) as cluster:
        yield cluster


def records_of(logger):
    records = []
    handler = logging.Handler()
    handler.emit = records.append
    logger.addHandler(handler)
    return records


def test_fields_arguments_and_dicts_keep_their_types(cluster, logger):
    extra = {"loss": np.float32(0.5), "day": datetime.date(2024, 2, 29), "sums": {(1, 2): [decimal.Decimal(3), {4}]}}
    extra["deep"] = [[[[[[b"x", (1,)]]]]]]

    def work():
        logger.info("%s of %d", "one", 2, extra=extra)
        logger.info("%(user)s", {"user": "ash"})
        logger.info({"event": "fitted", "shape": (2, 3), "size": np.int64(6)})

    records = records_of(logger)
    work()
    cluster.submit(work).result()

    seen = [repr([vars(record).get(name) for name in ("msg", "args", *extra)]) for record in records]
    assert seen[3:] == seen[:3]


def test_only_the_values_that_cannot_be_sent_become_text(cluster, logger):
    def work():
        class Scratch:
            def __del__(self): ...

        class Unloadable:
            def __reduce__(self):
                return int, ("x",)

        circle = []
        circle.append(circle)
        texts = [threading.Lock(), Scratch(), Unloadable(), np.zeros(9000)]
        logger.info("odd", extra={"parts": [*texts, np.zeros(7000), circle]})

    records = records_of(logger)
    cluster.submit(work).result()

    assert list(map(type, records[0].parts)) == [str, str, str, str, np.ndarray, list]
    assert "lock" in records[0].parts[0]


class AsJson(logging.Formatter):
    def format(self, record):
        kind, error, frames = record.exc_info
        lines = [frame.line for frame in traceback.extract_tb(frames)]
        return json.dumps([kind.__name__, error.args, repr(error.__cause__), lines, record.exc_text])


@pytest.mark.parametrize("formatter", [AsJson, logging.Formatter])
def test_a_formatter_gets_the_exception(cluster, logger, formatter):
    def work():
        try:
            try:
                return 1 + {}["tea"]
            except KeyError as error:
                raise ValueError("no price", 3) from error
        except ValueError:
            logger.exception("failed")

    stream = stream_of(logger)
    logger.handlers[-1].setFormatter(formatter())
    logger.handlers = logger.handlers[-1:]
    work()
    plain = stream.getvalue()
    cluster.submit(work).result()

    assert "no price" in plain
    assert stream.getvalue() == 2 * plain


def test_an_event_that_asks_for_the_current_exception_has_it(cluster, logger):
    def work():
        try:
            {}["tea"]
        except KeyError:
            logger.error({"exc_info": True})
            logger.error({"exc_info": sys.exc_info()})

    records = records_of(logger)
    cluster.submit(work).result()

    assert [repr(record.msg["exc_info"]) for record in records] == ["KeyError('tea')"] * 2


MODULE = """
import importlib
import logging
import time
def numbered(record):
    record.msg = f"1{record.msg}"
    return True
log = logging.getLogger(__name__)
log.addFilter(numbered)
log.addHandler(logging.FileHandler(__file__ + ".log"))
def say(text):
    log.warning(text)
"""


def test_each_filter_runs_once_for_all_handlers(cluster, tmp_path, monkeypatch):
    def of_program(record):
        seen.append(record.msg)
        record.msg = f"2{record.msg}"
        return "secret" not in record.msg

    seen = []
    (tmp_path / "filters_itself.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("filters_itself")
    files = [logging.FileHandler(tmp_path / f"{mode}.log", mode) for mode in "aw"]
    monkeypatch.setattr(logging.root, "handlers", files[:])
    streams = [stream_of(module.log), stream_of(logging.root)]
    try:
        cluster.submit(module.say, "a").result()
        module.log.addFilter(of_program)
        cluster.submit(module.say, "b").result()
        cluster.submit(module.say, "secret").result()
    finally:
        for handler in (*files, *module.log.handlers):
            handler.close()
        module.log.handlers, module.log.filters = [], []
        del sys.modules["filters_itself"]

    assert seen == ["1b", "1secret"]
    assert [path.read_text() for path in tmp_path.glob("*.log")] == ["1a\n21b\n"] * 3
    assert [stream.getvalue() for stream in streams] == ["1a\n21b\n"] * 2


def test_a_format_can_have_defaults(cluster, logger, tmp_path):
    handler = logging.FileHandler(tmp_path / "log")
    handler.setFormatter(logging.Formatter("%(user)s %(message)s", defaults={"user": "ash"}))
    logger.addHandler(handler)

    cluster.submit(lambda: logger.info("came")).result()

    assert (tmp_path / "log").read_text() == "ash came\n"


def test_a_record_below_the_level_of_its_handlers_is_not_even_formatted(cluster, logger):
    def work():
        class Counting(list):
            def __str__(self):
                self.append(1)
                return "counted"

        logger.info("%s", formats := Counting())
        return len(formats)

    logger.handlers = []
    stream = stream_of(logger)
    logger.handlers[0].setLevel(logging.WARNING)
    assert cluster.submit(work).result() == 0

    logger.handlers[0].setLevel(logging.INFO)
    assert cluster.submit(work).result() == 1
    assert stream.getvalue() == "counted\n"


def test_the_factory_of_the_program_sees_and_changes_records(cluster, logger, monkeypatch):
    def masking(*args, **kwargs):
        record = logging.LogRecord(*args, **kwargs)
        record.short = record.name.upper()
        record.msg = record.getMessage().replace("secret", "***")
        record.args = ()
        return record

    def work():
        logger.info("a %s", "secret")
        logger.info("a %(word)s", {"word": "secret"})
        return os.getpid()

    records = records_of(logger)
    monkeypatch.setattr(logging, "_logRecordFactory", masking)
    pid = cluster.submit(work).result()

    assert [(each.short, each.getMessage(), each.process) for each in records] == [("A_JOB", "a ***", pid)] * 2


def test_a_level_has_the_name_that_the_program_gave_it(cluster, logger, monkeypatch):
    records = records_of(logger)
    monkeypatch.setitem(logging._levelToName, 25, "SUCCESS")
    monkeypatch.setitem(logging._nameToLevel, "SUCCESS", 25)
    cluster.submit(lambda: logger.log(25, "done")).result()

    assert [record.levelname for record in records] == ["SUCCESS"]


@pytest.mark.parametrize(("switch", "muted"), [("disabled", True), ("propagate", False)])
def test_a_muted_logger_writes_nothing(cluster, logger, tmp_path, switch, muted):
    logger.addHandler(logging.FileHandler(tmp_path / "log"))
    noisy = logger.getChild(switch)
    for value, text in ((muted, "hidden"), (not muted, "shown")):
        setattr(noisy, switch, value)
        cluster.submit(lambda text: noisy.info(text), text).result()

    assert (tmp_path / "log").read_text() == "shown\n"


def stamp(*_):
    return "at noon"


STYLES = {
    "converter": (logging.Formatter, "converter", time.gmtime),
    "own converter": (logging.Formatter, "converter", staticmethod(lambda _: time.gmtime(0))),
    "time format": (logging.Formatter, "default_time_format", "%Y/%H"),
    "milliseconds": (logging.Formatter, "default_msec_format", "%s.%03d"),
    "method": (logging.Formatter, "formatTime", stamp),
    "terminator": (logging.StreamHandler, "terminator", ";\n"),
}


@pytest.mark.skipif(not hasattr(time, "tzset"), reason="it changes the time zone")
def test_a_line_of_a_node_has_the_zone_and_the_format_of_the_program(cluster, logger, tmp_path):
    def log():
        fields = {"name": "a_job", "levelno": logging.INFO, "msg": "é", "created": 1e9, "msecs": 5}
        logging.getLogger("a_job").handle(logging.makeLogRecord(fields))

    handler = logging.FileHandler(tmp_path / "log", encoding="ascii", errors="backslashreplace")
    handler.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
    logger.addHandler(handler)
    try:
        for name, (owner, attribute, value) in STYLES.items():
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("TZ", "NPT-5:45")
                time.tzset()
                patch.setattr(owner, attribute, value)
                log()
                cluster.submit(log).result()
            here, there = (tmp_path / "log").read_text().splitlines()[-2:]
            assert here == there, name
    finally:
        time.tzset()
    assert len((tmp_path / "log").read_text().splitlines()) == 2 * len(STYLES)


def test_a_logger_of_a_class_of_the_notebook_has_its_methods_level_and_handlers(cluster, monkeypatch):
    names = {"__name__": "__main__", "logging": logging}
    exec("class Audit(logging.Logger):\n  def audit(self, text): self.info('audit: %s', text)", names)
    with monkeypatch.context() as patch:
        patch.setattr(logging.root.manager, "loggerClass", names["Audit"])
        audited = logging.getLogger("audited")
    audited.setLevel(logging.INFO)
    stream = stream_of(audited)

    cluster.submit(lambda: logging.getLogger("audited.part").info("below")).result()
    cluster.submit(lambda: logging.getLogger("audited").audit("paid")).result()

    del logging.root.manager.loggerDict["audited"]
    assert stream.getvalue() == "below\naudit: paid\n"


def test_a_logger_class_that_cannot_be_sent_gets_a_warning(cluster, monkeypatch):
    names = {"__name__": "__main__", "logging": logging}
    exec("class Numbered(logging.Logger):\n  numbers = (n for n in range(9))", names)
    with monkeypatch.context() as patch:
        patch.setattr(logging.root.manager, "loggerClass", names["Numbered"])
        numbered = logging.getLogger("numbered")
    numbered.setLevel(logging.INFO)
    stream = stream_of(numbered)

    try:
        with pytest.warns(RuntimeWarning, match="Numbered cannot be sent"):
            cluster.submit(lambda: logging.getLogger("numbered").info("paid")).result()
    finally:
        del logging.root.manager.loggerDict["numbered"]

    assert stream.getvalue() == "paid\n"


def test_a_module_that_sets_the_class_of_its_logger_logs_once_to_each_handler(cluster, tmp_path, monkeypatch):
    (tmp_path / "own_logging.py").write_text(
        "import logging\nclass Loud(logging.Logger):\n  def shout(self, text): self.warning(text.upper())\n"
        "logging.setLoggerClass(Loud)\nlog = logging.getLogger('loud')\nlogging.setLoggerClass(logging.Logger)\n"
        f"log.addHandler(logging.FileHandler({str(tmp_path / 'log')!r}))\ndef work(): log.shout('hey')"
    )
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("own_logging")
    stream = stream_of(module.log)

    cluster.submit(module.work).result()

    logging.root.manager.loggerDict.pop("loud").handlers[0].close()
    assert stream.getvalue() == (tmp_path / "log").read_text() == "HEY\n"

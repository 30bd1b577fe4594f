"""A cell that sets up logging, or reads what was logged, has the result of plain Python or names the line."""

import logging

import pytest

from tests.notebook.parallel.comparing import open_notebook

SET_UP = """
import io, logging
logger = logging.getLogger("of_cell")
logger.setLevel(logging.INFO)
logger.handlers, logger.propagate = [], False
def work(item):
    logger.info("%s", item)
    return slow(item)
"""
ADD_HANDLER = "stream = io.StringIO()\nhandler = logging.StreamHandler(stream)\nlogger.addHandler(handler)\n"
WORK = "done = [work(i) for i in range(3)]\n"


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as opened:
        yield opened
    logging.getLogger("of_cell").handlers.clear()
    logging.getLogger("of_cell").setLevel(logging.NOTSET)


def messages_of(notebook, cell, magic="%%mpreg_workflow --assign"):
    seen = notebook.run(f"{magic}\n{cell}")
    assert seen.error is None
    return seen.printed + seen.said


@pytest.mark.parametrize("line", ["logger.setLevel(logging.ERROR)\n", "logger.addHandler(logging.NullHandler())\n"])
def test_a_setting_of_logging_does_not_overtake_a_step(notebook, line):
    notebook.begin(SET_UP + ADD_HANDLER)

    assert "logging" not in messages_of(notebook, line + WORK)
    assert "line 3 changes a setting" in messages_of(notebook, WORK + line)


@pytest.mark.parametrize("ending", ["", "logger.removeHandler(handler)\n"])
@pytest.mark.parametrize(("earlier", "beginning"), [(ADD_HANDLER, ""), ("", ADD_HANDLER)])
def test_a_line_reads_what_the_lines_above_it_have_logged(notebook, earlier, beginning, ending):
    notebook.begin(SET_UP + earlier)

    messages_of(notebook, f"{beginning}{WORK}{ending}text = stream.getvalue()")

    assert notebook.shell.ev("text, handler.stream is stream, len(logger.handlers)") == ("0\n1\n2\n", True, not ending)


def test_a_cell_of_steps_only_names_its_copy_of_the_stream(notebook):
    notebook.begin(SET_UP + ADD_HANDLER)

    assert "uses 'stream'" in messages_of(notebook, f"{WORK}text = stream.getvalue()", "%%mpreg_workflow")


def test_a_loop_below_a_new_handler_logs_in_order(notebook):
    notebook.begin(SET_UP)

    seen = notebook.run(f"%%mpreg_workflow --assign\n{ADD_HANDLER}{WORK}")

    assert seen.here == 3
    assert notebook.shell.ev("stream.getvalue().split()") == [*"012"]


@pytest.mark.parametrize("is_kept", [False, True])
def test_a_handler_that_a_function_would_leave_on_its_node_is_added_in_the_notebook(notebook, is_kept):
    function = f"""
def prepare():
    handler = logging.StreamHandler()
    logging.getLogger("of_node").addHandler(handler)
    if not {is_kept}:
        logging.getLogger("of_node").removeHandler(handler)
"""
    notebook.begin(SET_UP + function)

    handlers = logging.getLogger("of_node").handlers

    messages_of(notebook, f"ready = prepare()\n{WORK}")

    try:
        assert len(handlers) == is_kept
    finally:
        handlers.clear()


@pytest.mark.parametrize("magic", ["%%mpreg_workflow --assign", "%%mpreg_parallel --always"])
@pytest.mark.parametrize(("mode", "encoding"), [("a", "utf-8"), ("w", "utf-8"), ("a", "utf-16")])
def test_a_log_file_has_all_lines_whatever_its_mode_and_encoding(notebook, tmp_path, magic, mode, encoding):
    path = tmp_path / "job.log"
    notebook.begin(f"{SET_UP}logger.addHandler(logging.FileHandler({str(path)!r}, {mode!r}, {encoding!r}))")

    said = messages_of(notebook, WORK, magic)
    notebook.run("logger.info('end')\nlogger.handlers.pop().close()")

    assert sorted(path.read_text(encoding).split()) == ["0", "1", "2", "end"]
    assert "job.log" not in said

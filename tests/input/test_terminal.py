"""Text on terminals and pipes of any encoding."""

import io
import json
import sys

from mpreg_lab import LocalCluster, Step, Workflow, terminal
from mpreg_lab.cli import main
from mpreg_lab.view.drawing.charts import FAULT_MARK
from mpreg_lab.view.formats.style import MARK, duration
from mpreg_lab.view.summaries.outlook import FRESHNESS_MARK
from tests.support.each import each

TEXT = "é 日本 \U0001f427 \x1b[2J \x9b \u202e \udce9"


def output(monkeypatch, encoding):
    """Replace standard output, and return a function that reads it."""
    stream = io.TextIOWrapper(io.BytesIO(), encoding, write_through=True)
    monkeypatch.setattr(sys, "stdout", stream)
    return lambda: stream.buffer.getvalue()


@each("encoding", ["ascii", "cp1252", "utf-8"])
def test_json_has_the_same_meaning_in_every_encoding_and_no_control_codes(monkeypatch, encoding):
    written = output(monkeypatch, encoding)

    terminal.write_json({TEXT: [TEXT]})

    assert json.loads(written()) == {TEXT: [TEXT]}
    assert written().decode().removesuffix("\n").isprintable()


def test_a_run_is_shown_on_an_ascii_terminal(monkeypatch, tmp_path):
    (tmp_path / "flow").write_text("a = echo('日')\n", encoding="utf-8")
    written = output(monkeypatch, "ascii")

    assert main(["run", str(tmp_path / "flow")]) == 0
    assert b"+  a" in written()
    assert b"\\u65e5" in written()


@each("encoding", ["ascii", "cp437", "cp932", "cp1252"])
def test_each_symbol_of_a_view_is_one_ascii_character_in_a_code_page(monkeypatch, encoding):
    output(monkeypatch, encoding)
    symbols = "".join([*MARK.values(), *FAULT_MARK.values(), *FRESHNESS_MARK.values(), "├─┤█", duration(5e-6)])

    shown = terminal.readable(symbols)

    assert (shown.isascii(), len(shown)) == (True, len(symbols)), shown


def test_a_view_keeps_the_text_of_users_if_the_code_page_has_it(monkeypatch):
    output(monkeypatch, "cp1252")

    assert terminal.readable("✓ 5 µg, 3 m², café… in 840 µs") == "+ 5 µg, 3 m², café… in 840 us"


def test_a_program_can_print_its_runs_in_a_code_page(monkeypatch):
    written = output(monkeypatch, "cp1252")
    with LocalCluster(1) as cluster:
        cluster.run(Workflow([Step("a", "echo", (1,))]))

        sys.stdout.write(str(cluster.runs))
    assert b"+ done" in written()


def test_a_message_shows_control_codes_and_what_the_encoding_lacks(monkeypatch):
    written = output(monkeypatch, "cp1252")

    terminal.say(TEXT)

    assert written().decode("cp1252") == "é \\u65e5\\u672c \\U0001f427 \\x1b[2J \\x9b \\u202e \\udce9\n"


def test_a_call_keeps_its_result_if_its_output_cannot_be_encoded(monkeypatch):
    written = output(monkeypatch, "ascii")
    with LocalCluster(1) as cluster:
        cluster.register(lambda: sys.stdout.write("é\udce9"), name="speak")

        assert cluster.call("speak") == 2
        assert cluster.submit("speak").result() == 2
    assert written() == b"\\xe9\\udce9" * 2


def test_a_stream_that_captures_the_output_can_still_be_read(monkeypatch):
    captured = io.TextIOWrapper(io.BytesIO("µs".encode()[1:]), encoding="utf-8", errors="replace")
    monkeypatch.setattr(sys, "stdout", captured)
    terminal.never_fail_to_encode()
    assert captured.read() == "\N{REPLACEMENT CHARACTER}s"

# ruff: noqa: T201 - what functions print is tested here
from __future__ import annotations

import contextlib
import io
import sys
import threading
from collections.abc import Iterator

from mpreg_lab.engine.output import LIMIT, Printed, capture, install, uninstall
from mpreg_lab.workflow.steps.output_codec import as_error


# Not a fixture, because pytest replaces the streams between the setup and the call of a test.
@contextlib.contextmanager
def streams() -> Iterator[tuple[io.StringIO, io.StringIO]]:
    """Replace sys.stdout and sys.stderr, and install the streams of the package in front of them."""
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        install("test")
        try:
            yield out, err
        finally:
            uninstall("test")


def test_what_a_step_prints_goes_to_the_step():
    with streams() as (out, err):
        with capture() as printed:
            print("hello")
            print("oh", file=sys.stderr)
            sys.stdout.writelines(["a", "b"])
        print("after")

    assert printed.take() == "hello\n" + as_error("oh\n") + "ab"
    assert (out.getvalue(), err.getvalue()) == ("after\n", "")


def test_steps_in_threads_do_not_mix():
    both = threading.Barrier(2, timeout=30)
    texts = {}

    def work(name: str) -> None:
        with capture() as printed:
            for _ in range(3):
                both.wait()
                print(name)
            texts[name] = printed.take()

    threads = [threading.Thread(target=work, args=(name,)) for name in "ab"]
    with streams():
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert texts == {"a": "a\n" * 3, "b": "b\n" * 3}


def test_take_returns_only_the_output_since_the_last_call():
    printed = Printed()
    printed.write("first")
    assert printed.take() == "first"
    assert printed.take() == ""
    printed.write("second")
    assert printed.take() == "second"


def test_the_first_characters_are_kept_and_the_rest_is_counted():
    printed = Printed()
    printed.write("x" * (LIMIT - 1))
    printed.write("yz")
    printed.write("w" * 999)

    assert printed.take() == "x" * (LIMIT - 1) + "y\n[... 1,000 more characters were printed]\n"


def test_a_line_that_is_rewritten_is_shown_as_a_terminal_shows_it():
    for written, shown in {
        "\r 0%|  |\r50%|# |\r100%|##|\n": "100%|##|\n",
        "loading\r 3%": " 3%ding",
        "\r 3%|  \r         \rready\n": "ready\n",
        "one\r\ntwo\r\n": "one\ntwo\n",
        "ab\b\bcd": "cd",
        "12345\r\x1b[Kab": "ab",
        # Two progress bars of tqdm, the inner one below the outer one.
        "\router 0/2\n\rinner 0/9\x1b[A\n\rinner 9/9\x1b[A\router 2/2\n\n": "outer 2/2\ninner 9/9\n",
    }.items():
        for size in (1, len(written)):
            printed = Printed()
            for start in range(0, len(written), size):
                printed.write(written[start : start + size])
            if size > 1 or "\x1b" not in written:  # Escape sequences are written as a whole.
                assert printed.take() == shown, repr(written)


def test_a_long_progress_keeps_its_last_state():
    printed = Printed()
    printed.write("begin\n")
    for percent in range(10_001):
        printed.write(f"\r{percent / 100:6.2f}%|{'#' * (percent // 200):50}|")
    printed.write("\nend")

    assert printed.take() == f"begin\n100.00%|{'#' * 50}|\nend"
    assert printed.take() == ""


def test_lines_that_are_rewritten_have_the_same_limit():
    printed = Printed()
    printed.write("x\r")
    for _ in range(LIMIT):
        printed.write("yz\n")

    text = printed.take()
    assert text.startswith("yz\nyz\n")
    assert text.endswith(" more characters were printed]\n")
    assert len(text) < LIMIT + 100


def test_the_installed_streams_have_the_attributes_of_the_original_ones():
    with streams() as (out, _):
        setattr(out, "extra", "of a kernel")  # noqa: B010 - a kernel's stream has attributes of its own

        assert sys.stdout.writable()
        assert not sys.stdout.isatty()
        assert sys.stdout.encoding == out.encoding
        assert getattr(sys.stdout, "extra", None) == "of a kernel"
        sys.stdout.flush()
        out.close()
        sys.stdout.flush()


def test_the_last_user_restores_the_streams():
    before = sys.stdout, sys.stderr
    install("one")
    install("two")
    install("two")
    uninstall("one")
    assert sys.stdout is not before[0]
    uninstall("two")

    assert (sys.stdout, sys.stderr) == before


def test_uninstall_does_not_remove_streams_that_were_installed_later():
    before = sys.stdout
    install("test")
    with contextlib.redirect_stdout(io.StringIO()) as theirs:
        uninstall("test")
        assert sys.stdout is theirs
    uninstall("test")

    assert sys.stdout is before


def test_a_process_without_streams_is_supported(monkeypatch):
    monkeypatch.setattr(sys, "stdout", None)
    monkeypatch.setattr(sys, "stderr", None)
    install("test")
    uninstall("test")

    assert sys.stdout is None

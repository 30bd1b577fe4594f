"""A function that changes the state of its process before its loop, or whose results belong to that process."""

import locale
import os
import time

import pytest

ZONES = """
import locale, time
def hour(stamp):
    return slow(0) + time.localtime(stamp).tm_hour
def use(zone):
    os.environ["TZ"] = zone
    time.tzset()
def hours_in(zone):
    use(zone)
    return [hour(3600 * n) for n in range(3)]
"""


@pytest.fixture
def own_zone():
    if not hasattr(time, "tzset"):
        pytest.skip("a process cannot change its time zone on Windows")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "UTC0")
        time.tzset()
        yield
    time.tzset()


def test_a_loop_has_the_time_zone_that_its_function_has_set(notebook, own_zone):
    seen = notebook.compare(ZONES, "found = hours_in('JST-9'), hours_in('EST5'), hours_in('UTC0')")

    assert notebook.shell.user_ns["found"] == ([9, 10, 11], [19, 20, 21], [0, 1, 2])
    assert seen.here == 0


def test_the_time_zone_of_a_step_does_not_stay_on_its_node(notebook, own_zone):
    notebook.begin(ZONES + "from mpreg_lab import parallel_map\nparallel_map(use, ['JST-9'] * 8)")

    notebook.run("%%mpreg_parallel --always\nfound = [hour(0) for _ in range(8)]")

    assert notebook.shell.user_ns["found"] == [0] * 8


@pytest.mark.skipif(os.name == "nt", reason="Windows has other names for locales")
def test_a_loop_has_the_locale_that_its_function_has_set(notebook):
    setup = """
        import locale
        def name(n):
            return slow(n), locale.setlocale(locale.LC_TIME)
        def names_in(wanted):
            locale.setlocale(locale.LC_TIME, wanted)
            return [name(n) for n in range(2)]
    """
    before = locale.setlocale(locale.LC_TIME)
    try:
        seen = notebook.compare(setup, "found = names_in('C.UTF-8'), names_in('C')")
    finally:
        locale.setlocale(locale.LC_TIME, before)

    assert (seen.error, seen.here) == (None, 0)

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


def test_the_time_zone_outdates_only_the_calls_that_may_use_it(notebook, own_zone):
    notebook.begin(ZONES + "from mpreg_lab import parallel_map\ndef token(_):\n  return os.urandom(8)")
    cell = "found = [parallel_map(each, [0], cache=True)[0] for each in (lambda n: time.localtime(n).tm_hour, token)]"
    results = []

    for zone in ("JST-9", "EST5"):
        assert notebook.run(f"use('{zone}')\n{cell}").error is None
        results.append(notebook.shell.user_ns["found"])

    assert results == [[9, results[0][1]], [19, results[0][1]]]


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


HANDLES = """
import collections, subprocess, sys, tempfile, weakref
from pathlib import Path
def folder(n):
    made = tempfile.TemporaryDirectory(dir=".")
    return {"folder": made, "path": made.name, "n": slow(n)}
class Scratch:
    def __init__(self, n):
        self.path = os.path.abspath(f"scratch {slow(n)}")
        Path(self.path).touch()
class Deleted(Scratch):
    def __del__(self):
        os.remove(self.path)
def unseen_folder(n):
    made = getattr(tempfile, "Temporary" + "Directory")(dir=".")
    return {"folder": made, "path": made.name, "n": slow(n)}
def finalized(n):
    made = Scratch(n)
    weakref.finalize(made, os.remove, made.path)
    return {"made": made, "path": made.path}
def deleted(n, kinds=(Deleted,)):
    made = kinds[0](n)
    return {"made": made, "path": made.path}
def used_up(n):
    with tempfile.TemporaryDirectory() as name:
        return {"path": os.path.dirname(name), "n": slow(n)}
def after_command(n):
    subprocess.run([sys.executable, "-S", "-c", ""])
    return unseen_folder(n)
def all_of(make):
    return [make(n) for n in range(3)]
def folders():
    return [folder(n) for n in range(3)]
def start(n):
    process = subprocess.Popen([sys.executable, "-S", "-c", f"open('started', 'a').write('{n}')"])
    return process
def processes():
    found = {}
    for n in range(3):
        found[n] = start(n)
    return found
def newest_first():
    found = collections.deque()
    for n in range(3):
        process = start(n)
        found.appendleft(process)
    return found
def codes():
    return [slow(start(n).wait()) for n in range(1, 2)]
"""


@pytest.mark.filterwarnings("ignore:Implicitly cleaning up:ResourceWarning")
def test_what_a_function_returns_is_not_cleaned_up_on_a_node(notebook):
    for call, here in (
        ("folders()", 3),
        ("all_of(unseen_folder)", 3),
        ("all_of(finalized)", 3),
        ("all_of(deleted)", 3),
        ("[finalized(n) for n in range(3)]", 3),
        ("all_of(used_up)", 0),
    ):
        notebook.begin(HANDLES)

        seen = notebook.run(f"%%mpreg_parallel --always\n_made = {call}")

        exist = [(notebook.folder / each["path"]).exists() for each in notebook.shell.user_ns["_made"]]
        notebook.run("del _made; import gc; gc.collect()")
        assert (exist, seen.here, "may differ" in seen.said) == ([True] * 3, here, False), call


def test_a_finalizer_is_an_error_if_its_iteration_cannot_be_repeated(notebook):
    notebook.begin(HANDLES)

    seen = notebook.run("%%mpreg_parallel --always\nall_of(after_command);")

    assert (type(seen.error).__name__, "TemporaryDirectory" in str(seen.error)) == ("RunError", True)


def test_a_function_returns_its_processes_and_starts_each_once(notebook):
    notebook.begin(HANDLES)

    kept = notebook.run("%%mpreg_parallel --always\n_found = processes()")
    ended = notebook.run("print([each.wait() for each in _found.values()])")
    awaited = notebook.run("%%mpreg_parallel --always\ncodes()")

    assert (kept.error, ended.printed, sorted(ended.files["started"].decode())) == (None, "[0, 0, 0]\n", [*"012"])
    assert (awaited.error, awaited.here) == (None, 0)


def test_appendleft_keeps_a_process_as_append_does(notebook):
    notebook.begin(HANDLES)

    kept = notebook.run("%%mpreg_parallel --always\n_found = newest_first()")
    ended = notebook.run("print([each.wait() for each in _found])")

    assert (kept.error, ended.printed, sorted(ended.files["started"].decode())) == (None, "[0, 0, 0]\n", [*"012"])


CACHED = """
import dataclasses, functools
class Account:
    pass
class Keyed:
    def __hash__(self):
        return 1
@dataclasses.dataclass(frozen=True)
class Frozen:
    name: str
@functools.{cache}
def account(name):
    return {made}
def opened():
    found = []
    for name in "abc":
        each = account(name)
        found.append((slow(1), {kept}))
    return [second for _, second in found]
"""


def test_a_function_returns_the_objects_that_later_calls_get_from_a_cache(notebook):
    for cache, made, kept, here in (
        ("cache", "{'balance': 0}", "each", 3),
        ("lru_cache(8)", "Account()", "each", 3),
        ("cache", "Keyed()", "each", 3),
        ("cache", "name, {'history': []}", "each[1]['history']", 3),
        ("cache", "np.zeros(2)", "each", 3),
        ("cache", "{'balance': 0}", "each['balance']", 0),
        ("cache", "name, 2", "each[1]", 0),
    ):
        cell = f"first = opened()[0]\neach = account('a')\nprint(first is {kept})"

        seen = notebook.compare(CACHED.format(cache=cache, made=made, kept=kept), cell)

        assert (seen.printed, seen.here) == ("True\n", here), (made, kept)


def test_a_function_may_return_copies_of_cached_objects_that_are_frozen(notebook):
    setup = CACHED.format(cache="cache", made="Frozen(name)", kept="each")

    seen = notebook.compare(setup, "print(opened())")

    assert (seen.error, seen.here) == (None, 0)


def test_a_function_uses_the_cached_objects_that_are_changed(notebook):
    for before, line in (
        ("account('b')['balance'] = 5", "pass"),
        ("chosen = account('b')\nchosen.update(balance=5)", "pass"),
        ("", "account(name)['balance'] += 1"),
    ):
        setup = CACHED.format(cache="cache", made="{'balance': 0}", kept="balance(name)")
        setup += f"def balance(name):\n  {line}\n  return account(name)['balance']\n{before}"

        assert notebook.compare(setup, "found = opened(), account('a')").error is None


PATCHED = """
import json
from unittest import mock
def text(x):
    return json.dumps(slow(x))
def texts():
    return [text(x) for x in range(3)]
"""


def test_a_loop_runs_in_order_for_as_long_as_a_patch_holds(notebook):
    for patch in ('patch("json.dumps", return_value="x")', 'patch.object(json, "dumps", mock.Mock(wraps=str))'):
        cell = f"with mock.{patch} as _dumps:\n  inside = texts()\nprint(_dumps.call_count)\nafter = texts()"

        seen = notebook.compare(PATCHED, cell)

        assert (seen.printed, seen.here) == ("3\n", 3), patch


def test_a_patch_is_noticed_under_another_name_and_in_a_dict(notebook):
    setup = PATCHED + "from unittest.mock import patch as replaced\nimport html.entities as entities"
    for patch in ('replaced("json.dumps", return_value="x")', "mock.patch.dict(entities.name2codepoint, amp=1)"):
        loop = "[(text(x), entities.name2codepoint['amp']) for x in range(3)]"
        cell = f"with {patch}:\n  inside = {loop}\nafter = {loop}"

        assert notebook.compare(setup, cell).here == 3, patch


def test_a_function_keeps_a_setting_that_it_has_made_with_a_call(notebook):
    setup = """
        import csv
        def week(month):
            return slow(month), month * next(csv.reader(['a;b'], 'semicolons'))
        def weeks(function):
            csv.register_dialect('semicolons', delimiter=';')
            found = [function(month) for month in range(1, 4)]
            csv.unregister_dialect('semicolons')
            return found
    """

    assert notebook.compare(setup, "found = weeks(week)").here == 3
    assert notebook.compare(setup, "found = weeks(slow)").here == 0

"""`%%mpreg_parallel` notices what no variable shows: caches, late imports, handled errors and effects of generators."""

import os
import sys

from mpreg_lab.errors import RunError
from mpreg_lab.parallel_loops.worker.handlers import MOST_EVENTS

DRAWS = "v = [slow(i) + draw() for i in range(4)]"
CACHES = (
    "@functools.cache\ndef made():\n  return {}",
    "@functools.lru_cache(2)\ndef parts():\n  return dict(a=[{}])\ndef made():\n  return parts()['a'][0]",
    "class Lab:\n  @functools.cached_property\n  def dice(self):\n    return {}\n"
    "def made(lab=Lab()):\n  return lab.dice",
)


def test_nodes_do_not_repeat_the_numbers_of_a_cached_generator(notebook):
    for cache in CACHES:
        for value, here in (("random.Random(1)", 4), ("np.random.default_rng(1)", 4), ("Fixed()", 0)):
            setup = "import functools\nclass Fixed:\n  def random(self):\n    return 1\n"
            setup += f"{cache.format(value)}\ndef draw():\n  return made().random()"

            seen = notebook.compare(setup, DRAWS)

            assert (seen.here, "generator" in seen.said) == (here, here > 0), setup


def test_a_module_that_only_the_work_imports_is_checked(notebook, tmp_path, monkeypatch):
    for name, line, value, expected, here in (
        ("late_whole", "import late_whole; take = late_whole.take", "left.pop()", [3, 2, 1, 0], 4),
        ("late_part", "from late_part import take", "left.pop()", [3, 2, 1, 0], 4),
        ("late_constant", "from late_constant import take", "left[-1]", [3] * 4, 0),
    ):
        (tmp_path / f"{name}.py").write_text(f"left = [0, 1, 2, 3]\ndef take():\n  return {value}")
        monkeypatch.syspath_prepend(tmp_path)
        notebook.begin(f"def f():\n  {line}\n  return slow(0) + take()")

        seen = notebook.run("%%mpreg_parallel --always\nv = [f() for i in range(4)]")

        sys.modules.pop(name, None)
        assert (notebook.shell.user_ns["v"], seen.here) == (expected, here), name


def guarded(test, handler="except Exception", steps=0):
    body = (
        f"slow(i)\n  for _ in range({steps}):\n    pass\n  try:\n    return i / ({test})\n  {handler}:\n    return -1"
    )
    return f"def f(i):\n  {body}"


def test_a_handler_in_a_function_does_not_hide_the_error_of_a_node(notebook):
    for handler in ("except", "except ArithmeticError"):
        seen = notebook.compare(guarded(f"os.getpid() == {os.getpid()}", handler), "v = [f(i) for i in range(4)]")

        assert "ZeroDivisionError" in seen.said


def test_a_handled_error_that_python_has_too_costs_at_most_one_iteration(notebook):
    for test, steps, here in (("0", 0, 1), ("1", 0, 0), ("0", MOST_EVENTS, 0)):
        seen = notebook.compare(guarded(test, steps=steps), "v = [f(i) for i in range(4)]")

        assert (seen.here, "in order" in seen.said) == (here, False), (test, steps)


STAGED = """
import functools
from pathlib import Path
discard = functools.partial(os.unlink)
class Stage:
    def leave(self, name):
        os.remove(name)
for n in range(4):
    Path(str(n)).write_text("old")
def staged():
    for name in "0123":
        {}
def look(name):
    return slow(1), os.getenv("STAGED"), os.path.exists(name) and Path(name).read_text()
"""
LOOKS = "v = [look(name) for name in staged()]"


def test_a_generator_does_not_take_away_what_an_iteration_needs(notebook, monkeypatch):
    monkeypatch.setenv("STAGED", "")
    for body in (
        "yield name; Stage().leave(name)",
        "yield name; os.system(f'echo newer > {name}')",
        "Path('current').write_text(name); yield 'current'",
        "os.environ['STAGED'] = name; yield name",
    ):
        seen = notebook.compare(STAGED.format(body), LOOKS)

        assert (seen.error, "may differ" in seen.said) == (None, False), body


def test_a_removal_that_no_name_in_a_generator_shows_is_an_error(notebook):
    notebook.begin(STAGED.format("yield name; discard(name)"))

    seen = notebook.run(f"%%mpreg_parallel --always\n{LOOKS}")

    assert (type(seen.error), "removes '0'" in str(seen.error), "v" in seen.variables) == (RunError, True, False)


def test_a_generator_may_make_new_files(notebook):
    body = "Path('t').touch(); discard('t'); Path(name * 2).write_text(name); yield name * 2"

    seen = notebook.compare(STAGED.format(body), LOOKS)

    assert (seen.here, seen.reasons) == (1, ())


def test_the_iterator_of_a_library_can_change_plain_data(notebook):
    setup = "import heapq\nheap = [1, 2, 3, 4, 5]\nsmallest = map(heapq.heappop, [heap] * 4)"

    seen = notebook.compare(setup, "v = [slow(i + len(heap)) for i in smallest]")

    assert "may differ" not in seen.said


def test_warnings_are_recorded_around_a_loop(notebook):
    setup = "import warnings\ndef f(i):\n  warnings.warn(str(i))\n  return slow(i)"
    cell = "with warnings.catch_warnings(record=True, action='always') as log:\n  v = [f(i) for i in range(3)]"

    notebook.compare(setup, f"{cell}\nlog = [str(each.message) for each in log if each.category is UserWarning]")

    assert notebook.shell.user_ns["log"] == ["0", "1", "2"]


def test_iterations_that_move_one_temporary_file_run_in_order(notebook):
    setup = "def f(i, name):\n  open(name, 'w').close()\n  os.replace(name, str(i))\n  return slow(i)"

    assert "'t'" in notebook.compare(setup, "v = [f(i, name) for i, name in enumerate('ttt')]").said


def test_iterations_that_replace_one_file_with_their_own_run_in_order(notebook):
    setup = "def f(i):\n  np.savetxt(str(i), [slow(i)])\n  os.replace(str(i), 'latest')"

    assert "may differ" not in notebook.compare(setup, "v = [f(i) for i in range(4)]").said


def test_a_failure_says_that_later_iterations_may_have_made_files(notebook):
    notebook.begin()

    seen = notebook.run("%%mpreg_parallel --always\nv = [slow(i) / i for i in range(4)]")

    assert "files" in " ".join(seen.error.__notes__)


def test_an_assignment_to_a_library_outdates_the_cache_on_threads(notebook, monkeypatch):
    monkeypatch.setattr("calendar.offset", 0, raising=False)
    notebook.begin("import calendar\ndef f(i):\n  return slow(0) + i + calendar.offset")
    for line, expected, calls in (("", [0, 1], 2), ("calendar.offset = 5", [5, 6], 2), ("", [5, 6], 0)):
        notebook.run(line)

        seen = notebook.run("%%mpreg_parallel --cache --threads\nv = [f(i) for i in range(2)]")

        assert (notebook.shell.user_ns["v"], seen.here) == (expected, calls)


def test_a_shared_file_ends_with_the_text_of_the_last_iteration(notebook):
    notebook.begin("""
        import time
        def f(i, name):
            while i == 0 and not os.path.isdir("done"):
                time.sleep(0.01)
            with open(name, "w") as file:
                file.write(str(i))
            open(name).close()
            os.makedirs("done", exist_ok=True)
    """)

    seen = notebook.run("%%mpreg_parallel --always\nv = [f(i, name) for i, name in enumerate('tt')]")

    assert (seen.files, seen.error) == ({"t": b"1"}, None)


def test_a_failure_says_that_a_generator_has_run_ahead(notebook):
    notebook.begin("def numbers():\n  yield from range(4)")

    for items, is_said in (("numbers()", True), ("range(4)", False)):
        seen = notebook.run(f"%%mpreg_parallel --always\nv = [slow(i) / i for i in {items}]")

        assert ("has run ahead" in " ".join(seen.error.__notes__)) is is_said

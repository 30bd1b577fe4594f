"""`break` and `continue` that are decided before the work."""

import pytest

from mpreg_lab.parallel_loops.runtime.running.parallel_run import ParallelRun

SETUP = """
out, done, n, items, rng = [], {2: 0}, 0, iter([1, 2, 3, 1, 4, 5, 6, 7]), np.random.default_rng(1)
def saved(x):
    open(f"{x}.txt", "x").close()
    return slow(x)
class Stopper:
    is_done = False
    def __call__(self, loss):
        self.is_done = loss > 1
stopper = Stopper()
"""
DECIDED = {
    "the item, first": "if x == 3: break\nout.append(saved(x))",
    "the item, last": "y = [saved(x)]\nif x == 3:\n  print(y)\n  break",
    "else": "if x < 3: out.append(saved(x))\nelse: break",
    "never": "if x > 9: break\nout.append(slow(x))",
    "a counter": "if x == 2: continue\nout.append(slow(x + rng.random()))\nn += 1\nif n == 3: break",
    "a counter that skips": "if n >= 2: continue\nout.append(saved(x))\nn += 1",
    "the keys": "if x in done: continue\ndone[x] = saved(x)",
    "a computed key": "key = x % 4\nif key not in done.keys():\n  done[key] = saved(x)",
    "a repeated key": "if x in out: break\nout.append(x)\nprint(saved(x))",
    "the length of a list": "out.append(saved(x))\nif len(out) == 3: break",
    "the length of a dict": "done[x] = slow(x)\nif len(done) == 4: break",
}
UNDECIDED = {
    "a result": "y = saved(x)\nif y > 1: break",
    "a counter of results": "if saved(x) > 1: n += 1\nif n: break",
    "an object that sees the results": "y = saved(x)\nstopper(y)\nif stopper.is_done: break",
    "a file": "saved(x)\nif os.path.exists('2.txt'): break",
    "a length that depends on results": "if saved(x) < 1: continue\nout.append(x)\nif len(out) == 1: break",
}


def cell_with(body):
    return "for x in items:\n  " + body.replace("\n", "\n  ") + "\nelse:\n  print('all')\nrest = list(items)"


@pytest.mark.parametrize("name", DECIDED)
def test_a_jump_that_needs_no_result_is_parallel_and_no_further_item_is_touched(notebook, name):
    seen = notebook.compare(SETUP, cell_with(DECIDED[name]))

    assert (seen.error, seen.here, seen.said) == (None, 0, ""), seen.reasons


@pytest.mark.parametrize("name", UNDECIDED)
def test_a_break_that_needs_a_result_stays_in_order(notebook, name):
    seen = notebook.compare(SETUP, cell_with(UNDECIDED[name]))

    assert (seen.error, seen.here) == (None, 2)
    assert "can end the loop" in seen.reasons[0]


def test_a_jump_holds_in_iterations_that_were_read_ahead_but_run_in_the_notebook(notebook, monkeypatch):
    monkeypatch.setattr(ParallelRun, "_is_time_to_send", lambda self: False)

    for body in DECIDED.values():
        assert notebook.compare(SETUP, cell_with(body)).here > 0


def test_a_key_that_was_not_stored_is_tried_again(notebook):
    body = "if x in done: continue\ny = slow(x)\nprint(y)\nif y > 1: done[x] = y"

    assert notebook.compare(SETUP, cell_with(body)).error is None

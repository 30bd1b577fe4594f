"""Errors that occur while items are read ahead."""

import itertools

import pytest

from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.runtime.reading import prefetch
from mpreg_lab.parallel_loops.runtime.running import dispatch


@pytest.mark.parametrize("items", ["map(make, range(40))", "list(map(make, range(40)))"])
@pytest.mark.parametrize("position", [0, 2, 30])
@pytest.mark.parametrize("flags", ["", "--always"])
@pytest.mark.parametrize("member", ["@property\n  def __class__(self)", "def __getattribute__(self, name)"])
def test_an_item_that_cannot_be_examined_runs_in_the_notebook(notebook, clock, member, flags, position, items):
    clock.step_s = 0.05
    setup = f"class Unbound:\n  {member}:\n    raise LookupError('no context')\n"
    setup += f"def make(i):\n  return Unbound() if i == {position} else []\n"
    notebook.begin(setup + "def f(i, item):\n  slow(i)\n  return i")

    seen = notebook.run(f"%%mpreg_parallel {flags}\nfound = [f(i, item) for i, item in enumerate({items})]")

    assert seen.error is None
    assert notebook.shell.user_ns["found"] == list(range(40))


@pytest.mark.parametrize(("module", "name"), [(prefetch, "estimated_bytes"), (dispatch, "Batch")])
@pytest.mark.parametrize("failing_call", [0, 2, 6])
def test_no_item_is_lost_if_memory_runs_out_while_a_batch_is_formed(notebook, monkeypatch, module, name, failing_call):
    monkeypatch.setattr(policy, "BATCH_BYTES", 1)
    original, calls = getattr(module, name), itertools.count()

    def fail_once(*args):
        if next(calls) == failing_call:
            raise MemoryError
        return original(*args)

    monkeypatch.setattr(module, name, fail_once)
    notebook.begin("def f(i):\n  slow(i)\n  return i")

    seen = notebook.run("%%mpreg_parallel --always\nfound = [f(i) for i in range(20)]")

    assert (seen.error, notebook.shell.user_ns.get("found")) == (None, list(range(20)))
    assert seen.here > 0


def test_a_generator_can_raise_an_exception_whose_attributes_are_frozen(notebook):
    setup = "import dataclasses\n@dataclasses.dataclass(frozen=True)\nclass Empty(Exception):\n  page: int\n"
    setup += "def pages():\n  yield from range(3)\n  raise Empty(3)\nout = []"

    notebook.compare(setup, "try:\n  for i in pages():\n    out.append(slow(i))\nexcept Empty:\n  out.append(None)")


@pytest.mark.parametrize("end", ["return", "raise KeyError"])
def test_what_a_generator_changes_before_its_end_is_noticed(notebook, end):
    notebook.begin(f"state = ['open']\nout = []\ndef pages():\n  yield from range(4)\n  close(state)\n  {end}")
    notebook.run("def close(of):\n  getattr(of, 'ins' + 'ert')(0, 'closed')")

    seen = notebook.run("%%mpreg_parallel --always\nfor i in pages():\n  y = slow(i)\n  out.append(state[0])")

    assert notebook.shell.user_ns["out"] == ["open"] * 4 or "'state'" in seen.said

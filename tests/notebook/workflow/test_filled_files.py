"""Files that a cell fills by appending have the rows of plain Python, with hits where the file is complete."""

import os
import time
from pathlib import Path

import pytest

from tests.notebook.magics.test_magics import run
from tests.notebook.output.test_cell_findings import said
from tests.notebook.workflow import test_cached_appends
from tests.notebook.workflow.earlier_results import caching_as
from tests.notebook.workflow.test_cached_removals import UNLINK, statuses

shell = test_cached_appends.shell
notebook = test_cached_appends.notebook

LOOP = "for k in range(2):\n    rows.to_csv('out.csv', mode='a', header=False)\n"


def row_count(path="out.csv"):
    return len(Path(path).read_text().splitlines())


@pytest.mark.parametrize(
    ("text", "path", "count"),
    [
        (UNLINK + LOOP, "out.csv", 2),
        (UNLINK + "note('out.csv')", "out.csv", 1),
        ("shutil.rmtree('d', ignore_errors=True)\nPath('d').mkdir()\n" + LOOP.replace("out", "d/out"), "d/out.csv", 2),
    ],
)
def test_a_line_that_appends_below_a_removal_leaves_only_its_rows(notebook, text, path, count):
    statuses(notebook, text)

    assert "nothing was appended" not in " ".join(said(notebook, text, "--cache"))
    assert row_count(path) == count
    Path(path).write_text("x\n" * 9)
    statuses(notebook, text)
    assert row_count(path) == count


def test_an_edited_cell_leaves_the_rows_of_plain_python(notebook):
    for text, count in {
        LOOP: 4,
        UNLINK + LOOP + LOOP: 4,
        UNLINK + LOOP + "done = note('out.csv') | cache(False)": 3,
        UNLINK + "note('out.csv')\n" + LOOP: 3,
        UNLINK + LOOP.replace("2", "3"): 3,
        UNLINK.replace("out", "about") + LOOP: 4,
    }.items():
        # The second time, the cache has results for the other lines too.
        for _ in range(2):
            statuses(notebook, UNLINK + LOOP)
            assert row_count() == 2, text

            statuses(notebook, text)
            assert row_count() == count, text


def test_the_rows_of_another_item_do_not_stay(notebook):
    run(notebook, "def add(k): note('out.csv')")
    for count in (2, 1):
        statuses(notebook, f"{UNLINK}done = [add(k) for k in range({count})]")

    assert row_count() == 1


def cache_as_released(notebook, text):
    with caching_as("1.2.0", noted=()):
        statuses(notebook, text)


def test_a_removal_that_a_release_has_cached_without_its_path_runs_again(notebook):
    run(notebook, f"import contextlib, os\nOUT = Path('out.csv')\ndef clean(): {UNLINK}")
    for removal in (
        UNLINK,
        "OUT.unlink(missing_ok=True)\n",
        "done = clean()\n",
        "try:\n    os.remove('out.csv')\nexcept:\n    pass\n",
        "with contextlib.suppress(OSError):\n    os.remove('out.csv')\n",
    ):
        Path("out.csv").unlink(missing_ok=True)
        cache_as_released(notebook, removal + LOOP)

        statuses(notebook, removal + LOOP)

        assert row_count() == 2, removal


def test_a_release_keeps_the_hits_of_code_that_only_resembles_a_removal_or_a_writer(notebook):
    run(notebook, "import tempfile\ndef scratch(): shutil.rmtree(tempfile.mkdtemp(), ignore_errors=True)")
    run(notebook, "def own(): Path('t').touch(); Path('t').unlink()")
    text = "scratch()\nown()\ntry:\n    [rows.to_html(index=False)].remove(1)\nexcept ValueError:\n    pass"
    cache_as_released(notebook, text)

    assert statuses(notebook, text) == {"cached"}


def test_a_writing_method_that_a_release_has_missed_runs_again(notebook):
    run(notebook, "import polars as pl")
    for method in ("pl.DataFrame([1]).write_csv", "rows.to_json", "rows.to_html"):
        text = f"for k in range(1):\n    {method}(f'{{k}}.out')"
        cache_as_released(notebook, text)
        Path("0.out").unlink()

        statuses(notebook, text)

        assert Path("0.out").exists(), method


def test_items_that_append_rows_to_a_log_keep_their_order(notebook):
    append = "pd.DataFrame({'k': [k]}).to_csv('runs.csv', mode='a', index=False, header=not Path('runs.csv').exists())"
    run(
        notebook,
        f"import time, pandas as pd\ndef trial(k):\n    time.sleep(0.2 * (k == 1))\n    {append}\n    return k",
    )
    for text in "done = []\nfor k in (1, 2):\n    done.append(trial(k))", "done = [trial(k) for k in (1, 2)]":
        Path("runs.csv").write_text("k\n")

        said(notebook, text)

        assert Path("runs.csv").read_text().split() == ["k", "1", "2"], text


@pytest.mark.parametrize(
    ("text", "count"),
    [
        (UNLINK + LOOP + "note('out.csv')", 3),
        (f"gone = {UNLINK}first = add(0)\nsecond = add(first)", 2),
        (UNLINK + "first = add(0)\nrest = [add(k + first) for k in range(3)]", 4),
        ("shutil.rmtree('d', ignore_errors=True)\nPath('d').mkdir()\na = add(0, 'd')\nb = add(a, 'd')", 2),
    ],
)
def test_each_step_that_appends_to_a_removed_file_adds_its_rows_again(notebook, text, count):
    run(notebook, "def add(k, folder='.'): note(f'{folder}/out.csv'); return k + 1")

    for _ in range(3):
        statuses(notebook, text)

        assert row_count(*Path().rglob("out.csv")) == count


def test_rows_return_to_a_folder_that_one_call_removes_and_creates(notebook):
    run(notebook, "def reset(version): shutil.rmtree('d', ignore_errors=True); Path('d').mkdir()")
    run(notebook, "def add(k): note('d/out.csv'); return k + 1")

    for version in (1, 2):
        statuses(notebook, f"reset({version})\nfirst = add(0)\nsecond = add(first)")

    assert row_count("d/out.csv") == 2


@pytest.mark.parametrize(("removed", "path", "status"), [("out", "out.txt", "cached"), ("fit.log", "fit.log", "done")])
def test_a_step_that_appends_stays_a_hit_unless_its_file_is_removed(notebook, removed, path, status):
    run(notebook, f"def add(k): note({path!r}); return k + 1")

    for _ in range(2):
        statuses(notebook, f"Path({removed!r}).unlink(missing_ok=True)\nfirst = add(0)\nsecond = add(first)")

    assert notebook.user_ns["run"].record.steps["second"].status == status
    assert row_count(path) == 2


HEADER = "Path('out.txt').write_text({!r})\n"
APPENDS = "first = add(0)\nsecond = add(first)"


@pytest.mark.parametrize("header", ["", "k\n", "title\nk\n"])
@pytest.mark.parametrize("release", ["1.2.0", "1.3.0"])
def test_appends_that_a_release_has_cached_run_again_below_a_header(notebook, release, header):
    run(notebook, "def add(k): note('out.txt'); return k + 1")
    with caching_as(release):
        statuses(notebook, HEADER.format(header) + APPENDS)

    statuses(notebook, HEADER.format(header) + APPENDS)

    assert Path("out.txt").read_text() == header + "1\n1\n"


@pytest.mark.parametrize(("left", "status"), [(None, "cached"), ("", "done"), ("k\n", "done")])
def test_appends_that_a_release_has_cached_stay_hits_unless_the_file_was_begun_anew(notebook, left, status):
    run(notebook, "def add(k): note('out.txt'); return k + 1")
    with caching_as("1.3.0"):
        statuses(notebook, APPENDS)
    if left is not None:
        Path("out.txt").write_text(left)
        os.utime("out.txt", (time.time() + 1,) * 2)  # The clock of the file system is coarse.

    assert statuses(notebook, APPENDS) == {status}
    assert Path("out.txt").read_text() == (left or "") + "1\n1\n"


def test_a_function_that_a_release_has_cached_empties_its_folder_again(notebook):
    run(notebook, "def fresh(): shutil.rmtree('d', ignore_errors=True); Path('d').mkdir()")
    with caching_as("1.3.0"):
        statuses(notebook, "done = fresh()")
    Path("d/old").touch()

    statuses(notebook, "done = fresh()")

    assert not Path("d/old").exists()


def test_an_equal_row_of_another_call_is_not_taken_for_that_of_a_cached_one(notebook):
    run(notebook, "def add(k): note('out.txt'); return 0")
    statuses(notebook, "last = add(0)")
    Path("out.txt").write_text("")

    statuses(notebook, "zero = add(5)\nlast = add(zero)")

    assert row_count("out.txt") == 2


def test_two_equal_lines_both_append(notebook):
    statuses(notebook, "note('out.txt')\nnote('out.txt')")

    assert row_count("out.txt") == 2


@pytest.mark.parametrize(
    "body",
    [
        "with tempfile.NamedTemporaryFile(delete=False) as file: pass\n    Path(file.name).unlink(missing_ok=True)",
        "Path('t').touch()\n    try: int('x')\n    except ValueError: pass\n    Path('t').unlink()",
        "return rows.to_string(float_format='%.2f')",
    ],
)
def test_a_release_keeps_the_hits_of_scratch_files_and_of_texts_with_options(notebook, body):
    run(notebook, f"import tempfile\ndef fit():\n    {body}")
    text = "if len(rows):\n    fit()"
    cache_as_released(notebook, text)

    assert statuses(notebook, text) == {"cached"}


SAVE = """
import operator, os, select
reading, writing = os.pipe()
def save(name, text):
    if text == "draft":
        select.select([reading], [], [], 60)
    operator.methodcaller("write_" + "text", text)(Path(name))  # A line that visibly overwrites would wait.
    return text
def release(_):
    return os.write(writing, b"1")
"""


@pytest.mark.parametrize(("name", "is_repeated"), [("report", True), ("other", False)])
def test_a_hit_whose_file_an_earlier_line_replaces_later_runs_again(notebook, name, is_repeated):
    run(notebook, SAVE)
    final = "finals = [save(f'report{k}.txt', 'final') for k in range(1)]"
    statuses(notebook, final)
    drafts = f"drafts = [save(f'{name}{{k}}.txt', 'draft') for k in range(1)]"

    warnings = " ".join(said(notebook, f"{drafts}\n{final}\nreleased = release(finals)", "--cache"))
    run(notebook, "os.close(reading)\nos.close(writing)")

    assert Path("report0.txt").read_text() == "final"
    assert ("line 3 must run once more" in warnings) == is_repeated

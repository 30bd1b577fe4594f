"""Which loops and comprehensions of a workflow cell get stages, and that all of them do what plain Python does."""

import pytest

from mpreg_lab.view.drawing.graph import page_scene, svg
from tests.notebook.stages.cells import SETUP, compare, fan_outs, last_steps, notebook, reasons, run_cell  # noqa: F401

LOOP = "out = []\nfor n in months:\n"
DIVIDED = {
    "three stages": (
        LOOP + " raw = load(n)\n tidy = clean(raw)\n out.append(total(tidy))",
        {"each raw": 3, "each tidy": 3, "total(tidy)": 3},
    ),
    "two inputs": (
        LOOP + " a = score(n)\n b = slow(n)\n c = score(a, b)\n out.append(c)",
        {"each a": 3, "each b": 3, "each c": 3},
    ),
    "dict": ("out = {}\nfor n in months:\n out[n] = total(load(n))", {"load(n)": 3, "total(load(n))": 3}),
    "array": ("out = np.zeros(3)\nfor i, n in enumerate(months):\n out[i] = score(n)", {"score(n)": 3}),
    "sum": ("out = 0\nfor n in months:\n out += 2 * score(n)", {"score(n)": 3}),
    "best": ("top = 0\nfor n in months:\n s = score(n)\n if s > top:\n  top, out = s, n", {"each s": 3}),
    "two lists": ("other = []\n" + LOOP + " a, b = pair(n)\n out.append(a)\n other.append(b)", {"each a, b": 3}),
    "prints": (
        LOOP + " print('month', n)\n a = loud(n)\n print(a, end=' ')\n b = loud(a)\n out.append(b)\nprint('end')",
        {"each a": 3, "each b": 3},
    ),
    "nested": (
        LOOP + " row = []\n half = n / 2\n for b in range(n):\n  row.append(score(half, b))\n out.append(row)",
        {"score(half, b)": 6},
    ),
    "guard": (LOOP + " if n == 2:\n  continue\n s = score(1 / (n - 2))\n out.append(s)", {"each s": 2}),
    "condition": (LOOP + " if n < 3:\n  t = load(n)\n  out.append(total(t))", {"each t": 2, "total(t)": 2}),
    "late guard": (LOOP + " s = score(n)\n if s > 2:\n  continue\n out.append(loud(s))", {"each s": 3}),
    "branches": (LOOP + " if n > 1:\n  s = score(n)\n else:\n  s = loud(n)\n out.append(s)", {"each s": 3}),
    "new column": (LOOP + " t = load(n)\n t['n'] = n\n t = t.dropna()\n out.append(t)", {"each t": 3}),
    "in place": (LOOP + " t = load(n)\n out.append(fill(t))", {"each t": 3, "fill(t)": 3}),
    "changed later": (LOOP + " t = load(n)\n out.append(t)\n t['n'] = len(out)", {"each t": 3}),
    "previous": (LOOP + " if n > 1:\n  out.append(len(t))\n t = load(n)\n s = total(t)", {"each t": 3, "each s": 3}),
    "deleted": (LOOP + " t = load(n)\n out.append(total(t))\n del t", {"each t": 3, "total(t)": 3}),
    "row": (LOOP + " row = {'n': n}\n row['s'] = score(n)\n out.append(row)", {"score(n)": 3}),
    "new item": (LOOP + " n = n + 1\n s = score(n)\n out.append((n, s))", {"each s": 3}),
    "by key": ("out = collections.defaultdict(list)\nfor n in months:\n out[n % 2].append(slow(n))", {"slow(n)": 3}),
    "groups": (
        "t = load(1)\nout = {}\nfor shop, part in t.groupby('shop'):\n tidy = clean(part)\n out[shop] = total(tidy)",
        {"each tidy": 2, "total(tidy)": 2},
    ),
    "rows": (
        "t = load(1).dropna()\nout = 0\nfor _, row in t.iterrows():\n out += score(row.sold)",
        {"score(row.sold)": 2},
    ),
    "no items": ("k = loud(-1)\nout = 0\nfor n in range(k):\n t = load(n)\n out += total(t)", {}),
    "of a fan-out": (
        "ts = [load(n) for n in months]\nout = {}\nfor n, t in zip(months, ts):\n out[n] = total(t)",
        {"ts": 3, "total(t)": 3},
    ),
    "own function": (
        "k = score(1)\ndef scaled(n):\n return k * n\nout = 0\nfor n in months:\n out += scaled(n)",
        {"scaled(n)": 3},
    ),
    "changed number": ("def half(n):\n n //= 2\n return n\nout = 0\nfor n in months:\n out += half(n)", {"half(n)": 3}),
    "concat": ("out = len(pd.concat([load(n) for n in months]))", {"load(n)": 3}),
    "series": ("out = pd.Series({n: score(n) for n in months if n > 1})", {"score(n)": 2}),
    "generator": ("out = sum(total(load(n)) for n in months)", {"load(n)": 3, "total(load(n))": 3}),
    "map": ("out = list(map(score, months, months))", {"score(item_1, item_2)": 3}),
    "inner call": ("out = [total(load(n)) for n in months]", {"load(n)": 3, "out": 3}),
    "two of them": ("out = np.add([loud(n) for n in months], [slow(n) for n in months])", {"loud(n)": 3, "slow(n)": 3}),
    "unpacked": ("out, other = zip(*[pair(n) for n in months])", {"pair(n)": 3}),
    "column": ("out = load(1)\nout['s'] = [slow(n) for n in months]", {"slow(n)": 3}),
}

OTHERS = """
seen, count = [], 0
rows = [{"n": n} for n in months]
rng = np.random.default_rng(0)
def noted(n):
    seen.append(n)
    return len(seen)
def counted(n):
    global count
    count += n
    return count
def of_global():
    return 2 * n
def saved(n):
    return Path("last.txt").write_text(str(n))
def queried(n):
    with contextlib.closing(sqlite3.connect("shop.db")) as db:
        return db.execute("select ?", [n]).fetchall()
def of_system(n):
    import platform
    return platform.system() * n
def wrapped(row):
    return [row]
def first(items):
    return next(iter(items))
def stamp(n):
    return min(n, time.time())
def remembered(n, known=[]):
    known.append(n)
    return len(known)
def row_at(n):
    return rows[n]
def numbers():
    return [loud(0), 5]
"""
SUM = "out = 0\nfor n in months:\n"
WHOLE = {
    "carried": (SUM + " out = score(n, out)", "'out' depends on earlier"),
    "list": (SUM + " out += noted(n)", "change 'seen'"),
    "global": (SUM + " out += counted(n)", "assigns 'count'"),
    "loop variable": (SUM + " out += of_global()", "reads 'n'"),
    "generator": (SUM + " out += score(rng.random())", "change 'rng'"),
    "seed": ("random.seed(1)\n" + SUM + " out += score(random.random())", "seed"),
    "file": (SUM + " out += saved(n)", "writes files"),
    "file of the rest": (SUM + " s = score(n)\n saved(s)", "writes files"),
    "database": (SUM + " out += len(queried(n))", "database"),
    "unknown library": (SUM + " out += len(of_system(n))", "platform"),
    "break": (SUM + " out += loud(n)\n if out:\n  break", "`break`"),
    "try": (SUM + " try:\n  out += score(n)\n finally:\n  pass", "`try`"),
    "guard": (SUM + " if out:\n  continue\n out += loud(n)", "condition"),
    "clock": (SUM + " out += time.time() > 0\n out += score(n)", "clock"),
    "made items": ("out = 0\nfor n in numbers():\n out += score(n)", "a call makes its items"),
    "set": ("out = 0\nfor n in set(months):\n out += loud(n)", "order of a set"),
    "shared": ("out = []\nfor row in rows:\n w = wrapped(row)\n out.append(w)\nrows[0]['n'] = 9", "line 6 may change"),
    "lazy items": (
        "out = 0\nfor n, same in itertools.groupby(months):\n out += loud(len([*same]))\n del same",
        "cannot be sent",
    ),
    "time in a row": (SUM + " out += min(n, time.time()) + score(n) + stamp(n)", "clock"),
    "time of pandas": (SUM + " year = pd.Timestamp.now().year\n out += score(n)", "clock"),
    "default": (SUM + " out += remembered(n)", "share"),
    "underscore": ("out = 0\nfor _ in months:\n q = _ + 1\n for _ in range(2):\n  out += score(q)", "twice"),
    "parts": ("out = tuple([row_at(n) for n in range(2)])", "parts of a variable"),
    "only libraries": (SUM + " out += float(np.linalg.det(np.eye(n)))", "known to be slow"),
    "while": ("out = 0\nwhile out < 3:\n out += loud(out)", "`while`"),
    "inside": ("out = 0\nif months:\n for n in months:\n  out += loud(n)", "inside `if`"),
    "any": ("out = any(loud(n) for n in months)", ""),
    "own consumer": ("out = first(loud(n) for n in months)", ""),
    "branch": ("out = [loud(n) for n in months] if len(months) > 5 else 0", ""),
    "comprehension": ("out = sum([saved(n) for n in months])", "writes files"),
}


@pytest.mark.parametrize("name", DIVIDED)
def test_independent_calls_get_a_step_for_each_item(notebook, name):  # noqa: F811
    cell, expected = DIVIDED[name]

    run = compare(notebook, cell)
    out = notebook.shell.user_ns["out"]

    assert (fan_outs(run), reasons(run)) == (expected, "")

    notebook.begin(SETUP)
    unassigned = run_cell(notebook, cell)

    assert fan_outs(unassigned) == expected
    assert repr(unassigned["out"]) == repr(out)


@pytest.mark.parametrize("name", WHOLE)
def test_other_statements_stay_whole_and_have_a_reason(notebook, name):  # noqa: F811
    cell, reason = WHOLE[name]

    compare(notebook, cell, OTHERS)

    assert fan_outs(last_steps(notebook)) == {}
    assert reason in reasons(last_steps(notebook))


def test_the_box_of_a_whole_loop_has_its_reason(notebook):  # noqa: F811
    record = compare(notebook, WHOLE["break"][0])._drawn

    assert ">one step: it has `break`<" in svg(page_scene(record), record)


def test_a_loop_without_known_work_has_its_reason_only_in_the_tooltip(notebook):  # noqa: F811
    record = compare(notebook, WHOLE["only libraries"][0], OTHERS)._drawn

    picture = svg(page_scene(record), record)

    assert "one step:" not in picture
    assert "One step, because none of its calls is known to be slow" in picture


def test_a_stage_has_its_code_as_written_and_a_brief_one_has_its_source(notebook):  # noqa: F811
    cell = 'out = []\nfor n in months:\n t = load(int("1") * n)\n t = clean(t)\n out.append(t["sold"].sum())'

    lines = compare(notebook, cell).record.cell.lines.values()

    assert [(line.below, line.owner) for line in lines if line.is_stage] == [
        ('load(int("1") * n)', ""),
        ("clean(t)", ""),
        ('t["sold"].sum()', "each t (2)"),
    ]


def test_a_model_is_made_and_fitted_in_one_stage(notebook):  # noqa: F811
    setup = "from sklearn.linear_model import Ridge\nX, y = np.arange(8.0).reshape(4, 2), np.arange(4.0)"
    cell = "out = {}\nfor alpha in months:\n model = Ridge(alpha)\n model.fit(X, y)\n out[alpha] = model.score(X, y)"

    run = compare(notebook, cell, setup)

    assert [group.name for group in run.record.groups] == ["each model", "model.score(X, y)"]


def test_results_share_objects_with_the_items(notebook):  # noqa: F811
    run = compare(notebook, "out = []\nfor row in rows:\n w = wrapped(row)\n out.append(w)", OTHERS)

    names = notebook.shell.user_ns
    assert fan_outs(run) == {"each w": 3}
    assert names["out"][1][0] is names["rows"][1]


def test_stages_wait_for_the_line_that_writes_their_files(notebook):  # noqa: F811
    setup = """
    def write():
        time.sleep(0.2)
        return sum(Path(f"{n}.txt").write_text(str(n)) for n in months)
    def read(path):
        return int(Path(path).read_text())
    """
    for items in ("['1.txt', '2.txt', '3.txt']", "sorted(os.listdir())"):
        run = compare(notebook, f"out = write()\nfor path in {items}:\n out += read(path)", setup)

        assert fan_outs(run) == {"read(path)": 3}


@pytest.mark.parametrize(("iterables", "expected"), [("months", [2]), ("months, months[::-1]", [4])])
def test_stop_iteration_in_a_function_ends_its_map(notebook, iterables, expected):  # noqa: F811
    setup = """
    def until_two(a, b=1):
        if a == 2:
            raise StopIteration
        slow(a)
        return a + b
    """
    run = compare(notebook, f"out = list(map(until_two, {iterables}))", setup)

    assert list(fan_outs(run).values()) == [3]
    assert notebook.shell.user_ns["out"] == expected

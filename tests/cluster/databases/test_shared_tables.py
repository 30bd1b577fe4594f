"""Parallel items that read and write one table get a warning on each entrance, and no advice to use more threads."""

import pytest

pytestmark = pytest.mark.slow

SETUP = """
os.environ["MPREG_PROGRESS"] = "on"  # Advice needs it.
def sql(statement):
    with sa.create_engine(URL, poolclass=sa.NullPool).begin() as connection:
        result = connection.execute(sa.text(statement))
        return result.scalar() if result.returns_rows else None
def reserve(order):
    left = sql("select n from stock")
    sql(f"update stock set n = {left - 1}")
    return left
def take(order):
    return sql("update stock set n = n - 1 returning n")
orders = pd.Series(range(4))
"""
LOOP = "out = []\nfor n in range(4):\n    out.append(WORK(n))"
PARALLEL = [
    "mpreg_lab.parallel_map(WORK, range(4));",
    "list(cluster.map(lambda n: WORK(n), range(4)));",
    "cluster.apply(orders, WORK);",
]
IN_ORDER = [
    f"%%mpreg_parallel --always\n{LOOP}",
    "%%mpreg_parallel --always\nout = list(orders.apply(WORK))",
    "%%mpreg_parallel --always\ndef four():\n    return [WORK(n) for n in range(4)]\nout = four()",
    f"%%mpreg_parallel --always --jobs 1\n{LOOP}",
    "%%mpreg_parallel --always\nout = []\nfor n in range(4):\n    time.sleep(0)\n    out.append(WORK(len(out)))",
    f"%%mpreg_workflow --plain\n{LOOP}",
    "%%mpreg_workflow --plain\nout = [WORK(n) for n in range(4)]",
    "%%mpreg_workflow --plain\nout = [WORK(n) | retries(1) for n in range(4)]",
    "%%mpreg_workflow --plain\nout = []\nfor n in range(4):\n    left = WORK(n) | retries(1)\n    out += [left]",
    "%%mpreg_workflow --plain --assign\nout = [WORK(n) | limit(1) for n in range(4)]",
    "out = mpreg_lab.parallel_map(WORK, range(4), n_jobs=1)",
]
WARNING = "read and write the table 'stock'"


@pytest.fixture(autouse=True)
def _stock(notebook, postgres):
    postgres.sql("drop table if exists stock; create table stock as select 9 as n")
    notebook.run(SETUP)


@pytest.mark.parametrize("cell", PARALLEL, ids=range(len(PARALLEL)))
def test_a_race_gets_one_warning_and_an_atomic_update_gets_none(notebook, cell):
    assert "'stock'" not in notebook.run(cell.replace("WORK", "take"))
    assert notebook.run(cell.replace("WORK", "reserve")).count(WARNING) == 1


@pytest.mark.parametrize("cell", IN_ORDER, ids=range(len(IN_ORDER)))
def test_items_in_their_order_get_the_results_of_python_and_no_warning(notebook, cell):
    assert WARNING not in notebook.run(cell.replace("WORK", "reserve"))
    assert notebook.run("print(out)") == "[9, 8, 7, 6]"


def test_the_work_may_not_read_what_a_line_in_the_notebook_writes(notebook):
    loop = "out = []\nfor n in range(4):\n    left = sql('select n from stock')\n"
    loop += "    out.append(sql(f'update stock set n = {left - len(out)}'))"

    notebook.run(f"%%mpreg_parallel --always\n{loop}")

    assert notebook.run("print(sql('select n from stock'))") == "3"


@pytest.mark.parametrize(
    "cell",
    [
        "%%mpreg_workflow --plain\nout = [WORK(n) | retries(1) for n in range(4)]",
        "mpreg_lab.parallel_map(WORK, range(4));",
    ],
    ids=["workflow", "map"],
)
def test_only_independent_items_are_advised_to_use_threads(notebook, cell):
    # Whether items have mostly waited depends on the load of the machine.
    notebook.run("""
        from mpreg_lab.client.calls import advice
        from mpreg_lab.view.summaries.slowness import Slowness
        advice.WORTH_ADVICE_S, advice.why_not_faster, advice.lost_time = 0, lambda *_: None, lambda *_: None
        advice.mostly_waited = lambda record: Slowness("waiting", str(time.time()), "")
        from mpreg_lab.client.loop import mapping
        mapping._BUSY_SHARE = 99
    """)

    assert "threads" not in notebook.run(cell.replace("WORK", "reserve"))
    assert "threads" in notebook.run(cell.replace("WORK", "take"))

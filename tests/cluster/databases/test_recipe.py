"""The recipe of a pipeline through PostgreSQL, and steps that need its engine."""

import pytest

from tests.docs.pages import ROOT, blocks

SETUP, PIPELINE = (
    block.text
    for block in blocks(ROOT / "docs/guide/recipes.md")
    if block.mark == ("run by", "tests/cluster/databases/test_recipe.py")
)
STATES = "print(*(f'{row.node == \"notebook\"}:{row.status}' for row in run.frame().itertuples()))"


@pytest.fixture(scope="module", autouse=True)
def sales(notebook, postgres):
    postgres.sql("create table sales (shop int, amount int); insert into sales values (1, 3), (2, 4), (1, 5)")
    notebook.run("os.environ['DATABASE_URL'] = f'postgresql+psycopg://shop@127.0.0.1:{PORT}/postgres'")
    notebook.run(SETUP)


def test_the_steps_between_the_queries_are_cached_until_the_rows_change(notebook, postgres):
    def execute():
        notebook.run(PIPELINE)
        return notebook.run(STATES).split(), postgres.sql("select * from report order by shop")

    computed = ["True:done", "False:done", "True:done"]

    assert execute() == (computed, ["1|8|4", "2|4|4"])
    postgres.sql("drop table report")
    assert execute() == (["True:done", "False:cached", "True:done"], ["1|8|4", "2|4|4"])
    postgres.sql("insert into sales values (2, 6)")
    assert execute() == (computed, ["1|8|4", "2|10|5"])


@pytest.mark.parametrize(("flags", "on_nodes"), [("", "[]"), ("--no-assign", "['total']")])
def test_a_connection_that_the_cell_opens_stays_in_the_notebook(notebook, postgres, flags, on_nodes):
    postgres.sql("drop table if exists sums")
    notebook.run("def total_of(sales):\n    return sales.amount.sum()")
    notebook.run(f"""
        %%mpreg_workflow -o run {flags}
        connection = engine.connect()
        sales = pd.read_sql("select amount from sales where shop = 1", connection)
        total = total_of(sales)
        connection.execute(sa.text(f"create table sums as select {{total}}"))
        connection.commit()
        connection.close()
    """)

    assert postgres.sql("select * from sums") == ["8"]
    assert notebook.run("print(run.frame().query('node != \"notebook\"').index.tolist())") == on_nodes


def test_a_row_of_an_orm_is_changed_in_the_notebook(notebook, postgres):
    postgres.sql("create table shops (id int primary key, size int); insert into shops values (1, 1), (2, 1)")
    notebook.run("""
        from sqlalchemy import orm
        class Base(orm.DeclarativeBase): ...
        class Shop(Base):
            __table__ = sa.Table("shops", Base.metadata, autoload_with=engine)
        session = orm.Session(engine)
        old = session.get(Shop, 2)
    """)

    notebook.run("%%mpreg_workflow\nshop = session.get(Shop, 1)\nshop.size += 6\nsession.commit()")
    notebook.run("%%mpreg_workflow --assign\nold.size = sum([4, 5])\nsession.commit()")
    notebook.run("session.close()")

    assert postgres.sql("select size from shops order by id") == ["7", "9"]


@pytest.mark.weekly
@pytest.mark.parametrize("line", ["pd.read_sql('select 1', engine) | retries(1)", "query() | retries(1)"])
def test_a_step_with_options_that_needs_the_engine_is_shown_a_remedy_that_works(notebook, line):
    notebook.run("def query():\n    return pd.read_sql('select 1', engine)")

    assert "@mpreg_lab.per_node" in notebook.run(f"%%mpreg_workflow\nrows = {line}", fails=True)

    notebook.run("""
        @mpreg_lab.per_node
        def connect():
            return sa.create_engine(URL)
        def query():
            return pd.read_sql('select 1', connect())
    """)
    notebook.run("%%mpreg_workflow -o run\nrows = query() | retries(1)")
    assert notebook.run("print(run['rows'].values)") == "[[1]]"

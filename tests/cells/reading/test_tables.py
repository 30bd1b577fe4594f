"""The reader finds a table that the items of a loop read and write, and no other."""

import ast
import functools
import linecache
import sys
import textwrap

import pytest

from mpreg_lab.cells.reading.tables import TableReader, table_of_calls
from mpreg_lab.cells.sql_writers import may_write_tables

SETUP = """
import duckdb, os, sqlite3, tempfile
import pandas as pd, sqlalchemy as sa
from mpreg_lab import per_node
URL, ARCHIVE = "postgresql://me@127.0.0.1/shop", "postgresql://me@127.0.0.1/archive"
TABLE, GET = "stock", "SELECT n FROM stock"
QUERIES = {"get": GET, "set": "update stock set n = 1", "log": "insert into log values (1)"}
stock = sa.table("stock", sa.column("n"))
frame, orders = pd.DataFrame(), range(9)
def sql(text, url=URL):
    with sa.create_engine(url).begin() as connection:
        return connection.execute(sa.text(text))
@per_node
def engine():
    return sa.create_engine(URL)
def get(table):
    return sql(f"select * from {table}")
def change(db):
    db.execute("select n from stock")
    db.execute("update stock set n = 1")
class Shop:
    SET = "update stock set n = 1"
    def reserve(self, order, table="none"):
        sql(GET), sql(self.SET)
    __call__ = reserve
shop = Shop()
def reserve(table, order):
    get(table), sql(f"delete from {table}")
"""
SHARED = """
sql("select n from stock"), sql("update stock set n = 1")
sql(GET), sql(f"UPDATE {TABLE} AS s SET n = {order}")
get("stock"), sql("delete from public.stock where n = " + str(order))
sql(QUERIES["get"]), sql(QUERIES["set"])
sql('select 1 from orders o, "stock" s'), sql("insert into stock(n) values (%d)" % order)
sql("-- next\\nwith a as (select * from b join stock using (n)) select 1; truncate stock")
sql("insert into stock select max(n) + 1 from stock")
pd.read_sql("stock", URL).to_sql("stock", URL, if_exists="replace")
pd.read_sql_table("stock", con=engine()), frame.to_sql(name=TABLE, con=engine())
pd.read_sql(GET, os.environ["DB"]), frame.to_sql("stock", URL)
change(engine().connect())
change(sqlite3.connect("shop.db"))
import psycopg; change(psycopg.connect("host=db dbname=shop"))
import psycopg2; sql(GET); psycopg2.connect(host="localhost", dbname="shop").cursor().execute(QUERIES["set"])
c = engine().connect(); c.execute(sa.select(stock.c.n)); c.execute(sa.update(stock).values(n=1))
shop.reserve(order)
reserve("stock", order)
"""
HARMLESS = """
sql(GET), sql("select n from stock for update")
sql("insert into stock values (1) on conflict (n) do update set n = 2")
sql("update stock set n = n - 1 where n > 0 returning n")
sql("delete from stock where n = 0")
sql(QUERIES["get"]), sql(QUERIES["log"])
sql("insert into log select * from stock")
sql("select 'update stock set' from stock"), print("update stock set n = 1")
sql("select * from old.stock"), sql("insert into new.stock values (1)")
sql(f"select * from stock_{order}"), sql(f"update stock_{order} set n = 1")
sql("create temp table t(n int); insert into t values (1)"), sql("select * from t")
pd.read_sql("stock", URL).to_sql("stock", ARCHIVE, if_exists="append")
sql(GET, URL), sql(QUERIES["set"], ARCHIVE)
pd.read_sql(GET, URL).to_sql("totals", URL)
c = engine().connect(); c.execute(sa.select(models.Stock.n)); c.execute(sa.insert(models.Log))
change(sqlite3.connect(":memory:"))
change(duckdb.connect()), duckdb.sql(GET), duckdb.sql(QUERIES["set"])
change(sqlite3.connect(f"shop{order}.db"))
change(sqlite3.connect(f"{tempfile.mkdtemp()}/shop.db"))
change(sa.create_engine(f"postgresql://db/shop_{order}").connect())
import psycopg; change(psycopg.connect(dbname=f"shop_{order}"))
"""


def defined(text, variables):
    name = f"<cell {hash(text)}>"
    linecache.cache[name] = len(text), None, text.splitlines(keepends=True), name
    exec(compile(text, name, "exec"), variables)
    return variables


@pytest.fixture
def variables():
    yield defined(SETUP, {"__name__": "__main__"})
    assert not {"psycopg", "psycopg2"} & sys.modules.keys()


def table_of(statement, variables):
    return TableReader(variables).shared_table(ast.parse(statement).body[0])


@pytest.mark.parametrize(("lines", "expected"), [(SHARED, "stock"), (HARMLESS, "")], ids=["shared", "harmless"])
def test_a_loop_and_a_mapped_function_have_the_same_table(variables, lines, expected):
    found = {}
    for line in lines.strip().splitlines():
        function = defined(f"def work(order):\n    {line}\n", variables)["work"]
        in_cell = table_of("[work(each) for each in orders]", variables)
        found[line] = in_cell, table_of_calls(function) if may_write_tables(function) else ""

    assert {line: tables for line, tables in found.items() if tables != (expected, expected)} == {}


def test_the_query_that_lists_the_items_is_no_part_of_them(variables):
    loop = "for row in sql(GET):\n" + textwrap.indent("sql(QUERIES['set'])", " ")

    assert table_of(loop, variables) == ""


def test_wrappers_methods_and_lambdas_are_followed(variables):
    text = "own = lambda n: change(sa.create_engine(f'mysql://db/{n}').connect())\nshared = lambda n: shop(n)\n"
    defined(text, variables)
    shop, reserve = variables["shop"], variables["reserve"]
    shared = [shop, shop.reserve, variables["shared"], functools.partial(reserve, "stock")]

    assert [may_write_tables(each) and table_of_calls(each) for each in shared] == ["stock"] * len(shared)
    assert [table_of_calls(each) for each in (variables["own"], reserve, abs)] == [""] * 3
    assert not may_write_tables(lambda n: n + 1)

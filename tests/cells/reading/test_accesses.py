"""The reader finds the databases, services and programs that a statement uses."""

import ast

from mpreg_lab.cells.reading.effects import Reader
from mpreg_lab.cells.reading.objects import Existing

SETUP = """
import duckdb, functools, httpx, os, psycopg, redis, requests, shelve, sqlite3, subprocess
import pandas as pd, sqlalchemy as sa
from sqlalchemy.orm import sessionmaker
from urllib.request import Request, urlopen
URL = "http://127.0.0.1:81"
engine = sa.create_engine("sqlite:///data/a.db")
Session = sessionmaker(engine)
table = pd.DataFrame()
def sql(text):
    with sqlite3.connect("a.db") as db:
        cursor = db.cursor()
        cursor.execute(text)
        return cursor.fetchall()
def writes_last():
    return sql("select 1"), sql("select 2"), sql("select 3"), sql("select 4"), sql("select 5"), sql("drop table t")
def remember(store):
    store["a"] = 1
def changed(request):
    request.method = "DELETE"
    return request
class Api:
    def __init__(self):
        self.client = httpx.Client()
    def drop(self, path):
        return self.client.delete(path)
    @property
    def count(self):
        return self.client.get("/count").json()
"""
EXPECTED = {
    "sql('SELECT * from t')": "reads DATABASE a.db",
    "sql(f'-- insert\\n select {table} from t where a = \\'delete\\'')": "reads DATABASE a.db",
    "sql('select {} from t'.format(1))": "reads DATABASE a.db",
    "sql('select 1; drop table t')": "writes DATABASE a.db",
    "sql('with a as (select 1) insert into t select * from a')": "writes DATABASE a.db",
    "sql(table.name)": "writes DATABASE a.db",
    "writes_last()": "reads DATABASE a.db, writes DATABASE a.db",
    "sqlite3.connect(f'{table}.db').execute('select 1')": "reads DATABASE",
    "sqlite3.connect(':memory:').execute('create table t(a)')": "",
    "pd.read_sql('t', engine)": "reads DATABASE a.db",
    "table.to_sql('t', engine)": "writes DATABASE a.db",
    "engine.connect().execute(sa.text('select 1'))": "reads DATABASE a.db",
    "engine.connect().execute(sa.select(table).where(1))": "reads DATABASE a.db",
    "engine.connect().execute(sa.insert(table))": "writes DATABASE a.db",
    "Session().query(table).count()": "reads DATABASE a.db",
    "Session().merge(table)": "writes DATABASE a.db",
    "Session.begin()": "writes DATABASE a.db",
    "engine.begin()": "",
    "Session().scalar(sa.insert(table).values(a=1).returning(table))": "writes DATABASE a.db",
    "Session().scalars(sa.select(table).options(1)).all()": "reads DATABASE a.db",
    "Session().scalar(table.statement)": "writes DATABASE a.db",
    "pd.read_sql('t', 'sqlite:///b.db')": "reads DATABASE b.db",
    "duckdb.sql('from \"a.csv\" join b.parquet')": "reads DATABASE, reads FILES a.csv, reads FILES b.parquet",
    "duckdb.connect().sql(f'from {table.name}')": "reads FILES",
    "duckdb.append('t', table)": "writes DATABASE",
    "redis.Redis().expire('a', 1)": "writes DATABASE",
    "redis.Redis().append('a', 'b')": "writes DATABASE",
    "redis.Redis().hgetall('a')": "reads DATABASE",
    "redis.Redis()['a']": "reads DATABASE",
    "remember(redis.Redis())": "writes DATABASE",
    "functools.cache(lambda: redis.Redis())().getdel('a')": "writes DATABASE",
    "urlopen(changed(Request(URL)))": "writes SERVICE localhost:81",
    "psycopg.connect('dbname=shop').execute('truncate t')": "writes DATABASE",
    "duckdb.connect().sql(\"select * from 'a.csv'\")": "reads FILES a.csv",
    "duckdb.connect('a.db', read_only=True).sql('from t')": "reads DATABASE a.db",
    "duckdb.connect('a.db')": "writes DATABASE a.db",
    "shelve.open('a')": "writes DATABASE a",
    "redis.Redis().get('a')": "reads DATABASE",
    "redis.Redis().incr('a')": "writes DATABASE",
    "requests.get(f'{URL}/a/{table}').json().get('a')": "reads SERVICE localhost:81",
    "requests.get(f'{URL}{table}')": "reads SERVICE",
    "requests.request('PUT', URL + '/a')": "writes SERVICE localhost:81",
    "functools.partial(requests.post, URL)()": "writes SERVICE",
    "urlopen(URL).read()": "reads SERVICE localhost:81",
    "urlopen(URL, b'')": "writes SERVICE localhost:81",
    "urlopen(Request(URL, headers={}))": "reads SERVICE localhost:81",
    "urlopen(Request(URL, method='DELETE'))": "writes SERVICE localhost:81",
    "pd.read_csv(URL)": "reads SERVICE localhost:81",
    "Api().drop('/a')": "writes SERVICE",
    "Api().count": "reads SERVICE",
    "os.system('make')": "writes PROGRAMS",
    "subprocess.run(['curl', URL])": "writes PROGRAMS, writes SERVICE",
    "table.query('a > 1').get('a')": "",
}


def test_a_call_reads_or_writes_the_place_that_its_code_shows():
    found = {}
    for call in EXPECTED:
        reader = Reader(Existing({}), ())
        *_, effects = (reader.read(each, is_shown=False) for each in ast.parse(f"{SETUP}found = {call}", "<cell>").body)
        texts = {f"{'writes' if a.writes else 'reads'} {a.place.name} {a.address}".strip() for a in effects.accesses}
        found[call] = ", ".join(sorted(texts))

    assert found == EXPECTED

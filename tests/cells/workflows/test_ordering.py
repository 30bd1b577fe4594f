"""Which lines of a cell wait for which, although they use none of their results."""

import functools
import os
import shlex
import shutil
import sqlite3
import subprocess
import time
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import requests

from mpreg_lab import LocalCluster, parse_workflow, per_node, per_thread
from mpreg_lab.cells.workflows.export import python_script, to_notation
from mpreg_lab.cells.workflows.notation import parse
from mpreg_lab.errors import NotationError


def sql(text, path="shop.db"):
    with closing(sqlite3.connect(path)) as db, db:
        return db.execute(text).fetchall()


def insert(n):
    time.sleep(0.05)  # A line that does not wait overtakes it.
    sql(f"insert into t values ({n})", "shop.db")
    return n


def amounts(*_):
    return [n for (n,) in sql("select n from t order by n", "shop.db")]


async def awaited_amounts(_):
    return amounts()


def get(url):
    return requests.get(url).json()


def post(url):
    return requests.post(url).json()


def ask(url):
    return requests.post(url).text


def shell(command):
    return subprocess.run(command, shell=True, check=True)


def system(command):
    return os.system(command)


def read(path):
    return Path(path).read_text()


def write(path):
    Path(path).write_text("")


def prepare(folder):
    Path(folder).mkdir()


def clean_up(folder):
    shutil.rmtree(folder)


def sweep(folder):
    for path in Path(folder).glob("*.txt"):
        path.unlink()


def pack(folder):
    return shutil.make_archive("all", "zip", folder)


def unpack(folder):
    shutil.unpack_archive("all.zip", folder)


def publish(path):
    Path(path).replace("final.txt")


def migrate(path):
    sql(read(path))


def search(least, most):
    query = "select n from t where 1"
    if least:
        query += f" and n >= {least}"
    if most:
        query += f" and n <= {most}"
    return sql(query)


def get_as(user):
    session = requests.Session()
    session.headers.update(user=user)
    return session.get(A)


def store(table, mode):
    with closing(sqlite3.connect("shop.db")) as db:
        table.to_sql("t", db, if_exists=mode)


def look_up(text):
    with closing(sqlite3.connect("shop.db")) as db:
        rows = db.execute(text).fetchall()
        db.commit()
        return rows


def call(path, body=None):
    return requests.post(path, json=body) if body else requests.get(path)


def send(method, url):
    return requests.request(method.upper(), url)


def dispatch(method, url):
    return getattr(requests, method)(url)


def put(url):
    return requests.put(url)


def fetch_as_user(url):
    return requests.get(url, headers={"token": post(A)})


def run(*words):
    return subprocess.run(words, check=True)


def solve(mesh, size):
    command = ["solver", "--mesh", mesh]
    command += [str(size)]
    return subprocess.run(command, check=True)


def simulate(size):
    return subprocess.run(shlex.split(f"python -m simulation {size}"), check=True)


def manage(task):
    return subprocess.run(["python", "manage.py", "-v", task], check=True)


def version():
    return subprocess.check_output(["solver", "--version"])


@functools.cache
def cached_client():
    return requests.Session()


@per_node
def client_of_node():
    with requests.Session() as session:
        yield session


@contextmanager
def managed_client():
    yield requests.Session()


def lazy_client():
    global _client
    if _client is None:
        _client = requests.Session()
    return _client


def get_managed(path):
    with managed_client() as client:
        return client.get(path)


def same(*values):
    return values


class Shop:
    def __init__(self):
        self.session = requests.Session()

    def look(self, path):
        return self.session.get(path)

    @property
    def rows(self):
        return amounts()

    def __len__(self):
        return len(amounts())

    def __iter__(self):
        return iter(amounts())

    def __contains__(self, n):
        return n in amounts()


shop, _client = Shop(), None
client_of_thread = per_thread(requests.Session)
TEXTS = {"first": "delete from t", "second": "migrate"}
A, B = "http://127.0.0.1:1/x", "http://127.0.0.1:2/x"
ORDERED = {
    "insert(1)\nb = amounts()": "line 1 may write a database",
    "a = amounts()\nb = insert(1)": "line 1 reads a database",
    "a = insert(1)\ninsert(2)": "may write a database",
    "sql('create table u(n)')\nsql('insert into u values (1)')": "may write a database",
    "a = sql('delete from t')\nb = sql('select 1')": "may write a database",
    "a = [insert(n) for n in (1, 2)]\nb = amounts(a[0])": "may write a database",
    "a = amounts()\nos.remove('shop.db')": "reads a database",
    "insert(1)\nb = read('shop.db')": "may write a database",
    "a = post(A)\nb = get(A)": "may write to a service",
    "a = post(A)\nb = shop.look('/x')": "may write to a service",
    "a = post(A)\nask(A)": "may write to a service",
    "get(A)\nb = get(A)": "may write to a service",
    "a = shell('make')\nb = system('make')": "runs a program",
    "shell('sort a.txt > b.txt')\nshell('sort b.txt > c.txt')": "runs a program",
    "shell('python make.py a.txt')\nb = read('b.txt')": "runs a program",
    "shell('make')\nb = amounts()": "runs a program",
    "write('a.txt')\nb = shell('cat a.txt')": "may write a file",
    "a = read('a.txt')\nwrite('a.txt')": "reads a file",
    "prepare('out')\nwrite('out/a.txt')": "may write a file",
    "write('out/a.txt')\nclean_up('out')": "may write a file",
    "write('out/a.txt')\nsweep('out')": "may write a file",
    "write('out/a.txt')\nsweep('old')": "may remove files",
    "write('out/a.txt')\nb = pack('out')": "may write a file",
    "unpack('out')\nb = read('out/a.txt')": "may write a file",
    "publish('a.txt')\nb = read('final.txt')": "may write a file",
    "migrate('tables.sql')\nmigrate('views.sql')": "may write a database",
    "sql('create table u(n)')\nsql('create table v as select n from u')": "may write a database",
    "sql('update t set n = n + 1')\nsql('update t set n = n * 2')": "may write a database",
    "insert(1)\nb = os.path.getsize('shop.db')": "may write a database",
    "a = [insert(n) for n in (1, 2)]\nb = [amounts(n) for n in a]": "may write a database",
    "insert(1)\nclass Known:\n    rows = amounts()": "may write a database",
    "insert(1)\nb = 1 in shop": "may write a database",
    "shell('git add .')\nshell('git commit')": "runs a program",
    "shell('date > a.txt')\nshell('date >> a.txt')": "runs a program",
    "a = insert(1)\nb = insert(2)": "may write a database",
    "store(shop, 'replace')\nstore(shop, 'append')": "may write a database",
    "a = sql(TEXTS['first'])\nb = sql(TEXTS['second'])": "may write a database",
    "sql('call fill()')\nsql('call report()')": "may write a database",
    "sql('select fill()')\nsql('select report()')": "may write a database",
    "a = sql('pragma user_version = 2')\nb = amounts()": "may write a database",
    "a = call(A, 1)\nb = call(A)": "a service",
    "a = send('post', A)\nb = send('get', A)": "may write to a service",
    "a = send('put', A)\nb = send('put', A)": "may write to a service",
    "a = send(TEXTS['first'], A)\nb = send(TEXTS['second'], A)": "may write to a service",
    "a = dispatch('post', A)\nb = dispatch('get', A)": "may write to a service",
    "a = post(A)\nb = cached_client().get('/x')": "may write to a service",
    "a = post(A)\nb = client_of_node().get('/x')": "may write to a service",
    "a = post(A)\nb = client_of_thread().get('/x')": "may write to a service",
    "a = post(A)\nb = lazy_client().get('/x')": "may write to a service",
    "a = post(A)\nb = get_managed('/x')": "may write to a service",
    "a = cached_client().purge()\nb = get(A)": "may write to a service",
    "shell('python -m first')\nshell('python -m second')": "runs a program",
    "a = shell('solve mesh.txt 1')\nb = shell('solve mesh.txt 2')": "runs a program",
    "run('./first')\nrun('./second')": "runs a program",
    "manage('migrate')\nmanage('load')": "runs a program",
    "manage(TEXTS['first'])\nmanage(TEXTS['second'])": "runs a program",
    "a = same()\nb = same() | after(a) | retries(1)": "after(a)",
    "a = same()\nafter = same() | after(a)": "after(a)",
}
PARALLEL = [
    "a = [write(name) for name in 'xy']\nb = [read(path) for path in a]",
    "a = search(1, 2)\nb = amounts()",
    "a = get_as('me')\nb = get(A)",
    "a = look_up('select 1')\nb = look_up('select n from t')",
    "a = sql('pragma cache_size = 9')\nb = amounts()",
    "a = put(A)\nb = put(A + '/y')",
    "a = send('get', A)\nb = send('get', A)",
    "a = send('post', A)\nb = send('post', A)",
    "a = fetch_as_user(A)\nb = fetch_as_user(A + '/y')",
    "a = cached_client().get('/x')\nb = client_of_thread().get('/y')",
    "a = solve('wing', 1)\nb = solve('tail', 2)",
    "simulate(1)\nsimulate(2)",
    "write('out/a.txt')\nb = pack('old')",
    "a = amounts()\nb = sql('select 1')",
    "insert(1)\nb = sql('select 1', 'other.db')",
    "insert(1)\nb = get(A)",
    "insert(1)\nb = read('a.txt')",
    "insert(1)\nb = amounts() | after()",
    "a = get(A)\nb = shop.look('/x')",
    "a = post(A)\nb = ask(A)",
    "post(A)\nb = get(B)",
    "shell('touch a.txt')\nb = system('cat b.txt')",
    "a = read('a.txt')\nwrite('b.txt')",
]


def reasons(text, assigns):
    lines = parse(text, globals(), assigns=assigns)._lines.values()
    return "; ".join(wait.reason for line in lines if line.after for wait in line.waits)


@pytest.mark.parametrize("assigns", [False, True])
def test_lines_wait_if_one_may_write_what_the_other_uses(assigns):
    assert {text: found for text, why in ORDERED.items() if why not in (found := reasons(text, assigns))} == {}
    assert {text: found for text in PARALLEL if (found := reasons(text, assigns))} == {}


def test_a_wait_outdates_only_for_what_the_cache_cannot_compare():
    expected = {
        "a = post(A)\nb = get(A)": True,
        "a = get(A)\nb = post(A)": False,
        "shell('python make.py')\nb = simulate(1)": True,
        "write('in.txt')\nb = simulate(1)": True,
        "a = pandas.DataFrame().to_sql('t', 'mysql://')\nb = pandas.read_sql('t', 'mysql://')": True,
        "a = pandas.DataFrame().to_sql('t', 'mysql://')\nb = pandas.read_sql('t', 'postgresql://')": False,
        "insert(1)\nb = pandas.read_sql('t', shop.url)": False,
        "insert(1)\nb = amounts()": False,
        "insert(1)\nb = simulate(1)": True,
        "shell('make')\nb = read('a.txt')": False,
        "shell('make')\nb = amounts()": False,
        "print(version())\nb = simulate(1)": False,
    }
    found = {}
    for text in expected:
        waits = parse(f"import pandas\n{text}", globals())._lines["b"].waits
        found[text] = waits[0].outdates

    assert found == expected


@pytest.mark.parametrize(
    "pair", [("insert({})", "amounts({})"), ("post(A + '/{}')", "get(A + '/{}')"), ("write('{}.txt')", "shell('make')")]
)
def test_lines_that_write_and_read_in_turn_have_a_few_waits_each(pair):
    text = "\n".join(f"n{at} = {pair[at % 2].format(at)}" for at in range(40))

    assert max(len(step.after) for step in parse_workflow(text, globals()).workflow.steps) <= 2


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    sql("create table t(n)")
    with LocalCluster(2) as started:
        for function in (insert, amounts, awaited_amounts, same):
            started.register(function)
        started.register(insert, name="unseen")
        yield started


RESULTS = {
    "k = same()\nn = insert(1)\nfound = same(n, amounts(k))": (1, [1]),
    "n = insert(1)\nfound = [same(n, k) for k in amounts()]": [(1, 1)],
    "n = insert(1)\nm, found = same(n), amounts()": [1],
    "m, n = same(), insert(1)\nfound = amounts(m)": [1],
    "ks = same(1, 2)\nns = {k: insert(k) for k in ks}\nfound = amounts()": [1, 2],
    "insert(1)\nfound = same(len(shop))": (1,),
    "insert(1)\nfound = [same(n) for n in shop]": [(1,)],
    "insert(1)\nfound = amounts()": [1],
    "insert(1)\nfound = same(amounts())": ([1],),
    "insert(1)\nfound = same(shop.rows)": ([1],),
    "n = insert(1)\nfound = same(n, amounts())": (1, [1]),
    "n, found = insert(1), amounts()": [1],
    "m, n = insert(1), sql('update t set n = n + 1')\nfound = amounts()": [2],
    "insert(1)\nfound = awaited_amounts(str(1))": [1],
    "insert(1)\nfound = [same(n) for n in amounts()]": [(1,)],
    "insert(1)\nfound = {n: same(n) for n in amounts()}": {1: (1,)},
    "insert(1)\nfound = []\nfor n in amounts():\n    found.append(same(n))": [(1,)],
    "ns = same(1, 2)\n[insert(n) for n in ns]\nfound = [amounts(n) for n in ns]": [[1, 2]] * 2,
    "insert(1)\nnone = [insert(n) for n in ()]\nfound = amounts()": [1],
    "n = unseen(1)\nfound = amounts() | after(n)": [1],
    "n = unseen(1)\nfound = same(n, amounts()) | after(n)": (1, [1]),
    "ns = [unseen(n) for n in (1, 2)]\nfound = [amounts(n) | after(ns) for n in (1, 2)]": [[1, 2]] * 2,
    "n = unseen(1)\nfound = []\nfor k in (1, 2):\n    found.append(amounts(k)) | after(n)": [[1]] * 2,
}


def test_a_line_sees_what_it_has_waited_for_also_after_an_export(cluster):
    for text, expected in RESULTS.items():
        workflow = parse_workflow(text, globals()).workflow
        for each in (workflow, parse_workflow(to_notation(workflow), globals()).workflow):
            sql("delete from t")
            assert cluster.run(each)["found"] == expected, text


def test_exports_keep_an_inferred_wait_where_the_functions_are_unknown(cluster):
    workflow = parse_workflow("[insert(n) for n in (1, 2)]\nfound = [amounts(n) for n in (1, 2)]", globals()).workflow
    script = {"__name__": "exported"}
    exec(python_script(workflow), script)

    assert cluster.run(parse_workflow(to_notation(workflow), {}).workflow)["found"] == [[1, 2]] * 2
    assert cluster.run(script["workflow"])["found"] == [[1, 1, 2, 2]] * 2


def test_a_function_named_after_is_no_option(cluster):
    text = "a = same(1)\nb = set(a) | after(a)"

    assert cluster.run(parse_workflow(text, {"same": same, "after": lambda _: {2}}).workflow)["b"] == {1, 2}
    assert cluster.run(parse_workflow(f"def after(_): return {{3}}\n{text}", globals()).workflow)["b"] == {1, 3}


@pytest.mark.parametrize("assigns", [False, True])
def test_mistakes_in_after_are_refused_at_their_position(assigns):
    for text, line, words in [
        ("count = f()\nb = g() | after(cuont)", 2, "Did you mean 'count'"),
        ("a = f()\nb = g() | after('a')", 2, "without quotes"),
        ("a = f() | after(a)", 1, "circle"),
        ("a = f() | after(b)\nb = g(a)", 1, "circle"),
        ("a = f() | after(b)\nb = g() | after(a)", 1, "circle"),
        ("a = f() | after(b)\nb = g()", 1, "move the line below"),
    ]:
        with pytest.raises(NotationError, match=words) as raised:
            parse(text, assigns=assigns)
        assert (raised.value.line, raised.value.column) == (line, 16), text


def test_a_query_waits_for_an_insert_that_only_an_empty_fan_out_links_it_with():
    text = "a = insert(1)\nb = [max(a, k) for k in ()]\nc = amounts(b)"

    assert parse_workflow(text, globals()).workflow.step("c").after == ("a",)

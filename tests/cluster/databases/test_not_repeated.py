"""Work that may have reached PostgreSQL is not repeated, and the cache marks it, whichever library lies between."""

import pytest

pytestmark = pytest.mark.slow

SQLALCHEMY = """
def book(n):
    with sa.create_engine(URL, poolclass=sa.NullPool).begin() as connection:
        connection.execute(sa.text(f"select book({n})"))
"""
WITHOUT_DRIVER = """
import ctypes, socket
@cluster.per_node
def descriptor():
    connection = socket.socket({family})
    connection.connect({address})
    hello = b"\\0\\3\\0\\0user\\0shop\\0database\\0postgres\\0\\0"
    return ask(connection.detach(), (len(hello) + 4).to_bytes(4) + hello)
def ask(number, message):
    ctypes.CDLL(None).write(number, message, len(message))
    while not os.read(number, 9999).endswith(b"I"):
        pass
    return number
def book(n):
    query = f"select book({{n}})\\0".encode()
    ask(descriptor(), b"Q" + (len(query) + 4).to_bytes(4) + query)
"""
WAYS = {
    # These come first, because new nodes import what the notebook has imported.
    "an open connection of native code": WITHOUT_DRIVER.format(family="", address="('127.0.0.1', PORT)"),
    "the same over a Unix socket": WITHOUT_DRIVER.format(
        family="socket.AF_UNIX", address="f'{FOLDER}/.s.PGSQL.{PORT}'"
    ),
    "libpq": """
        import ctypes
        def book(n):
            libpq = ctypes.CDLL("libpq.so.5")
            libpq.PQconnectdb.restype = ctypes.c_void_p
            connection = ctypes.c_void_p(libpq.PQconnectdb(DSN.encode()))
            libpq.PQexec(connection, f"select book({n})".encode())
            libpq.PQfinish(connection)
    """,
    "SQLAlchemy": SQLALCHEMY,
    "pandas": """
        def book(n):
            pd.DataFrame({"n": [n]}).to_sql("bookings", UNIX_URL, if_exists="append", index=False)
    """,
    "a pool": """
        @cluster.per_node
        def engine():
            return sa.create_engine(UNIX_URL)
        def book(n):
            with engine().begin() as connection:
                connection.execute(sa.text(f"select book({n})"))
    """,
    "an import in the function": """
        def book(n):
            import psycopg
            with psycopg.connect(UNIX_DSN) as connection:
                connection.execute(f"select book({n})")
    """,
    "a module of the user": f"""
        with open("shop.py", "w") as file:
            file.write(f"import sqlalchemy as sa\\nURL = {{URL!r}}" + {SQLALCHEMY!r})
        def book(n):
            import shop
            shop.book(n)
    """,
}
FAILING = """
def process(n):
    book(n)
    if n == 3:
        raise ValueError("no address")
"""


@pytest.fixture(autouse=True)
def bookings(postgres):
    postgres.sql("drop table if exists bookings; create table bookings(n int)")
    # A visible `insert` would keep the loops in order.
    postgres.sql("create or replace function book(int) returns void as 'insert into bookings values ($1)' language sql")
    return lambda: [int(n) for n in postgres.sql("select n from bookings where n >= 0 order by n")]


def assert_once(booked, up_to):
    assert booked[: up_to + 1] == list(range(up_to + 1))
    assert len(set(booked)) == len(booked)


@pytest.mark.weekly_except("the same over a Unix socket")
@pytest.mark.parametrize("way", WAYS)
def test_a_failed_iteration_is_not_repeated_and_a_cached_step_is_marked(notebook, bookings, way):
    notebook.start_nodes()
    notebook.run(WAYS[way])
    notebook.run(FAILING)
    if "per_node" in WAYS[way]:  # The connections are older than the loop.
        notebook.run("list(cluster.map(book, [-1] * 8))")

    shown = notebook.run("%%mpreg_parallel --always\nfor n in range(5):\n    process(n)", fails=True)

    assert "no address" in shown
    assert_once(bookings(), up_to=3)
    assert "not tracked" in notebook.run("%%mpreg_workflow --cache --plain\nbooked = book(-1)")


@pytest.mark.parametrize("flags", ["", "--independent", "--threads", "--cache"])
def test_the_method_of_an_item_is_not_repeated(notebook, bookings, flags):
    notebook.run(SQLALCHEMY)
    notebook.run("""
        class Order:
            def __init__(self, n):
                self.n = n
            def process(self):
                book(self.n)
                if self.n == 3:
                    raise ImportError("no address")
        orders = [Order(n) for n in range(5)]
    """)

    notebook.run(f"%%mpreg_parallel --always {flags}\nfor order in orders:\n    order.process()", fails=True)

    assert_once(bookings(), up_to=3)


UNUSUAL = "class Unusual(Exception):\n    def __reduce__(self):\n        raise TypeError\n"
DOUBTS = {
    "a handled error": ("try:\n        int('x')\n    except ValueError:\n        pass", None),
    "a changed variable": ("getattr(seen, 'app' + 'end')(n)", "Nothing was repeated"),
    "a result that cannot be sent": ("return (k for k in range(n))", "Nothing was repeated"),
    "an error that cannot be sent": ("if n == 0:\n        raise Unusual('no address')", "no address"),
    "a lost node": ("if n == 0 and on_node():\n        os._exit(1)", "NodeLostError"),
}


@pytest.mark.parametrize("doubt", DOUBTS)
def test_no_doubt_about_an_iteration_repeats_it(notebook, bookings, doubt):
    lines, message = DOUBTS[doubt]
    notebook.run(f"{SQLALCHEMY}{UNUSUAL}seen = []\ndef process(n):\n    book(n)\n    {lines}")
    fails = message is not None

    shown = notebook.run("%%mpreg_parallel --always\ndone = [process(n) for n in range(4)]", fails=fails)

    assert_once(bookings(), up_to=0 if fails else 3)
    assert message in shown if message else "repeated" not in shown
    if "lost" in doubt:
        notebook.start_nodes()


@pytest.mark.parametrize(
    "lines",
    [
        "os.rename(name, name + '.done')\n    return os.path.getsize(name + '.done')",
        "os.remove(name)\n    return 1 + os.path.exists(name)",
        "return 1 + os.system(f'rm {name}')",
    ],
    ids=["moved and read", "removed and tested", "a program"],
)
def test_an_iteration_that_needs_its_removal_at_once_finishes_on_its_node(notebook, bookings, lines):
    notebook.run(f"{SQLALCHEMY}def process(n):\n    book(n)\n    name = f'order{{n}}.txt'\n    {lines}")
    notebook.run("from pathlib import Path\nfor n in range(4):\n    Path(f'order{n}.txt').write_text('1')")

    notebook.run("%%mpreg_parallel --always\ndone = [process(n) for n in range(4)]")

    assert bookings() == [0, 1, 2, 3]
    assert notebook.run("print(done, list(Path().glob('order*.txt')))") == "[1, 1, 1, 1] []"


def test_a_computation_keeps_its_second_try_and_gets_no_mark_beside_a_driver(notebook):
    notebook.run(WAYS["a pool"])
    notebook.run("""
        list(cluster.map(book, [-1] * 8))
        def total(n):
            if n == 2 and on_node():
                raise ValueError("only on a node")
            return int(pd.Series([n, 1]).sum())
    """)

    notebook.run("%%mpreg_parallel --always\ntotals = [total(n) for n in range(4)]")

    assert notebook.run("print(totals)") == "[1, 2, 3, 4]"
    assert "not tracked" not in notebook.run("%%mpreg_workflow --cache --plain\nlast = total(9)")

"""Process orders with four services while nodes are killed, without losing or duplicating any work.

Each order passes through validate, reserve, charge, settle, ship and confirm. Each service has its own SQLite database,
and there are no transactions across databases. If a card is declined, `settle` releases the reserved bottle. Every step
can start several times, because it is unknown how far a dead node got. The work is still done once, because each
service stores its reply under `current_step().key`.

`main` kills two nodes in separate processes while it processes orders. One of them dies at the worst moment: after it
has committed a charge and before it has replied. Then it checks the databases. The orders are real purchases of orange
juice, see data/README.md. The stock levels and the declined cards are invented.

Not covered: the death of the entry node `front`, which ends the run, and that of the machine.
"""

from __future__ import annotations

import csv
import json
import os
import tempfile
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import wraps
from importlib import resources
from pathlib import Path
from sqlite3 import Connection, connect
from typing import Any, Self, TypeVar, get_type_hints

from mpreg_lab import LocalCluster, Ref, Step, StepStatus, Workflow, current_step
from mpreg_lab.examples import Functions, offer

T = TypeVar("T")

BRANDS = {"CH": "Citrus Hill", "MM": "Minute Maid"}
STORES = ("1", "2", "3", "4", "7")

ORDERS = 200
EMPTY = ("Minute Maid, store 4",)
BLOCKED = tuple(range(13, ORDERS + 1, 13))
"""The orders whose card is declined."""

WORST = 40
"""The order whose charge is committed when its node crashes."""


@dataclass(frozen=True)
class Day:
    """The outcome of a day of sales.

    Attributes:
        killed: The nodes that died, starting with the one that was killed on purpose. The others have restarted.
        restarted: The number of steps that started more than once as a result.
    """

    books: Books
    killed: tuple[str, ...]
    restarted: int
    took_s: float


# --- The databases ------------------------------------------------------------------------------------------------

_TABLES = {
    "orders": """
        CREATE TABLE orders (
            number INTEGER PRIMARY KEY, product TEXT NOT NULL, cents INTEGER NOT NULL, state TEXT NOT NULL
        )
    """,
    "inventory": """
        CREATE TABLE stock (
            product TEXT PRIMARY KEY, opening INTEGER NOT NULL, free INTEGER NOT NULL CHECK (free >= 0),
            reserved INTEGER NOT NULL DEFAULT 0 CHECK (reserved >= 0), sold INTEGER NOT NULL DEFAULT 0
        )
    """,
    "payments": """
        CREATE TABLE charges (number INTEGER NOT NULL, cents INTEGER NOT NULL);
        CREATE TABLE blocked_cards (number INTEGER PRIMARY KEY)
    """,
    "shipping": "CREATE TABLE parcels (number INTEGER NOT NULL, product TEXT NOT NULL)",
}
"""The tables of each database, which also has `answers`. Only the step key prevents a second charge."""

_ANSWERS = "CREATE TABLE answers (key TEXT PRIMARY KEY, answer TEXT NOT NULL, asked INTEGER NOT NULL)"


def purchases(count: int | None = None) -> list[dict[str, str]]:
    """Return the first purchases of the included file, or all 1,070. See data/README.md for the source."""
    file = resources.files("mpreg_lab.examples").joinpath("data/orange_juice.csv")
    return list(csv.DictReader(file.read_text(encoding="utf-8").splitlines()))[:count]


def product(line: dict[str, str]) -> str:
    """Return the name of the product, such as "Citrus Hill, store 1"."""
    return f"{BRANDS[line['Purchase']]}, store {line['StoreID']}"


def service(name: str) -> Callable[[Callable[..., T]], Callable[..., T]]:
    """Decorator for the functions of a service, which do their work once, however often a step starts.

    The function receives a connection to the database of the service, instead of the directory of all databases. Its
    work and its reply are stored in one transaction. If the step starts again, it only returns the stored reply.
    """

    def decorate(act: Callable[..., T]) -> Callable[..., T]:
        reply = get_type_hints(act)["return"]

        @wraps(act)
        def once(folder: str, *args: object) -> T:
            key = current_step().key
            with closing(connect(Path(folder) / f"{name}.db", timeout=30, isolation_level=None)) as books, books:
                # Committed data always survives a process crash. It survives a machine crash after a checkpoint.
                books.execute("PRAGMA synchronous = NORMAL")
                books.execute("BEGIN IMMEDIATE")
                books.execute("UPDATE answers SET asked = asked + 1 WHERE key = ?", (key,))
                if kept := books.execute("SELECT answer FROM answers WHERE key = ?", (key,)).fetchone():
                    stored = json.loads(kept[0])
                    answer: T = reply(**stored) if isinstance(stored, dict) else stored
                else:
                    answer = act(books, *args)
                    books.execute("INSERT INTO answers VALUES (?, ?, 1)", (key, json.dumps(answer, default=vars)))
            return answer

        return once

    return decorate


class Shop:
    """The databases of the four services, with exactly the stock for the given orders.

    Args:
        folder: The directory for the files. It must be empty and on this machine.
        lines: The orders. The number of an order is its position, from 1.
        empty: Products that are out of stock.
        blocked: The numbers of orders whose card will be declined.

    Raises:
        FileExistsError: If the directory already contains databases.
    """

    def __init__(
        self,
        folder: Path,
        lines: Sequence[dict[str, str]],
        *,
        empty: Sequence[str] = (),
        blocked: Sequence[int] = (),
    ) -> None:
        if found := [file.name for file in folder.glob("*.db")]:
            raise FileExistsError(f"{folder} already contains {', '.join(sorted(found))}. Use an empty directory")
        self.folder = folder
        self.lines = tuple(lines)
        self._books = _create(folder)
        with self._books as books:
            for name, count in sorted(Counter(map(product, lines)).items()):
                stock = 0 if name in empty else count
                books.execute("INSERT INTO stock (product, opening, free) VALUES (?, ?, ?)", (name, stock, stock))
            books.executemany("INSERT INTO blocked_cards VALUES (?)", [(number,) for number in blocked])

    def books(self) -> Books:
        """Return the current content of the four databases."""
        opening, free, reserved, sold = self._books.execute(
            "SELECT total(opening), total(free), total(reserved), total(sold) FROM stock"
        ).fetchone()
        return Books(
            expected=len(self.lines),
            orders=dict(sorted(Counter(self._column("SELECT state FROM orders.orders")).items())),
            opening=int(opening),
            free=int(free),
            reserved=int(reserved),
            sold=int(sold),
            charges=tuple(self._column("SELECT number FROM charges ORDER BY number")),
            taken_cents=sum(self._column("SELECT cents FROM charges")),
            confirmed_cents=sum(self._column("SELECT cents FROM orders.orders WHERE state = 'confirmed'")),
            parcels=tuple(self._column("SELECT number FROM parcels ORDER BY number")),
            again={service: sum(self._column(f"SELECT asked - 1 FROM {service}.answers")) for service in _TABLES},
        )

    def _column(self, query: str) -> list[Any]:
        return [value for (value,) in self._books.execute(query)]

    def close(self) -> None:
        """Close the databases. The files are not deleted."""
        self._books.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass(frozen=True)
class Books:
    """A summary of all databases.

    Attributes:
        expected: The number of orders.
        orders: The number of orders in each state. "open" orders were lost.
        charges: The order number of each charge. Duplicates were charged twice.
        parcels: The order number of each shipment.
        again: How often a step repeated a completed request and received the stored reply, by service.
    """

    expected: int
    orders: dict[str, int]
    opening: int
    free: int
    reserved: int
    sold: int
    charges: tuple[int, ...]
    taken_cents: int
    confirmed_cents: int
    parcels: tuple[int, ...]
    again: dict[str, int]

    def problems(self) -> list[str]:
        """Return the inconsistencies. Empty if nothing was lost or done twice."""
        ended = sum(count for state, count in self.orders.items() if state != "open")
        confirmed = self.orders.get("confirmed", 0)
        checks = {
            f"{self.expected - ended} orders lost": ended != self.expected,
            f"{len(self.charges) - len(set(self.charges))} charged twice": len(self.charges) != len(set(self.charges)),
            f"{len(self.parcels) - len(set(self.parcels))} shipped twice": len(self.parcels) != len(set(self.parcels)),
            "charges and shipments differ": set(self.charges) != set(self.parcels),
            f"{len(set(self.parcels))} shipped, but {confirmed} confirmed": len(set(self.parcels)) != confirmed,
            f"{self.taken_cents} cents taken for {self.confirmed_cents}": self.taken_cents != self.confirmed_cents,
            f"{self.reserved} bottles are still reserved": self.reserved != 0,
            f"{self.sold} bottles sold for {confirmed} orders": self.sold != confirmed,
            "the stock is inconsistent": self.opening != self.free + self.reserved + self.sold,
        }
        return [problem for problem, found in checks.items() if found]


def _create(folder: Path) -> Connection:
    """Create the databases, and return a connection to all of them."""
    books = connect(":memory:", check_same_thread=False)
    for service, tables in _TABLES.items():
        with closing(connect(folder / f"{service}.db")) as own:
            own.execute("PRAGMA journal_mode = WAL")  # allows concurrent readers
            own.executescript(f"{tables}; {_ANSWERS};")
        books.execute(f"ATTACH ? AS {service}", (str(folder / f"{service}.db"),))
        # Use each database once, so that it stays open: closing the last connection takes longer than an order.
        books.execute(f"SELECT * FROM {service}.answers").fetchall()
    return books


@dataclass(frozen=True)
class Order:
    """An order of one bottle."""

    number: int
    product: str
    cents: int


@dataclass(frozen=True)
class Reservation:
    """Whether a bottle is reserved for an order."""

    held: bool


@dataclass(frozen=True)
class Payment:
    """Whether an order was paid, and otherwise the reason."""

    paid: bool
    reason: str = ""


@dataclass(frozen=True)
class PowerCut:
    """Simulates a crash at the worst moment: the charge is committed, but the node dies before it replies.

    Attributes:
        number: The order whose first charge triggers the crash.
        spared: The id of the process that must not be killed: that of the notebook or program.
    """

    number: int
    spared: int

    def strike(self, number: int) -> None:
        """Kill the process of the node on the first attempt of this order.

        Raises:
            RuntimeError: If the node does not run in its own process.
        """
        if number != self.number or current_step().attempt > 1:
            return
        if os.getpid() == self.spared:
            raise RuntimeError("a power cut requires nodes in separate processes: LocalCluster(..., processes=True)")
        os._exit(1)


# --- The functions that run on the nodes --------------------------------------------------------------------------


@service("orders")
def validate(books: Connection, number: int, line: dict[str, str]) -> Order:
    """Create an order from a line of the file, and store it.

    Raises:
        ValueError: If the brand, the store or the price is invalid.
    """
    brand, store = line["Purchase"], line["StoreID"]
    price = line.get(f"SalePrice{brand}", "0")
    if brand not in BRANDS or store not in STORES or not float(price) > 0:
        raise ValueError(f"order {number}: no bottle of {brand!r} in store {store!r} for {price!r} dollars")
    order = Order(number, product(line), round(float(price) * 100))
    books.execute("INSERT INTO orders VALUES (?, ?, ?, 'open')", (number, order.product, order.cents))
    return order


@service("inventory")
def reserve(books: Connection, order: Order) -> Reservation:
    """Reserve a bottle for the order, if one is available."""
    taken = books.execute(
        "UPDATE stock SET free = free - 1, reserved = reserved + 1 WHERE product = ? AND free > 0", (order.product,)
    )
    return Reservation(held=taken.rowcount == 1)


def charge(folder: str, order: Order, reservation: Reservation, power_cut: PowerCut | None = None) -> Payment:
    """Charge the card for a reserved bottle, unless the card is declined."""
    payment = _charge(folder, order, reservation)
    if power_cut is not None:
        power_cut.strike(order.number)
    return payment


@service("payments")
def _charge(books: Connection, order: Order, reservation: Reservation) -> Payment:
    if not reservation.held:
        return Payment(False, "sold out")
    if books.execute("SELECT 1 FROM blocked_cards WHERE number = ?", (order.number,)).fetchone():
        return Payment(False, "card refused")
    books.execute("INSERT INTO charges VALUES (?, ?)", (order.number, order.cents))
    return Payment(True)


@service("inventory")
def settle(books: Connection, order: Order, reservation: Reservation, payment: Payment) -> None:
    """Mark the reserved bottle as sold, or release it if the payment has failed."""
    if reservation.held:
        column = "sold" if payment.paid else "free"
        books.execute(
            f"UPDATE stock SET reserved = reserved - 1, {column} = {column} + 1 WHERE product = ?", (order.product,)
        )


@service("shipping")
def ship(books: Connection, order: Order, payment: Payment, settled: None) -> bool:
    """Ship a paid order. Return whether there was something to ship."""
    if payment.paid:
        books.execute("INSERT INTO parcels VALUES (?, ?)", (order.number, order.product))
    return payment.paid


@service("orders")
def confirm(books: Connection, order: Order, payment: Payment, shipped: bool) -> str:
    """Close the order, and return its final state: "confirmed", "card refused" or "sold out"."""
    state = "confirmed" if shipped else payment.reason
    books.execute("UPDATE orders SET state = ? WHERE number = ?", (state, order.number))
    return state


# --- The cluster and the workflow ---------------------------------------------------------------------------------

FUNCTIONS: Functions = {
    "orders": (validate, confirm),
    "inventory": (reserve, settle),
    "payments": (charge,),
    "shipping": (ship,),
}
"""The functions of each service. Each service is a resource."""


def nodes() -> dict[str, list[str]]:
    """Return the nodes and their resources, for `LocalCluster`. Inventory and payments run on two nodes each."""
    return {
        "front": ["orders"],
        "stock-1": ["inventory"],
        "stock-2": ["inventory"],
        "till-1": ["payments"],
        "till-2": ["payments"],
        "depot": ["shipping"],
    }


def open_shop(folder: Path, orders: int = ORDERS) -> Shop:
    """Create a shop for the first purchases of the file. Every thirteenth card is blocked."""
    return Shop(folder, purchases(orders), empty=EMPTY, blocked=[number for number in BLOCKED if number <= orders])


def workflow(shop: Shop, *, power_cut: PowerCut | None = None) -> Workflow:
    """Return a workflow with six steps per order. Every step can start up to four times."""
    steps: list[Step] = []
    for number, line in enumerate(shop.lines, start=1):
        order, held, paid = (Ref(f"{name}-{number}") for name in ("order", "held", "paid"))
        fatal = power_cut if power_cut is not None and power_cut.number == number else None
        steps += (
            _step("order", number, "validate", "orders", shop, number, line),
            _step("held", number, "reserve", "inventory", shop, order),
            _step("paid", number, "charge", "payments", shop, order, held, fatal),
            _step("settled", number, "settle", "inventory", shop, order, held, paid),
            _step("sent", number, "ship", "shipping", shop, order, paid, Ref(f"settled-{number}")),
            _step("receipt", number, "confirm", "orders", shop, order, paid, Ref(f"sent-{number}")),
        )
    return Workflow(steps)


def day_of_sales(cluster: LocalCluster, shop: Shop, *, kill: str = "", power_cut: PowerCut | None = None) -> Day:
    """Process all orders of a shop.

    Args:
        kill: The node to kill when a third of the steps is done. Empty: none.
        power_cut: The crash of the node that charges a certain order.
    """
    run = cluster.submit(workflow(shop, power_cut=power_cut))
    if kill:
        while not run.done and run.record.count(StepStatus.DONE) < len(run.workflow.steps) // 3:
            run.join(0.01)
        cluster.kill(kill)
    run.wait()
    dead = {name for fault in run.record.faults if fault.kind in ("kill", "lost") for name in fault.nodes}
    killed = tuple(sorted(dead, key=lambda name: name != kill))
    restarted = sum(step.attempts > 1 for step in run.record.steps.values())
    return Day(shop.books(), killed, restarted, run.record.duration_s or 0.0)


def report(day: Day) -> str:
    """Format the result and any inconsistencies in lines of at most 80 characters."""
    books = day.books
    done_before = sum(books.again.values())
    lines = [
        f"{books.expected} orders in {day.took_s:.1f} s. Killed nodes: {', '.join(day.killed) or 'none'}",
        f"  {day.restarted:5} steps were retried on other nodes",
        f"  {done_before:5} of these were already done: the stored reply was returned",
        "",
        *(f"  {count:5} {state}" for state, count in sorted(books.orders.items(), key=lambda s: -s[1])),
        "",
        f"  {len(books.charges):5} charges for {len(set(books.charges))} orders, "
        f"{books.taken_cents / 100:.2f} taken of {books.confirmed_cents / 100:.2f} due",
        f"  {len(books.parcels):5} parcels for {len(set(books.parcels))} orders",
        f"  {books.opening:5} bottles at first = {books.sold} sold + {books.free} free + {books.reserved} reserved",
        "",
    ]
    return "\n".join([*lines, *(books.problems() or ["The databases are consistent: no work was lost or repeated."])])


def main() -> None:
    """Process a day of sales on six nodes in separate processes, kill two of them, and print the result."""
    with (
        tempfile.TemporaryDirectory() as folder,
        open_shop(Path(folder)) as shop,
        LocalCluster(nodes(), processes=True) as cluster,
    ):
        offer(cluster, FUNCTIONS)
        print(report(day_of_sales(cluster, shop, kill="stock-1", power_cut=PowerCut(WORST, spared=os.getpid()))))


# --- Helpers ------------------------------------------------------------------------------------------------------


def _step(name: str, number: int, function: str, service: str, shop: Shop, *args: object) -> Step:
    return Step(f"{name}-{number}", function, (str(shop.folder), *args), resources=[service], retries=3)


if __name__ == "__main__":
    main()

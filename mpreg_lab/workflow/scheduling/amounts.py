"""Amounts of resources: whether a node has enough left for a step, and whose turn it is. No I/O and no clock.

Each attempt that needs an amount has a `Hold`. Usage is the sum of the holds, so a step that ends frees exactly what it
has taken, even if its function or its node has changed in the meantime.

Amounts are counted twice. An entry node counts its own steps in `Amounts`, to choose a node and to keep the others
waiting in their runs. It does not know the steps of other entry nodes, so each node also has a `Stock` of its own.

Without turns, a step that needs a whole GPU would wait for as long as steps come that need half. So a demand that is
refused gets a *claim*, and later demands only take what is left beside the earlier claims. After it has been served, a
claim goes to the end of the line. A step that waits for steps of its own suspends the turns on its node: they might be
behind a claim that waits for that very step.

Such a step also lends its amounts, but only to the work that it has started: for that work, its hold does not count.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from mpreg_lab.types import NodeName, Resource, RunId
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.steps.resources import Lender, Units, joined, units_in

from .ready import Demand

Needs = Mapping[NodeName, Units]
"""What a step would hold on each node that can run it and counts some of its resources."""


@dataclass(eq=False, slots=True)
class Hold:
    """The amounts that an attempt uses."""

    stock: Stock
    units: Units
    owner: tuple[RunId, int] | None
    """The run and the key of its step."""
    has_lenders: bool = False
    """Whether its amounts may be borrowed. Only entry nodes note that."""


class Stock:
    """The amounts of one node.

    Attributes:
        holds: By their owners.
        waiting: The holds whose functions wait for other steps.
    """

    def __init__(self, offered: Units) -> None:
        self.offered = offered
        self.used: Counter[Resource] = Counter()
        self.holds: dict[tuple[RunId, int] | None, Hold] = {}
        self.waiting: set[Hold] = set()

    @property
    def in_use(self) -> tuple[Resource, ...]:
        """What is held, such as `("gpu:1.5",)`. With lent amounts, the holds can add up to more than there is."""
        held = {name: min(units, self.offered.get(name, units)) for name, units in self.used.items() if units}
        return tuple(sorted(joined(name, units) for name, units in held.items()))

    def lacks(self, units: Units, earlier: Iterable[Units] = (), lenders: Sequence[Lender] = ()) -> Resource | None:
        """Return a resource of which too little is left beside what earlier steps wait for. None: all fit."""
        lent = [
            hold.units
            for each in lenders
            if (hold := self.holds.get((each.run, each.key))) is not None and (each.is_async or hold in self.waiting)
        ]
        claimed = [] if self.waiting or lent else list(earlier)
        for name, needed in units.items():
            taken = self.used[name] + sum(claim.get(name, 0) for claim in claimed)
            taken -= sum(each.get(name, 0) for each in lent)
            if name in self.offered and taken + needed > self.offered[name]:
                return name
        return None

    def take(self, units: Units, owner: tuple[RunId, int] | None = None) -> Hold:
        """Count the amounts of an attempt."""
        self.used.update(units)
        hold = self.holds[owner] = Hold(self, units, owner)
        return hold

    def free(self, hold: Hold) -> None:
        """Undo `take`."""
        self.used.subtract(hold.units)
        if self.holds.get(hold.owner) is hold:  # Otherwise, a retry has begun.
            del self.holds[hold.owner]
        self.waiting.discard(hold)

    def set_waiting(self, hold: Hold, *, is_waiting: bool) -> None:
        """Note that a function begins or ends to wait for other steps. Meanwhile, it lends its amounts."""
        if is_waiting:
            self.waiting.add(hold)
        else:
            self.waiting.discard(hold)


@dataclass(slots=True)
class _Claim:
    """The place in line of the steps with one demand.

    Attributes:
        needs: Only for the nodes that have been asked. A retry avoids some.
        runs: Those in which they wait.
    """

    needs: dict[NodeName, Units] = field(default_factory=dict)
    runs: set[RunAmounts] = field(default_factory=set)
    is_served: bool = False


class Amounts:
    """The amounts that the runs of one entry node hold and wait for.

    Attributes:
        stocks: Those of the nodes that offer amounts.
        claims: In the order of their turns.
        borrowers: The runs that wait for amounts and have lenders.
        on_free: Called when a step that was refused may now fit.
    """

    def __init__(self, needs_of: Callable[[Step], Needs] = lambda _: {}) -> None:
        self.needs_of = needs_of
        self.stocks: dict[NodeName, Stock] = {}
        self.claims: dict[Demand, _Claim] = {}
        self.borrowers: set[RunId] = set()
        self.on_free: Callable[[], object] = lambda: None

    def offer(self, node: NodeName, units: Units) -> None:
        """Note what a node offers now."""
        if node in self.stocks:
            self.stocks[node].offered = units
        elif units:
            self.stocks[node] = Stock(units)

    def forget(self, node: NodeName) -> None:
        """Forget a node that has left, unless steps that were sent to it have not ended yet."""
        if node in self.stocks and not self.stocks[node].in_use:
            del self.stocks[node]


class Request:
    """One try to place a step that needs amounts.

    Attributes:
        asked: What it needs on the nodes that were considered.
        reason: What it waits for. Empty: a node has enough.
        lenders: The steps that have started it and hold amounts.
    """

    def __init__(
        self, amounts: Amounts, run: RunAmounts, demand: Demand, needs: Needs, lenders: Sequence[Lender]
    ) -> None:
        self.demand = demand
        self.lenders = lenders
        # The steps of other entry nodes are not counted here. On any other node, they may hold all and wait too.
        self._only = next((each.node for each in reversed(lenders) if _lends_unseen(each, amounts, needs)), None)
        self.asked: dict[NodeName, Units] = {}
        self._stocks, self._needs = amounts.stocks, needs
        self._lacking = ""
        self._has_room = False
        self._earlier: list[Needs] = []
        for other, claim in amounts.claims.items():
            if other == demand and run in claim.runs:
                break
            self._earlier.append(claim.needs)  # A run that is new in the line stands behind those with its demand.

    @property
    def reason(self) -> str:
        return "" if self._has_room or not self._lacking else f"a free amount: {self._lacking}"

    def is_refused_by(self, node: NodeName) -> bool:
        """Return whether a node has too little left."""
        if self._only not in (None, node):
            return True
        if (units := self._needs.get(node)) is not None:
            self.asked[node] = units
            earlier = [needs[node] for needs in self._earlier if node in needs]
            if (name := self._stocks[node].lacks(units, earlier, self.lenders)) is not None:
                self._lacking = joined(name, units[name])
                if any(name in hold.units for hold in self._stocks[node].waiting):  # They may wait for this step.
                    self._lacking += ", held by a waiting step"
                return True
        self._has_room = True
        return False


def _lends_unseen(lender: Lender, amounts: Amounts, needs: Needs) -> bool:
    """Whether a step of another entry node holds all that a step needs on its node."""
    if lender.node not in needs or (lender.run, lender.key) in amounts.stocks[lender.node].holds:
        return False
    held = units_in(lender.amounts)
    return all(units <= held.get(name, 0) for name, units in needs[lender.node].items())


class RunAmounts:
    """The holds and claims of one run.

    Attributes:
        stocks: See Amounts. If it is empty, no method needs to be called.
        held: The holds by the keys of their steps.
        claimed: The demands for which it stands in line.
        run, lenders_of: The id of the run, and the lenders of the step with a key. The owner sets them.
    """

    __slots__ = ("_amounts", "claimed", "held", "lenders_of", "needs_of", "run", "stocks")

    def __init__(self, amounts: Amounts) -> None:
        self._amounts, self.stocks, self.needs_of = amounts, amounts.stocks, amounts.needs_of
        self.held: dict[int, Hold] = {}
        self.claimed: set[Demand] = set()
        self.run = RunId("")
        self.lenders_of: Callable[[int], Sequence[Lender]] = lambda _: ()

    def request(self, key: int, demand: Demand, needs: Needs) -> Request:
        """Begin a try to place a step. `take` or `wait` ends it."""
        return Request(self._amounts, self, demand, needs, self.lenders_of(key) if needs else ())

    def take(self, key: int, node: NodeName, request: Request) -> None:
        """Count a step that is sent to a node."""
        if node in request.asked:
            self.held[key] = self.stocks[node].take(request.asked[node], (self.run, key))
            self.held[key].has_lenders = bool(request.lenders)
        if (claim := self._amounts.claims.get(request.demand)) is not None and self in claim.runs:
            claim.is_served = True

    def wait(self, request: Request) -> None:
        """Stand in line for a step that no node has taken."""
        claims, demand = self._amounts.claims, request.demand
        claim = claims.setdefault(demand, _Claim())
        # It may have been refused only because of this claim. No other event would let it try again.
        is_new = bool(claim.runs) and self not in claim.runs
        if is_new or claim.is_served:
            self._amounts.on_free()
        if claim.is_served:
            del claims[demand]
            claim = claims[demand] = _Claim(runs=claim.runs)
        claim.needs |= request.asked
        claim.runs.add(self)
        self.claimed.add(demand)
        if request.lenders:
            self._amounts.borrowers.add(self.run)

    def step_aside(self, demand: Demand) -> None:
        """Give up the claim of steps that could not use their turn, because a limit or a rate holds them back."""
        if self._amounts.claims.pop(demand, None) is not None:
            self._amounts.on_free()

    def keep_only(self, demands: Container[Demand]) -> None:
        """Leave the line for all other demands. A claim that no step uses would block others forever."""
        claims = self._amounts.claims
        for demand in [demand for demand in self.claimed if demand not in demands]:
            self.claimed.remove(demand)
            if (claim := claims.get(demand)) is not None:
                claim.runs.discard(self)
                if not claim.runs:
                    del claims[demand]
                self._amounts.on_free()
        if not self.claimed:
            self._amounts.borrowers.discard(self.run)

    def free(self, key: int) -> None:
        """Free the amounts of a step that its node no longer has, if it holds any."""
        if (hold := self.held.pop(key, None)) is not None:
            hold.stock.free(hold)
            if self._amounts.claims:
                self._amounts.on_free()

    def set_waiting(self, key: int, *, is_waiting: bool) -> None:
        """See `Stock.set_waiting`."""
        if (hold := self.held.get(key)) is not None:
            hold.stock.set_waiting(hold, is_waiting=is_waiting)
            self._amounts.on_free()

"""The record of a cell that the notebook runs in order, in the form of a workflow's.

Each statement is a step on the node `notebook`, unless a node has made its call. A loop that has used nodes, or is a
sweep, is a stage of its statement.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from mpreg_lab.types import FunctionName, NodeName, StepName
from mpreg_lab.view.formats.style import counted
from mpreg_lab.workflow.cell_lines import CellLine, CellLines
from mpreg_lab.workflow.loop_log import Cells, LoggedBatch
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import Attempt, RunStatus, StepState, StepStatus, StepTable

from .cell_lines import LinesRecord
from .iterations import IterationsRecord
from .slot_times import covered_s

if TYPE_CHECKING:
    from .gain import Verdict
    from .progress import ProgressLine

NOTEBOOK = NodeName("notebook")
_TIMES = ("ready_s", "sent_s", "started_s", "ended_s", "known_s")
BRIEF_S = 0.05
"""Preparing, sending and checking a call takes up to 30 ms, so a briefer one stays in the notebook."""
_MOSTLY = 0.8
"""If its items and calls take this share of a statement's time, Latency leaves it out. It would count them twice."""


class Statement(NamedTuple):
    """What the text of a cell says about one of its statements.

    Attributes:
        name: The name of its step. That is its variable if it assigns only one, which no later line writes.
        needs: The positions of the statements whose variables it uses.
        writes: The variables that it may assign or change, except modules, functions and classes.
        is_loop: Whether it is a loop, or has one as its value.
        reads: The variables that it and its functions use.
        changes: Those of `writes` whose objects it may change.
    """

    name: StepName
    caption: CellLine
    needs: tuple[int, ...]
    writes: tuple[str, ...]
    is_loop: bool
    reads: frozenset[str] = frozenset()
    changes: frozenset[str] = frozenset()

    @property
    def code(self) -> str:
        """Its code as one short line."""
        return self.caption.title or f"{self.caption.label} = {self.caption.below}"


class ObservedLoop(NamedTuple):
    """The latest execution of a loop that has used nodes.

    Attributes:
        statement: The position of the statement that has run it.
        code: The work for each item.
        executions: How often that statement has run it on nodes.
    """

    statement: int
    code: str
    iterations: IterationsRecord
    executions: int


class ObservedCall(NamedTuple):
    """A call that a node makes before its turn.

    Attributes:
        statement: The position of its statement.
        is_whole: Whether it is all the work of that.
        is_reused: Whether a node has made it for the execution that this one continues.
        began_at: When the clock of `state` began, in seconds since 1970.
    """

    statement: int
    code: str
    is_whole: bool
    is_reused: bool
    state: StepState
    began_at: float


class ObservedSteps(NamedTuple):
    """Statements that are the steps of a run.

    Attributes:
        began_at: When the clock of their states began, in seconds since 1970.
        states: By their positions.
    """

    began_at: float
    states: Mapping[int, StepState]
    calls: Sequence[ObservedCall]
    loops: Sequence[ObservedLoop]


def has_succeeded(state: StepState) -> bool:
    """Whether a step has a result, if only that of `on_error`."""
    return state.status.succeeded or state.fallback is not None


def instant_state(at_s: float) -> StepState:
    """Return the state of a statement that the notebook has run for steps, such as an import. It is not timed."""
    return StepState(
        status=StepStatus.DONE,
        node=NOTEBOOK,
        attempts=1,
        ready_s=at_s,
        sent_s=at_s,
        started_s=at_s,
        ended_s=at_s,
        known_s=at_s,
    )


def shifted(state: StepState, offset_s: float) -> StepState:
    """Return a state on a clock that began earlier."""
    times = {name: at_s + offset_s for name in _TIMES if (at_s := getattr(state, name)) is not None}
    return replace(state, earlier=_shifted_attempts(state.earlier, offset_s), **times)


def _shifted_attempts(attempts: Sequence[Attempt], offset_s: float) -> tuple[Attempt, ...]:
    return tuple(
        replace(
            each,
            sent_s=each.sent_s + offset_s,
            started_s=None if each.started_s is None else each.started_s + offset_s,
            ended_s=each.ended_s + offset_s,
        )
        for each in attempts
    )


class ObservedRecord(LinesRecord):
    """The statements of a cell, followed by the iterations of its loops. It has no values of the user.

    Attributes:
        loops: The iterations of each fan-out.
        assigned: The variables whose last writers have had their turn.
        writers: For each variable, the row of the last statement that has begun and writes it.
        batches: The step that runs the iteration in each row, unless the notebook does.
        progress: That of the loop or the `map` that the cell is running. None: there is none.
        iterations: How many iterations of the parallel loops that have ended are done, and how many they have.
        kept_calls: How many slow calls in the notebook came from the cache, and how many it has now.
        verdict: What the cell has gained from these. None: it does not say.
        unsent: Why no node has made the call of a statement, by its row.
        hint: A further remark for the header. May be empty.
    """

    def __init__(
        self,
        statements: Sequence[Statement],
        states: Sequence[StepState],
        loops: Sequence[ObservedLoop],
        began_at: float,
        calls: Sequence[ObservedCall] = (),
    ) -> None:
        self._lines: dict[str, CellLine] = {each.name: each.caption for each in statements}
        super().__init__(StepTable.growing(), nodes=(NOTEBOOK,), began_at=began_at, cell=CellLines(self._lines))
        self.loops: dict[str, IterationsRecord] = {}
        self.item_results: dict[str, Cells] = {}
        self.writers: dict[str, int] = {}
        self.assigned: set[str] = set()
        self.batches: dict[int, LoggedBatch] = {}
        self.unlisted: dict[int, Counter[StepStatus]] = {}
        self.progress: ProgressLine | None = None
        self.iterations = 0, 0
        self.kept_calls = 0, 0
        self.verdict: Verdict | None = None
        self.hint = ""
        self.unsent: Mapping[int, str] = {}
        self._statements = len(statements)
        for statement, state in zip(statements, states, strict=True):
            row = self.table.append(statement.name, FunctionName(statement.code), statement.needs, ())
            self.table.set(row, state)
            for name in statement.writes:
                if state.started_s is not None or state.status.succeeded or name not in self.writers:
                    self.writers[name] = row
        ended = [state.ended_s is not None or state.status.succeeded for state in states]
        self.assigned = {name for name, row in self.writers.items() if ended[row]}
        for call in calls:
            self._add_call(call, statements[call.statement], states[call.statement])
        for loop in loops:
            if loop.iterations.logged:
                self._add_loop(loop, statements[loop.statement], loop.iterations.log.began_at - began_at)
        self.collectors = set(self._collectors(loops))
        self.nodes = tuple(dict.fromkeys([NOTEBOOK, *filter(None, self.table.node)]))

    @property
    def headline(self) -> str:
        """What the header says. It counts statements and all iterations, of which only some are steps."""
        if self.progress is not None:
            return self.progress.headline
        counts = self.statement_counts
        if self.status is RunStatus.RUNNING:
            done = sum(count for status, count in counts.items() if status.succeeded)
            return f"{done:,} of {counted(self._statements, 'statement')} done"
        states = ", ".join(f"{counts[status]:,} {status}" for status in StepStatus if counts[status])
        text = f"{counted(self._statements, 'statement')}: {states}"
        hits, calls = self.kept_calls
        if calls:
            text += f" · {counted(calls, 'call')} " + (f"({hits:,} cached)" if hits else "kept")
        done, total = self.iterations
        if self.verdict is not None:
            return f"{text} · {self.verdict.counts}"
        if self.status is not RunStatus.DONE and done < total:
            return f"{text} · {done:,} of {counted(total, 'iteration')} done"
        return f"{text} · {counted(done, 'iteration')}" if done else text

    @property
    def statement_counts(self) -> Counter[StepStatus]:
        """The number of statements by status."""
        return Counter(self.table.status[: self._statements])

    @property
    def totals(self) -> list[int]:
        """The number of all iterations of each loop, as far as it is known."""
        return [
            len(self.members(StepName(name))) + others.total()
            for name, others in zip(self.loops, self.unlisted.values(), strict=True)
        ]

    def has_succeeded(self, row: int) -> bool:
        """Whether a statement has a result, if only that of `on_error`."""
        return self.table.status[row].succeeded or row in self.table.fallback

    def variables_of(self, row: int) -> list[str]:
        """Return the variables that still have the value which a statement has given them."""
        return [name for name, writer in self.writers.items() if writer == row]

    def is_statement(self, row: int) -> bool:
        """Whether a step is a statement, and no iteration."""
        return self.table.names[row] in self._lines

    def lacks_result(self, row: int) -> bool:
        """Whether a step is a statement that has left no variable."""
        return self.is_statement(row) and not self.variables_of(row)

    def why_there(self, row: int) -> str:
        """Return why a statement has run in the notebook, or on a node. Empty: that is not known."""
        table = self.table
        if row not in self.unsent or table.started_s[row] is None:
            return ""
        if table.node[row] != NOTEBOOK:
            return "a node has made its call while the notebook ran the lines above it"
        if why := self._lines[table.names[row]].why_whole:
            return why
        if any(need >= self._statements and table.node[need] != NOTEBOOK for need in table.needs[row]):
            return "nodes have made its slow calls, and the notebook has done the rest"
        if (ended_s := table.ended_s[row]) is not None and ended_s - (table.started_s[row] or 0.0) < BRIEF_S:
            return "it is too brief for a node"
        return self.unsent[row]

    def small_results(self) -> dict[str, object]:
        """Return what the logs of the loops have of the results of their items, by fan-out."""
        found: dict[str, object] = {}
        for name, iterations in self.loops.items():
            rows = [iteration.results or {} for _, iteration in iterations.logged]
            is_single = all(cells.keys() <= {"result"} for cells in rows)
            found[name] = [cells.get("result") for cells in rows] if is_single else rows
        return found

    def _collectors(self, loops: Sequence[ObservedLoop]) -> Iterator[int]:
        table = self.table
        of_loops: dict[int, list[tuple[float, float]]] = {}
        for loop in loops:
            if len(loop.iterations.logged) == loop.iterations.total:  # Otherwise, only its statement has all its time.
                began_s = loop.iterations.log.began_at - (self.began_at or 0.0)
                of_loops.setdefault(loop.statement, []).append((began_s, began_s + loop.iterations.now_s))
        for row in range(self._statements):
            parts = [need for need in table.needs[row] if need >= self._statements]
            if not parts or (started_s := table.started_s[row]) is None:
                continue
            spans = of_loops.get(row, [])
            for part in filter(self.is_statement, parts):
                if (part_s := table.started_s[part]) is not None:
                    spans.append((part_s, table.known_s[part] or part_s))
            ended_s = table.ended_s[row]
            if ended_s is None:
                is_collector = row in of_loops
            else:
                is_collector = covered_s(spans, started_s) >= _MOSTLY * (ended_s - started_s)
            if is_collector:
                yield row

    def _add_call(self, call: ObservedCall, statement: Statement, of_statement: StepState) -> None:
        table = self.table
        offset_s = max(0.0, call.began_at - (self.began_at or 0.0))  # It can leave just before the first line begins.
        state = shifted(call.state, offset_s)
        if not (state.status.succeeded or state.status is StepStatus.RUNNING):
            return  # The notebook may yet make the call.
        if call.is_reused:
            state = StepState(status=StepStatus.REUSED)
        if call.is_whole:
            if of_statement.status.succeeded or not of_statement.status.ended:
                table.set(call.statement, state)
            return
        name = StepName(call.code)
        if name in self._lines:
            name = StepName(f"{name} ({len(table)})")
        self._lines[name] = CellLine(statement.caption.place, call.code, title=call.code)
        row = table.append(name, FunctionName(call.code), statement.needs, ())
        table.set(row, state)
        needs = list(table.needs)
        needs[call.statement] = (*needs[call.statement], row)
        table.needs = needs

    def _add_loop(self, loop: ObservedLoop, statement: Statement, offset_s: float) -> None:
        table = self.table
        iterations = loop.iterations
        name = iterations.log.title
        if name in self._lines:  # Several lines call the function that has the loop, or one line has several loops.
            name = f"{name} ({len(self.loops) + 1})"
        self.loops[name] = iterations
        steps = tuple([StepName(f"{name}[{number}]") for number, _ in iterations.logged])
        for step, (_, iteration) in zip(steps, iterations.logged, strict=True):
            self.item_results[step] = iteration.results or {}
        count = len(steps)
        rows = range(len(table), len(table) + count)
        table.extend(steps, [FunctionName(loop.code)] * count, [statement.needs] * count, [()] * count)
        _copy_rows(iterations.table, table, rows.start, offset_s)
        self.batches |= {row: each.batch for row, (_, each) in zip(rows, iterations.logged, strict=True) if each.batch}
        self.unlisted[rows.start] = _unlisted(iterations)
        needs = list(table.needs)
        needs[loop.statement] = (*needs[loop.statement], *rows)
        table.needs = needs
        self.add_groups([Group(name, steps, iterations.groups[0].parameters)])

        rest = self._lines[statement.name]
        repeats = f"shown: the last of {loop.executions:,} loops" if loop.executions > 1 else ""
        below = "; ".join(filter(None, (rest.below, repeats)))
        self._lines[statement.name] = replace(rest, below=below, stages=(*rest.stages, (name,)))
        label = statement.writes[0] if statement.writes else loop.code
        self._lines[name] = CellLine(rest.place, label, loop.code, loop.code, is_stage=True)


def _unlisted(iterations: IterationsRecord) -> Counter[StepStatus]:
    """Count the iterations that have no row, because they were not sent yet or the log is full."""
    log = iterations.log
    done = log.done
    others = max(0, iterations.total - len(iterations.logged))
    ended = min(others, done - sum(number < done for number, _ in iterations.logged))
    cached = min(ended, max(0, log.cached - iterations.count(StepStatus.CACHED)))
    rest = StepStatus.WAITING if iterations.status is RunStatus.RUNNING else StepStatus.CANCELLED
    return +Counter({StepStatus.DONE: ended - cached, StepStatus.CACHED: cached, rest: others - ended})


def _copy_rows(source: StepTable, table: StepTable, first: int, offset_s: float) -> None:
    """Fill the last rows of a table with iterations, whose times count from the start of their loop."""
    for name in ("status", "node", "attempts"):
        getattr(table, name)[first:] = getattr(source, name)
    for name in _TIMES:
        getattr(table, name)[first:] = [None if at_s is None else at_s + offset_s for at_s in getattr(source, name)]
    for name in ("failure", "usage", "cache", "waits_for", "fallback", "printed"):
        getattr(table, name).update((first + row, value) for row, value in getattr(source, name).items())
    for row, attempts in source.earlier.items():
        table.earlier[first + row] = _shifted_attempts(attempts, offset_s)

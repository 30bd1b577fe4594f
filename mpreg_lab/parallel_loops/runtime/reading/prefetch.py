"""Reads the items of a loop ahead of their turn, and runs its `before` lines for them.

Each item that has left its iterator gets its turn, in order, even if it cannot be sent. What the iterator and the
`before` lines print or raise is kept until that turn. The states of random generators are saved before each draw, so
that the draws of iterations that never get their turn can be undone. Inputs that can change are marked when they are
read, and `first_changed` compares them at their turn.
"""

from __future__ import annotations

import copy
import io
import math
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.cells.reading import kinds
from mpreg_lab.engine.items.source import has_iterator
from mpreg_lab.engine.output import current_output
from mpreg_lab.parallel_loops.analysis.accesses import GENERATORS, Cost
from mpreg_lab.parallel_loops.analysis.compiling import compile_expression, compile_statement, input_name
from mpreg_lab.parallel_loops.analysis.jumps import SKIP, STOP
from mpreg_lab.parallel_loops.reasons import Cause, Reason, unreadable
from mpreg_lab.parallel_loops.runtime.preparing.preparation import Prepared
from mpreg_lab.parallel_loops.worker.places import is_constant
from mpreg_lab.parallel_loops.worker.rows import Row, RowReader, is_same_constant
from mpreg_lab.parallel_loops.worker.work import InVariables
from mpreg_lab.support.patches import Patch
from mpreg_lab.values.comparing.fingerprint import Fingerprint, fingerprint, only_references
from mpreg_lab.values.comparing.lasting import LastingFingerprints
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.copies.copying import SubmittedMemo, copied
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.workflow.steps.blocks import generator_states

from .draws import Draws, RanAhead
from .forecast import Forecast
from .lazy_items import LazySource
from .shared_items import SharedItems

_ITEM_REUSED = Reason(0, "gets its items from a generator that changes them later", Cause.ITEMS)


@dataclass(frozen=True)
class _Unfitted:
    """The mark of a model that each iteration fits anew. Only its parameters must stay as they were read."""

    digest: bytes


@dataclass(slots=True)
class Iteration:
    """An iteration that has been read.

    Attributes:
        variables: Those of the `for`.
        position: The number of items of the outermost loop up to this one.
        inputs: The variables and the values that were computed ahead, as the notebook has them.
        sent: What stands for them on the node. None: the iteration cannot be sent.
        marks: The state of the inputs that may be different by its turn: a fingerprint, a row or a constant.
        ahead: Its `before` lines whose place the replay has not reached, in order.
    """

    variables: dict[str, Any]
    position: int
    printed: str = ""
    inputs: dict[str, Any] = field(default_factory=dict)
    sent: dict[str, Any] | None = None
    marks: dict[str, Any] = field(default_factory=dict)
    ahead: list[RanAhead] = field(default_factory=list)
    size_bytes: int = 0
    fingerprints: LastingFingerprints | None = None

    def fingerprint_of(self, value: Any) -> Fingerprint:
        """Return a fingerprint that can be compared with the others of this iteration."""
        if self.fingerprints is None:
            self.fingerprints = LastingFingerprints(is_strict=True)
        return self.fingerprints(value)


class Prefetcher:
    """Reads iterations until the items end, or until one of them must run in the notebook.

    Args:
        items: Yields the position and the variables of each iteration.
        source: None unless code of the user or of a library makes the items.
        is_predicted: Whether they are only a prediction of the real ones.
        expected: Their number, which may be an estimate. None: it is not known.

    Attributes:
        waiting: The iterations that have been read, and have not had their turn. `unsent` has the last of them.
        waiting_bytes: The size of their inputs, and `item_bytes` that of the latest.
        source_s: The processor time of the code that makes the items, and of the `before` lines.
        libraries: The packages that the inputs use.
        error: The exception of `items`, which is raised when its turn has come.
        reason: Why reading has ended early.
        overtaken: What reading ahead has changed for the iterations that were waiting.
        last_words: What the code that makes the items has printed after the last one.
    """

    def __init__(
        self,
        prepared: Prepared,
        items: Iterator[tuple[int, dict[str, Any]]],
        *,
        source: LazySource | None,
        is_predicted: bool,
        expected: int | None,
    ) -> None:
        self._prepared = prepared
        self._items = items
        self.source = source
        self._is_lazy = source is not None
        if source is not None:
            source.begin()
        self.overtaken: Reason | None = None
        self._is_predicted = is_predicted
        self.error: Exception | None = None
        self.reason: Reason | None = None
        self.has_ended = False
        self.last_words = ""
        division = prepared.division
        self._variables = variables = division.variables
        self._namespace = namespace = prepared.context.scope.variables
        self.lookups = {name: compile_expression(node, prepared.origin) for name, node in division.lookups.items()}
        origin = prepared.origin
        nodes = origin.with_kept_calls([line.node for line in division.before])
        self._lines = [
            (line, compile_statement(node, origin)) for line, node in zip(division.before, nodes, strict=True)
        ]
        self._scope = dict(namespace) if self._lines or self.lookups else {}
        self._forecasts = [Forecast(growing, prepared.origin) for growing in division.growing]
        self._counters = sorted(
            {name for line in division.before for name in line.accesses.assigns} & {*variables.carried}
        )
        # The statements in the notebook fit the model itself, so the nodes get it as it is now.
        self._models = {name: copy.deepcopy(namespace[name]) for name in variables.models}
        self._refitted = {name for name in prepared.targets if variables.is_fitted_first(name)}
        self._drawn = [GENERATORS[name] for name in variables.generators if name in GENERATORS]
        self._shared = SharedItems(prepared)
        self.draws = Draws(namespace)
        self._known_code: dict[int, Any] = {}
        self._last: Iteration | None = None
        self._rows = RowReader()
        # The keys of cached iterations have the Series.
        self._sends_rows = not prepared.options.cache
        self._expected = expected
        self._count = 0
        self.waiting: deque[Iteration] = deque()
        self.unsent: deque[Iteration] = deque()
        self.waiting_bytes = 0
        self.item_bytes = 0
        self.source_s = 0.0
        self.libraries: set[str] = set()

    @property
    def is_over(self) -> bool:
        """Whether no further iteration will be read."""
        return self.has_ended or self.reason is not None

    @property
    def unread(self) -> int | None:
        """The number of further iterations. None: it is not known."""
        if self.is_over:
            return 0
        return None if self._expected is None or self._count > self._expected else self._expected - self._count

    @property
    def code(self) -> list[Any]:
        """The functions and classes of the user in the inputs so far."""
        return list(self._known_code.values())

    def read_ahead(self, count: int, most_bytes: float = math.inf) -> None:
        """Read until so many iterations are unsent, or until at least two are and the new ones are this large."""
        if len(self.unsent) < count and not self.is_over:
            self.draws.compare()
            self._read_up_to(count, most_bytes + self.waiting_bytes)
            self.draws.expect_no_change()

    def _read_up_to(self, count: int, most_bytes: float) -> None:
        while len(self.unsent) < count and not self.is_over:
            if self.waiting_bytes > most_bytes and len(self.unsent) > 1:
                return
            iteration = self._read()
            if iteration is None:
                return
            self._count += 1
            self.waiting.append(iteration)
            self.item_bytes = iteration.size_bytes
            self.waiting_bytes += iteration.size_bytes
            if iteration.sent is not None:
                self.unsent.append(iteration)

    def end_turn(self) -> None:
        """Forget the first of the waiting iterations."""
        self.waiting_bytes -= self.waiting.popleft().size_bytes

    def _read(self) -> Iteration | None:
        try:
            iteration = self._next_lazily() if self._is_lazy else self._next()
        except Exception as error:  # noqa: BLE001  # It is the user's, and is raised later.
            self.error = error
            iteration = None
        if iteration is None:
            self.has_ended = True
        elif self.reason is None:
            try:
                self._complete(iteration)
            except Exception as error:  # noqa: BLE001  # The item has left its iterator, and must still get its turn.
                self.undo([iteration])
                self.reason = unreadable(error)
        return iteration

    def _next(self) -> Iteration | None:
        found = next(self._items, None)
        return None if found is None else Iteration(found[1], found[0])

    def _next_lazily(self) -> Iteration | None:
        states = fingerprint(generator_states(self._drawn)).digest if self._drawn else b""
        assert self.source is not None
        with _printing() as printed, self.source.watching():
            began_s = runtime.thread_time()
            try:
                iteration = self._next()
            except Exception as error:  # noqa: BLE001  # The contexts would assign to it, which a frozen one refuses.
                self.error = error
                iteration = None
            finally:
                self.source_s += runtime.thread_time() - began_s
                self.last_words = printed.getvalue()
        if iteration is not None:
            iteration.printed, self.last_words = self.last_words, ""
        if self._drawn and fingerprint(generator_states(self._drawn)).digest != states:
            self.reason = Reason(
                0, "draws from the same global generator as the code that makes its items", Cause.ITEMS
            )
        if self._last is not None and self.keep_as_read(self._last):
            self.reason = _ITEM_REUSED
        if (change := self.source.change_so_far(has_ended=iteration is None)) is not None:
            self.reason = change
            self.overtaken = change if self._count else None
        self._last = iteration
        return iteration

    def keep_as_read(self, iteration: Iteration) -> bool:
        """Give an iteration the copies of its items if their generator has changed them. Return whether it has."""
        sent = iteration.sent or {}
        names = [name for name in iteration.marks if name in iteration.variables and name in sent]
        changed = [name for name in names if self._has_changed(iteration, name, iteration.variables[name])]
        if not changed or not self._is_lazy or any(type(sent[name]) is InVariables for name in changed):
            return False
        for name in changed:
            value = sent[name].series() if type(sent[name]) is Row else sent[name]
            iteration.variables[name] = iteration.inputs[name] = value
            del iteration.marks[name]
        return True

    def _complete(self, iteration: Iteration) -> None:
        inputs = iteration.inputs = dict(iteration.variables)
        if self._scope:
            began_s = runtime.thread_time()
            try:
                self._run_ahead(iteration)
                self.source_s += runtime.thread_time() - began_s
            except Exception as error:  # noqa: BLE001  # The notebook runs this iteration, and raises it again if it must.
                self.undo([iteration])
                self.reason = Reason(0, f"needs a value that does not exist yet ({type(error).__name__})")
                return
        sent = inputs
        # With one memo, two variables of the `for` that are one object stay one.
        memo = SubmittedMemo() if self._is_lazy and self._prepared.compares_identities else None
        for name, value in inputs.items():
            if is_constant(value):
                iteration.size_bytes += estimated_bytes(value)
                if name in self.lookups or (self._is_predicted and name in iteration.variables):
                    iteration.marks[name] = value
                if self._prepared.compares_identities and (stand_in := self._shared.stand_in(value)):
                    sent = sent | {name: stand_in}
            elif name not in self._prepared.division.work.reads and kinds.is_figure(value):
                sent = sent | {name: None}  # As in `zip(axes, sizes)`. Only the notebook draws on it.
            else:
                sent = sent | {name: self._to_send(iteration, name, value, memo)}
        if self.reason is not None:
            self.undo([iteration])
            return
        iteration.sent = sent | self._models
        if self._models:
            iteration.inputs = inputs | {name: self._namespace[name] for name in self._models}

    def _to_send(self, iteration: Iteration, name: str, value: Any, memo: SubmittedMemo | None) -> Any:
        """Note the state of an input that is an object, and return what is sent for it."""
        prepared = self._prepared
        stand_in = self._shared.stand_in(value)
        if stand_in is None and self._sends_rows and (row := self._rows.read(value)) is not None:
            if name in iteration.variables or name in self.lookups:
                iteration.marks[name] = row
            iteration.size_bytes += row.size_bytes
            self.libraries.add("pandas")
            return row
        if name in iteration.variables and (reason := self._why_not_further(name, value)) is not None:
            self.reason = reason
            return value
        found = iteration.fingerprint_of(value)
        if iteration.fingerprints is not None and iteration.fingerprints.has_sets:
            self.reason = self.reason or prepared.ordered_set_in([(name, value)], found.references)
        self.reason = self.reason or prepared.library_settings.missing_for(found.libraries)
        iteration.size_bytes += found.size_bytes
        self.libraries |= found.libraries
        is_redone = name in self._refitted and kinds.forgets_fits(value)
        if (name in iteration.variables or name in self.lookups) and not is_redone:
            iteration.marks[name] = found
        elif name in iteration.variables and self._is_lazy:
            iteration.marks[name] = _Unfitted(fingerprint(kinds.without_fits(value)).digest)
        if found.unknown and not (prepared.context.on_threads or prepared.options.independent):
            self.reason = Reason(
                0, f"has a {found.unknown} in {name!r}, which cannot be checked for changes", Cause.CHECK
            )
        for code in found.references:
            self._check_code(name, code)
            if self.source is not None and getattr(code, "__closure__", None) and self.source.can_change(code):
                text = f"has a function in {name!r} whose variables the next item may change"
                self.reason = Reason(0, text, Cause.DEPENDENT)
        if stand_in is not None:
            return stand_in
        self.reason = self._shared.why_not_sent(name, value) or self.reason
        if self._is_lazy and name in iteration.variables:
            return copied(value, SubmittedMemo() if memo is None else memo)
        return value

    def _why_not_further(self, name: str, item: Any) -> Reason | None:
        """Return why the next item must not be read before the iteration of this one has run."""
        if has_iterator(item):
            return Reason(0, f"has an iterator in {name!r}, which the next item may advance", Cause.DEPENDENT)
        source = self.source
        if source is not None and source.keeps(item) and name in self._variables.changed:
            return Reason(0, f"changes {name!r}, which the iterator of the loop still uses", Cause.DEPENDENT)
        return None

    def _check_code(self, name: str, code: Any) -> None:
        """Read the functions and classes in an item, which the division has not seen."""
        if id(code) in self._known_code:
            return
        self._known_code[id(code)] = code
        variables = self._variables
        accesses = variables.reader.of_value(code)
        inside = set() if self._prepared.is_comprehension else variables.assigned | variables.given
        late = inside | variables.models | variables.carried.keys()
        for shared in sorted((accesses.reads & late) | accesses.changes | accesses.rebinds):
            self.reason = Reason(0, f"calls code in {name!r} that uses {shared.strip('<>')!r}", Cause.GLOBAL)
        if self.reason is None and self._prepared.changing:
            # The loop may have the same object under another name, as a parameter of its function.
            for part in Parts(only_references).add("", code).found:
                if part.is_variable and not self._prepared.leaves_alone([part.value]):
                    self.reason = Reason(0, f"calls code in {name!r} that uses {part.name!r}", Cause.GLOBAL)

    # --- the lines that run ahead ---

    def _run_ahead(self, iteration: Iteration) -> None:
        scope, inputs = self._scope, iteration.inputs
        scope.update(inputs)
        for name, code in self.lookups.items():
            scope[name] = inputs[name] = eval(code, scope)  # noqa: S307  # It is a part of the user's cell.
        for forecast in self._forecasts:
            inputs.update(forecast.lookups(scope))
            scope.update(inputs)
        # One that the body assigns before its use has no value yet in the first iteration.
        inputs |= {name: scope[name] for name in self._counters if name in scope}
        for line, code in self._lines:
            states = self.draws.states(line.accesses.reads & self._variables.generators)
            iteration.ahead.append(RanAhead("", states))
            if line.cost is Cost.HEAVY or line.accesses.in_functions:
                with _printing() as printed:
                    exec(code, scope)  # noqa: S102
                iteration.ahead[-1] = RanAhead(printed.getvalue(), states)
            else:
                exec(code, scope)  # noqa: S102
            for name in line.accesses.assigns:
                inputs[input_name(line, name)] = scope[name]
                if name.startswith((STOP, SKIP)) and scope[name]:
                    self.has_ended = name.startswith(STOP)
                    return
        for forecast in self._forecasts:
            forecast.add(inputs)

    def undo(self, iterations: Sequence[Iteration]) -> None:
        """Give the generators the states that they had before the first draw of these iterations."""
        self.draws.undo([iteration.ahead for iteration in iterations])

    @contextmanager
    def in_turn(self, *, draws_again: bool) -> Iterator[None]:
        """See `Draws.turn`, for the first waiting iteration. Reading ends if the later ones have wrong numbers."""

        def later() -> Iterator[list[RanAhead]]:
            return (iteration.ahead for iteration in islice(self.waiting, 1, None))

        with self.draws.turn(self.waiting[0].ahead, later, draws_again=draws_again):
            yield
        if name := self.draws.outdated:
            in_work = Reason(0, f"draws from {name.strip('<>')!r} in a line that would run in parallel", variable=name)
            self.reason = in_work if draws_again else drawn_in_order(name)

    def _has_changed(self, iteration: Iteration, name: str, value: Any) -> bool:
        """Whether a value differs from that of an input when it was read."""
        noted = iteration.marks[name]
        if type(noted) is Row:
            return not noted.equals(self._rows.read(value))
        if type(noted) is _Unfitted:
            return noted.digest != fingerprint(kinds.without_fits(value)).digest
        if type(noted) is Fingerprint:
            return noted.digest != iteration.fingerprint_of(value).digest
        return not is_same_constant(noted, value)

    def are_unsent_as_read(self) -> bool:
        """Whether the objects that would be sent for the items are still as they were."""
        for iteration in self.unsent:
            for name, value in (iteration.sent or {}).items():
                is_original = name in iteration.marks and value is iteration.inputs[name]
                if is_original and self._has_changed(iteration, name, value):
                    return False
        return True

    def first_changed(self, iteration: Iteration, actual: Mapping[str, Any] | None) -> str:
        """Return an input that is not as it was read, now that the earlier iterations have ended. Empty: none."""
        variables = iteration.variables if actual is None else actual
        if self.lookups:
            self._scope.update(variables)
        for name in iteration.marks:
            try:
                value = eval(self.lookups[name], self._scope) if name in self.lookups else variables[name]  # noqa: S307
            except Exception:  # noqa: BLE001  # The notebook runs this iteration, and raises it again.
                return name
            if self._has_changed(iteration, name, value):
                return name
            if name in self.lookups and not is_constant(value):
                iteration.inputs[name] = value
        return ""


def drawn_in_order(name: str) -> Reason:
    """Return the reason for a draw that no text shows, from a generator of `Draws`."""
    generator = f"the generator of {GENERATORS[name]}" if name in GENERATORS else repr(name)
    return Reason(0, f"draws from {generator} in several lines, which must keep their order", variable=name)


@contextmanager
def _printing() -> Iterator[io.StringIO]:
    """Collect what this thread prints. The stream stays in place, because a generator may save it or replace it."""
    printed = io.StringIO()
    threads = [runtime.current_thread()]

    def collecting(original: Callable[[str], int]) -> Callable[[str], int]:
        def write(text: str) -> int:
            is_ours = runtime.current_thread() in threads and current_output() is None
            return printed.write(text) if is_ours else original(text)

        return write

    with ExitStack() as cleanup:
        if hasattr(sys.stdout, "__dict__"):
            patch = Patch(sys.stdout, "write", collecting)
            patch.apply()
            cleanup.callback(patch.undo)
            cleanup.callback(threads.clear)  # Other code may have kept this `write`.
        yield printed

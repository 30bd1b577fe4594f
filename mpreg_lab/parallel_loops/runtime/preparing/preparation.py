"""Divides a loop with the variables that exist when it is about to be sent, and makes the function for the nodes.

The text alone cannot show that two names refer to one object, or that a value cannot be checked for changes. So the
loop is divided again with each such finding, until none is left or no work remains.

A `Prepared` holds only while the variables that the work reads are unchanged. `changed_here` tells whether they are,
and a loop is prepared anew for each parallel run.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import cached_property
from types import FunctionType, ModuleType
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.cells.reading import kinds
from mpreg_lab.cells.reading.process_uses import ProcessUses
from mpreg_lab.cells.reading.set_flow import SetFlow, may_make_sets
from mpreg_lab.cells.reading.set_search import makes_sets, sets_in
from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.engine.calling.loop_batches import CHECKS_ITSELF
from mpreg_lab.engine.items.reach import Reach
from mpreg_lab.engine.settings.library_values import libraries_of
from mpreg_lab.engine.settings.open_contexts import open_contexts
from mpreg_lab.engine.settings.process_marks import ProcessMarks
from mpreg_lab.engine.tracking.unseen import uses_clock
from mpreg_lab.engine.tracking.watch import are_observed, paths_for_native_code
from mpreg_lab.parallel_loops.analysis.accesses import FIGURE, FOLDERS, GENERATORS, is_own_function, is_trivial
from mpreg_lab.parallel_loops.analysis.compiling import PLAN, RUN, Origin, compile_work, earlier_input_names
from mpreg_lab.parallel_loops.analysis.division import (
    DividedLoop,
    LoopPart,
    divide,
    lines_in,
    sets_module,
    times_both_parts,
)
from mpreg_lab.parallel_loops.analysis.kept_handles import kept_handle
from mpreg_lab.parallel_loops.analysis.liveness import bound_by
from mpreg_lab.parallel_loops.analysis.overtaking import passes_guarded_line
from mpreg_lab.parallel_loops.analysis.rewriting import ADD, NAMED
from mpreg_lab.parallel_loops.analysis.variables import LoopContext, figures_among
from mpreg_lab.parallel_loops.reasons import Cause, Reason
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.parallel_loops.worker import work
from mpreg_lab.support.warning_filters import current_log
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.comparing.reached_variables import variables_in
from mpreg_lab.values.comparing.shallow import only_code
from mpreg_lab.values.comparing.snapshots import SharedWalks
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.identity_tests import compares_identities
from mpreg_lab.values.payload import CannotTravelError
from mpreg_lab.workflow.steps.blocks import STANDS_FOR, with_globals

from .library_settings import LibrarySettings
from .seed_streams import seeds_of_user
from .sent_work import SentWork
from .shared_tables import shared_table
from .unsent_state import active_patch, remembered_draw, unsent_need

_MAY_HAVE_EFFECT = re.compile(
    "open|write|save|dump|export|to_|copy|exec|sql|commit|insert|update|delete|drop|merge|connect|subprocess|system"
    "|^run$|^call$|^check_|^post$|^put$|^patch$|File|Dataset|Store",
    re.I,
)
"""The source code of a loop is only read for effects if it has such a name. That takes several milliseconds."""


class StaysError(Exception):
    """A loop must run in order."""

    def __init__(self, reason: Reason) -> None:
        super().__init__(reason.text)
        self.reason = reason


def reason_of(division: DividedLoop) -> Reason:
    """Return why the slowest line that is no work runs in the notebook."""
    ordered = [line for line in lines_in(division.lines) if line.part is not LoopPart.WORK]
    line = division.slowest_in_order or next(iter(ordered), None)
    if line is None or line.reason is None:
        return Reason(0, "has no line that could run in parallel")
    return line.reason


def why_in_order(division: DividedLoop, *, is_forced: bool = False) -> Reason | None:
    """Return why a division gains nothing.

    Args:
        is_forced: Whether any work is enough.
    """
    if (reason := division.late_break or sets_module(division) or times_both_parts(division)) is not None:
        return reason
    ordered = [line for line in lines_in(division.lines) if line.part is LoopPart.AFTER]
    has_work = any(line.part is LoopPart.WORK or line.hoisted for line in lines_in(division.lines))
    is_comprehension = division.variables.context.scope.is_comprehension
    whole = division.variables.whole
    for name in sorted(whole.in_functions | whole.in_methods) if NAMED in whole.reads else ():
        if name in whole.assigns:
            return Reason(0, f"calls code that reads {name!r} as a global variable", Cause.GLOBAL)
    # The variables of a comprehension do not exist in the notebook.
    if not has_work or (is_comprehension and not all(line.only_stores for line in ordered)):
        return reason_of(division)
    return None if is_forced or division.is_worthwhile else reason_of(division)


class Prepared:
    """A loop that is ready to be sent. Raises StaysError if it must run in order.

    Args:
        levels: The loop, and those inside it whose iterations are sent one by one.
        is_one_call: Whether it stands for a single call, which has no iterations that could share something.

    Attributes:
        outer: The variables that the work reads.
        shared: The addresses of the objects in them.
        changing: The addresses of the objects that the statements in the notebook change.
        identities: See `Reach`, for the variables of the work.
        earlier_names: See `Hints`.
        function: What the nodes call.
        walks: Those of its variables. They hold for as long as `changed_here` finds nothing.
        check_s: How long it has taken to read the variables of the work.
    """

    def __init__(
        self,
        levels: list[ast.For],
        context: LoopContext,
        options: CellOptions,
        origin: Origin,
        *,
        is_one_call: bool = False,
    ) -> None:
        self.walks = SharedWalks()
        with self.walks.in_use():
            self._prepare(levels, context, options, origin)
            if not is_one_call and (reason := self._ordered_effect()) is not None:
                raise StaysError(reason)

    def _prepare(self, levels: list[ast.For], context: LoopContext, options: CellOptions, origin: Origin) -> None:
        # First, because the patch can replace a function that sending needs.
        if (reason := active_patch(context.scope, origin.file)) is not None:
            raise StaysError(reason)
        self.levels = levels
        self.is_in_function = bool(getattr(origin.line, "function", ""))
        self.options = options
        self.origin = origin
        self.targets = {name for level in levels for name in bound_by(level.target)}
        self.is_comprehension = context.scope.is_comprehension
        figures = [figures_among(level.target, level.iter, context.scope.variables) for level in levels]
        context = replace(context, figures=set().union(*figures))
        while True:
            self.context = context
            self.division = divide(levels[-1].body, self.targets, context)
            if (reason := why_in_order(self.division, is_forced=options.always)) is not None:
                raise StaysError(reason)
            self.outer = self._values(self.division.work.reads)
            found = self._other_names() or self._in_open_context() or self._incomparable() or self._ordered_sets()
            if not found:
                break
            if found.keys() <= context.learned.keys() or not found.keys() <= self.division.variables.whole.reads:
                raise StaysError(Reason(0, next(iter(found.values())), Cause.CHECK))
            context = replace(context, learned={**context.learned, **found})
        self._check_modules_and_classes()
        self._check_recorded_warnings()
        self.function = self._function()
        if options.cache and not options.for_whole_loop and self._only_calls_can_be_cached():
            raise StaysError(Reason(0, "uses the date or the time, so only its calls can be cached", Cause.SETTING))
        self.earlier_names = earlier_input_names(self.division) if options.cache else ()
        globals_ = context.scope.notebook
        libraries = self.libraries | self._imported_by_work()
        self._check_imports_in_contexts()
        if self.is_in_function and (name := kept_handle(self.levels[0], self._own_functions())):
            raise StaysError(Reason(0, f"keeps the result of {name}(), which belongs to its process", Cause.RESULT))
        if not (context.on_threads or options.independent) and (reason := self._state_of_process()):
            raise StaysError(reason)
        is_remote = not options.is_on_this_machine(globals_)
        self.library_settings = LibrarySettings(
            context.scope, origin.file, libraries, on_threads=context.on_threads, is_remote=is_remote
        )
        if (reason := self.library_settings.missing_for(libraries)) is not None:
            raise StaysError(reason)

    def _only_calls_can_be_cached(self) -> bool:
        """Whether the clock keeps the iterations out of the cache, but no function that they call."""
        called = [each for each in self._own_functions() if each is not self.function]
        if all(map(is_trivial, called)) or not uses_clock(Parts(only_references).follow(self.function)):
            return False
        return any(not is_trivial(each) and not uses_clock(Parts(only_references).follow(each)) for each in called)

    def _ordered_effect(self) -> Reason | None:
        """Return what the work does outside of its process that must keep its order."""
        options = self.options
        if not options.declares_independence and (table := shared_table(self.levels[0], self.division, self.function)):
            return Reason(0, f"reads and writes the table {table!r} of a database", Cause.CHECK)
        libraries = (self.libraries | self._imported_by_work()) - {"subprocess"}
        has_unseen_writers = not are_observed(libraries)
        if options.declares_independence and not has_unseen_writers:
            return None
        codes = [mentions(each.__code__) for each in (self.function, *self._own_functions())]
        names = {name for code in codes for name in (*code.names, *code.variables)}
        if not options.keeps_effects and not any(map(_MAY_HAVE_EFFECT.search, names)):
            return None
        from .ordered_effects import Rules, ordered_effect  # Most loops only compute.

        passes_line = passes_guarded_line(self.division)
        rules = Rules(options.keeps_effects, options.declares_independence, has_unseen_writers, passes_line)
        return ordered_effect(self.levels[0], self._work_nodes(), self.context.scope.variables, rules)

    def _check_imports_in_contexts(self) -> None:
        """Raise StaysError if the body of the loop itself imports a library whose state only the notebook has."""
        for library, state in () if self.options.independent else open_contexts().items():
            if library in self._imported_by_work():
                raise StaysError(Reason(0, f"may need {state}, and the nodes are outside of that", Cause.CHECK))

    def _state_of_process(self) -> Reason | None:
        """Return why the loop seems to need this process."""
        scope, file, memoized = self.context.scope, self.origin.file, self._check.memoized.values()
        if any(value is hash or value is id for value in self.outer.values()):  # As in `names.map(hash)`.
            return Reason(0, "uses id() or hash(), which give other answers in another process", Cause.CHECK)
        return remembered_draw(scope, memoized) or unsent_need(scope, file, self.levels[0], self._own_functions())

    def _values(self, names: Iterable[str]) -> dict[str, Any]:
        variables = self.division.variables
        namespace = self.context.scope.variables
        outer = [name for name in sorted(names) if name in namespace and not variables.is_inside(name)]
        return {name: namespace[name] for name in outer if name not in variables.models and name != ADD}

    def _read_ahead(self) -> dict[str, Any]:
        """Return the variables that the `before` lines read, except for their generators."""
        reads = {name for line in self.division.before for name in line.accesses.reads}
        return self._values(reads - self.division.variables.generators)

    def _other_names(self) -> dict[str, str]:
        """Return the variables of the work that share an object with one which the notebook changes."""
        variables = self.division.variables
        namespace = self.context.scope.variables
        changing: dict[str, set[int]] = {}
        self._changing = changing
        self._addresses: dict[str, set[int]] = {}
        self.identities: set[int] = set()
        for name in sorted((variables.changed | variables.models | variables.generators) & namespace.keys()):
            is_deep = name in variables.deep or name in variables.models
            if name not in variables.given:
                changing[name] = Reach([namespace[name]], is_deep=is_deep).addresses
        self.changing: set[int] = set().union(*changing.values())
        self.shared: set[int] = set()
        found = {}
        for name, value in (self.outer | self._read_ahead()).items():
            reach = Reach([value])
            addresses = self._addresses[name] = reach.addresses
            self.identities |= reach.identities
            self.shared |= addresses
            for other in changing:
                if not addresses.isdisjoint(changing[other]):
                    found[name] = f"uses {name!r}, which the loop changes through {other!r}"
        return found

    def _in_open_context(self) -> dict[str, str]:
        """Return the variables of the work that use a library whose state only the notebook has."""
        found = {}
        for library, state in () if self.options.independent else open_contexts().items():
            for name, value in self.outer.items():
                if library in libraries_of([value]):
                    found[name] = f"uses {name!r}, which may need {state}, and the nodes are outside of that"
        return found

    def _check_modules_and_classes(self) -> None:
        """Raise StaysError if the notebook changes what the work reads through the user's modules and classes."""
        parts = self._check.parts
        reached = {kind.__name__: {id(kind)} for kind in parts.references if isinstance(kind, type)}
        known = set(map(id, self.outer.values()))
        for part in parts.found:
            if part.is_variable and id(part.value) not in known and not part.attribute.startswith("__"):
                known.add(id(part.value))
                reach = Reach([part.value])
                reached[part.name] = reach.addresses
                self.shared |= reach.addresses
                self.identities |= reach.identities
        for name, addresses in reached.items():
            for other, changing in self._changing.items():
                if not addresses.isdisjoint(changing):
                    through = "" if name.rpartition(".")[2] == other else f" through {other!r}"
                    raise StaysError(Reason(0, f"uses {name!r}, which the loop changes{through}", Cause.SETTING))

    def _check_recorded_warnings(self) -> None:
        """Raise StaysError inside `catch_warnings(record=True) as log`. Nodes print their warnings."""
        log = current_log()
        if type(log) is not list or self.options.independent:
            return
        # Test runners record too, but into no variable of the user.
        for name, value in {**self.context.scope.notebook, **self.context.scope.variables}.items():
            if value is log:
                raise StaysError(Reason(0, f"changes {name!r} with each warning", Cause.CHECK))

    def _ordered_sets(self) -> dict[str, str]:
        """Return the variable of the work with a set whose order it would get wrong."""
        self._sets: SetFlow | None = None
        self._code_of_items = Parts(only_code)
        if not self._check.has_sets and not self._makes_sets():
            return {}
        values = [(part.name, part.value) for part in self._check.parts.found] if self._check.has_sets else []
        reason = self.ordered_set_in(values, ())
        if reason is not None and reason.variable not in self.outer:
            raise StaysError(reason)
        return {} if reason is None else {reason.variable: reason.text}

    def _work_nodes(self) -> list[ast.AST]:
        lines = lines_in(self.division.lines)
        return [node for line in lines for node in ([line.node] if line.part is LoopPart.WORK else line.hoisted)]

    def _makes_sets(self) -> bool:
        codes = (function.__code__ for function in self._check.own_functions)
        return may_make_sets(self._work_nodes()) or any(map(makes_sets, codes))

    def _returned_sets(self, flow: SetFlow) -> set[str | ast.AST]:
        """Return the sets that the work passes to the lines in the notebook."""
        lines = list(lines_in(self.division.lines))
        nodes = [*(node for line in lines for node in line.hoisted)]
        nodes += [ast.Name(name) for line in lines for name in line.sends]
        return {origin for node in nodes for origin, _ in flow.sets_of(node)}

    def ordered_set_in(self, values: list[tuple[str, Any]], code: Iterable[Any]) -> Reason | None:
        """Return why the work would get the order of a set in some values wrong. `code` has their classes."""
        if self.options.independent:
            return None
        known = len(self._code_of_items.references)
        references = self._code_of_items.follow(*code).references[known:]
        if self._sets is None:
            self._sets = SetFlow(self._work_nodes(), self.context.scope.variables, inherits=True)
            references += self._check.parts.references
        functions = list(filter(is_own_function, references))
        self._sets.add_functions(functions)
        given = (*values, *((function.__name__, function) for function in functions))
        for name, value in () if self.context.on_threads else given:  # Threads get the originals, but return copies.
            self._sets.add_variable(name, sets_in([value]))
        uses = self._sets.uses()
        process = ProcessUses([self.levels[0]], self.context.scope.variables, self._own_functions()) if uses else None
        of_texts = {use.node for use in process.of_sets(uses)} if process and not self.context.on_threads else ()
        # Otherwise, the order of a set that the work makes only matters if the notebook receives a copy of it.
        returned = self._returned_sets(self._sets) if uses else set()
        uses = [
            use
            for use in uses
            if use.node in of_texts
            or any(isinstance(each, str) or (use.has_positions and each in returned) for each in use.origins)
        ]
        name = ast.unparse(uses[0].node) if uses else ""
        text = f"uses the order of the set {name!r}, which differs on a node"
        return Reason(0, text, variable=name) if name else None

    def _own_functions(self) -> list[FunctionType]:
        parts = Parts(only_code).follow(self.function) if self.options.independent else self._check.parts
        return list(filter(is_own_function, parts.references))

    def _imported_by_work(self) -> set[str]:
        functions = [self.function, *self._own_functions()]
        return {module.partition(".")[0] for each in functions for _, module, _ in mentions(each.__code__).imports}

    def paths_for_native_code(self) -> list[str]:
        """Return the files that the work names, if it can use them unseen."""
        if self.options.independent:
            return []
        return paths_for_native_code(self._check.parts, self.function, self._imported_by_work())

    def read_by_body(self) -> dict[str, Any]:
        """Return the variables that the loop reads in any part, and does not change."""
        variables = self.division.variables
        names = variables.whole.reads - variables.carried.keys()
        # Code that has `self` can assign the variable "self.k".
        return self._values(names | {name.partition(".")[0] for name in names})

    def addresses_of(self, name: str) -> set[int]:
        """Return those of the objects in a variable."""
        known = self._addresses.get(name)
        return Reach([self.context.scope.variables[name]]).addresses if known is None else known

    def _incomparable(self) -> dict[str, str]:
        """Note the state of what the work reads, and return the variables of which that is not possible."""
        self._scope = self._own_scope()
        watched = {name: self._scope[name] for name in self.outer} | self._read_ahead()
        began_s = runtime.thread_time()
        self._check = ChangeCheck({} if self.options.independent else watched, is_strict=True)
        self._check.expect_many_checks()
        self.check_s = runtime.thread_time() - began_s
        if self.context.on_threads:
            return {}
        return {name: f"uses {name!r}, which cannot be checked for changes" for name in self._check.incomparable}

    def _own_scope(self) -> dict[str, Any]:
        """Return the global variables of the work. The functions that read variables of the loop get them too."""
        variables = self.division.variables
        globals_ = self.context.scope.globals
        scope = {"__name__": globals_.get("__name__", "__main__"), STANDS_FOR: id(globals_), **self.outer}
        for name, value in self.outer.items() if not self.is_comprehension else ():
            is_plain = type(value) is FunctionType and value.__globals__ is globals_
            if is_plain and any(map(variables.is_inside, variables.reader.of_value(value).in_functions)):
                scope[name] = with_globals(value, scope)
        return scope

    def _function(self) -> FunctionType:
        variables = self.division.variables
        done_ahead = {name for line in self.division.before for name in line.accesses.assigns}
        temporaries = {name for name in (variables.assigned - done_ahead) | variables.own_items if name.isidentifier()}
        if self.is_comprehension:
            temporaries = variables.assigned
        self.seeds = {GENERATORS[name] for name in variables.own_state if name != FIGURE}
        self._scope[RUN] = work.run
        self._scope[PLAN] = work.Plan(
            temporaries=() if self.is_comprehension else tuple(sorted(self._sent(temporaries))),
            certain=tuple(sorted(variables.certain & temporaries)),
            own_items=tuple(sorted(variables.own_items)),
            private=tuple(sorted(temporaries | self.targets)) if self.is_comprehension else (),
            seeds=tuple(sorted(self.seeds)),
            is_checked=not (self.context.on_threads or self.options.independent),
        )
        # A module that is named without an attribute would be compared as a whole.
        mentioned = [name for name, value in self.outer.items() if not isinstance(value, ModuleType)]
        function = FunctionType(
            compile_work(self.division, self.origin, mentioned, notes_handlers=not self.options.cache),
            self._scope,
            "loop",
        )
        vars(function)[CHECKS_ITSELF] = True
        return function

    def _sent(self, temporaries: set[str]) -> set[str]:
        """Leave out the items that the loop owns but does not change, because the notebook has them."""
        variables = self.division.variables
        return temporaries - (variables.own_items - variables.assigned - variables.whole.changes)

    @cached_property
    def variables(self) -> dict[str, Any]:
        """`outer`, and the variables of the modules and classes that the work reaches."""
        parts = Parts(only_code).follow(self.function) if self.options.independent else self._check.parts
        return self.outer | variables_in(parts)

    @property
    def has_memoized_functions(self) -> bool:
        """Whether the work reaches a function such as one with `lru_cache`."""
        return bool(self._check.memoized)

    @cached_property
    def compares_identities(self) -> bool:
        """Whether the work can tell an item from the same object in a variable, if each is copied on its own."""
        return any(map(compares_identities, [self.function, *self._own_functions()]))

    @cached_property
    def libraries(self) -> frozenset[str]:
        """The packages that the variables of the work use."""
        if self.options.independent:
            return frozenset(Parts(only_references).follow(self.function).libraries)
        return self._check.libraries

    @cached_property
    def sent_work(self) -> SentWork | None:
        """The function with its variables as they are at the first use of this. None: they are not packed here."""
        if self.context.on_threads:
            return None
        try:
            return SentWork(self.function, self.libraries)
        except CannotTravelError:  # The submission names the variable.
            return None

    # --- checks in the notebook ---

    def changed_here(self, *, has_run_work: bool, settings: ProcessMarks | None = None) -> Reason | None:
        """Return what has changed in the notebook since the preparation, although the work reads it.

        Args:
            has_run_work: Whether the work has run in this process too.
            settings: The process settings to compare with. None: the settings at the time of the preparation.
        """
        variables = self.division.variables
        for name in self.context.scope.outdated():
            return changes(name)
        for change in self._check.changes():
            if change.kind == "generator":
                name = f"<{change.name}>"
                # A node watches its own generators. Threads share those of the notebook with all other iterations.
                expected = variables.generators if self.context.on_threads else variables.whole.reads
                is_known = name in expected or change.name not in self._seeded()
                if has_run_work and not is_known and not self.options.independent:
                    return draws_from(change.name)
            elif change.kind == "value" and change.name not in self._check.incomparable:
                # Clients note their traffic, and are what threads are for.
                if not (self.options.threads and kinds.is_client(self.outer.get(change.name))):
                    return changes(change.name)
            elif change.kind == "setting":
                is_of_figure = change.name == "rcParams" and FIGURE in variables.carried
                if not is_of_figure and (settings is None or settings.has_changed(change.name)):
                    return Reason(0, f"changes {change.name}", Cause.SETTING)
        return None

    def _seeded(self) -> set[str]:
        """Iterations in the notebook can have set a seed since the preparation."""
        return set() if self.options.overrides_seeds else {*self.context.seeded, *seeds_of_user()}

    def why_not_ahead(self, items: Iterator[Any]) -> tuple[Reason | None, Reach]:
        """Return why the items cannot be read before their iterations, and what they lead to."""
        variables = self.division.variables
        reach = Reach([items])
        globals_ = self.context.scope.globals
        for generator in reach.generators:
            frame = generator.gi_frame
            if frame is None or frame.f_globals is not globals_:
                continue
            accesses = variables.reader.of_code(generator.gi_code)
            own = set() if self.is_comprehension else variables.assigned | self.targets
            names = accesses.reads & (own | variables.carried.keys())
            names |= (accesses.changes | accesses.rebinds) & variables.whole.reads
            for name in sorted(names):
                return Reason(0, f"shares {name.strip('<>')!r} with the generator of its items", Cause.ITEMS), reach
        if not variables.changed.isdisjoint(self.targets) and not reach.addresses.isdisjoint(self.shared):
            return Reason(0, "changes its items, which the loop also reads under another name", Cause.ITEM), reach
        return None, reach

    def leaves_alone(self, values: Iterable[Any]) -> bool:
        """Whether the statements in the notebook change nothing in some values."""
        return Reach(values).addresses.isdisjoint(self.changing)

    @property
    def needs_first_iteration(self) -> bool:
        """Whether its first iteration may make a folder for the others."""
        return FOLDERS in self.division.work.reads


def changes(name: str) -> Reason:
    """Return the reason for a change that the check has found."""
    return Reason(0, f"changes {name!r}", variable=name)


def draws_from(module: str) -> Reason:
    """Return the reason for a draw that the check has found."""
    return Reason(0, f"draws from the seeded generator of {module}", variable=f"<{module}>")

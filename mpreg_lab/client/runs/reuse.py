"""Which results of a run a rerun may reuse: those of cached steps must be current, and others are named if not."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.summaries.outlook import named_steps
from mpreg_lab.workflow.cache_notes import CacheNote, Reason, ReasonKind
from mpreg_lab.workflow.cache_options import lookup_of
from mpreg_lab.workflow.model import Group, Step, Workflow
from mpreg_lab.workflow.plan import EARLIER_RESULT, Plan, kept_steps, validate, with_latest_functions
from mpreg_lab.workflow.record import RunRecord, StepStatus
from mpreg_lab.workflow.steps.names import line_of

from .changed_files import ChangedFiles
from .code_versions import Latest, Version, Versions, functions_of, version_of, what_changed

Saved = tuple[Versions, dict[StepName, tuple[Version, ...]]]


class Origin(NamedTuple):
    """How a result was computed.

    Attributes:
        versions: Those of `functions_of` its step, in the same order.
        note: What the cache has said about it.
        read_at: The time from which a change of its files outdates it, in seconds since 1970. None: not known yet.
    """

    versions: tuple[Version, ...]
    note: CacheNote | None
    read_at: float | None = None


class Origins:
    """How the results of one run were computed.

    Attributes:
        versions: The functions as they were when the steps were submitted.
        reused: For the results that it takes from an earlier run.
        outdated: Why some of these are outdated.
        ended_at: When this process has seen the end of the run, in seconds since 1970. None: it has not.
        is_restored: Whether the run was loaded from a store, and so has ended before `ended_at`.
    """

    def __init__(self) -> None:
        self.ended_at: float | None = None
        self.is_restored = False
        self.versions: Versions = {}
        self.reused: Mapping[StepName, Origin] = {}
        self.outdated: Mapping[StepName, str] = {}

    def of(self, step: Step, record: RunRecord) -> Origin:
        """Return the origin of the result of a step."""
        row = record.steps[step.name]
        if row.status is StepStatus.REUSED:
            return self.reused.get(step.name) or Origin((), row.cache)
        return Origin(tuple([self.versions.get(key, {}) for key, _ in functions_of(step)]), row.cache)

    def saved(self) -> Saved:
        """Return the versions for a store."""
        return self.versions.copy(), {name: origin.versions for name, origin in self.reused.items()}

    def restore(self, saved: Saved, record: RunRecord) -> None:
        """Take the versions that `saved` has returned."""
        self.is_restored = True
        self.versions, reused = saved
        self.reused = {name: Origin(reused[name], record.steps[name].cache) for name in reused.keys() & record.steps}

    def stale(self, record: RunRecord) -> dict[str, str]:
        """Return the steps and fan-outs with outdated reused results, or with results made from these, and why."""
        if not self.outdated:
            return {}
        table = record.table
        dependents: list[list[int]] = [[] for _ in table.names]
        found: dict[int, str] = {}
        for key, name in enumerate(table.names):
            for need in table.needs[key]:
                dependents[need].append(key)
            if name in self.outdated and table.status[key] is StepStatus.REUSED:
                found[key] = self.outdated[name]
        todo = list(found)
        for key in todo:
            new = [other for other in dependents[key] if other not in found]
            found |= dict.fromkeys(new, found[key])
            todo += new
        return {name: why for key, why in found.items() for name in (table.names[key], line_of(table.names[key]))}

    def mark(self, record: RunRecord) -> None:
        """Add to a record why reused results are outdated."""
        table = record.table
        for key, name in enumerate(tuple(table.names) if self.outdated else ()):
            if name in self.outdated and table.status[key] is StepStatus.REUSED:
                reasons = (Reason(ReasonKind.CODE, self.outdated[name]),)
                table.cache[key] = replace(table.cache.get(key, CacheNote()), reasons=reasons)


class Reuse:
    """Decides on the results that a rerun would keep. Run `lookups`, and pass their record to `decide`.

    Args:
        keep: The steps that have succeeded, and do not depend on others that run again.
        latest: Returns the latest version of a function.

    Attributes:
        keep: After `decide`, only those that are reused.
        reused, outdated: After `decide`, see Origins.
    """

    def __init__(
        self, plan: Plan, record: RunRecord, origins: Origins, keep: tuple[StepName, ...], latest: Latest
    ) -> None:
        self._plan, self._record, self._latest, self.keep = plan, record, latest, keep
        self._ended_at = None if origins.is_restored else origins.ended_at
        self._then, self._now = plan.workflow.steps, with_latest_functions(plan.workflow).steps
        self.reused = {name: origins.of(self._then[plan.keys[name]], record) for name in keep}
        self.outdated: dict[StepName, str] = {}
        self._compared = {name for name in keep if _is_cached(self._then[plan.keys[name]], self.reused[name].note)}
        if record.table.fallback:  # A lookup needs the results of all inputs.
            self._compared.intersection_update(kept_steps(plan, record.steps, ()))

    def lookups(self) -> tuple[Plan, Collection[StepName]] | None:
        """Return a plan that looks for the cached steps, and its steps that are results of the run. None: no need."""
        if not self._compared:
            return None
        plan, keys = self._plan, sorted([self._plan.keys[name] for name in self._compared])
        inputs = {self._then[need].name: None for key in keys for need in plan.needs[key]}
        others = [name for name in inputs if name not in self._compared]
        steps = [*[Step(name, EARLIER_RESULT, (name,)) for name in others], *[lookup_of(self._now[k]) for k in keys]]
        groups = [Group(g.name, [s for s in g.steps if s in self._compared]) for g in self._record.groups]
        names = {step.name for step in steps}
        groups = [group for group in groups if group.steps and group.name not in names]
        return validate(Workflow(steps, (), groups, self._record.name)), others

    def decide(self, found: RunRecord | None, *, runs_outdated: bool) -> None:
        """Let the cached steps run again that are outdated, together with all that depend on them.

        Args:
            found: The record of the lookups. None: there were none.
            runs_outdated: Whether steps without the cache do so too.
        """
        files, read_again = self._changed_files()
        changes = files | self._changes()
        again = []
        for name, origin in self.reused.items():
            is_current = None
            if found is not None and name in self._compared:
                is_current = _is_current(found, name, origin.note, self._compared)
            if is_current is None and name in changes:
                runs_again = runs_outdated or name in read_again
                is_current = not runs_again and not self._then[self._plan.keys[name]].cache
                self.outdated[name] = changes[name]
            if is_current is False:
                again.append(name)
        if again:
            left = set(kept_steps(self._plan, self._record.steps, again, keeps_fallbacks=True))
            self.keep = tuple([name for name in self.keep if name in left])
        self.reused = {name: self.reused[name] for name in self.keep}
        self.outdated = {name: why for name, why in self.outdated.items() if name in self.reused}

    def message(self, remedy: str) -> str:
        """Return a text that names the outdated results which are reused. Empty: there are none."""
        if not self.outdated:
            return ""
        steps = named_steps(self._record, [self._plan.keys[name] for name in self.outdated])
        why = CacheNote(reasons=tuple({Reason(ReasonKind.CODE, text): None for text in self.outdated.values()})).why
        return f"the rerun reuses outdated results of {steps}: {line(why, 300)}. To run these steps too: {remedy}"

    def _changed_files(self) -> tuple[dict[StepName, str], set[StepName]]:
        """Return which input file of each step has changed, and those of these steps that run again for that."""
        record = self._record
        if record.began_at is None or not self.reused:
            return {}, set()
        times = [origin.read_at or record.began_at for origin in self.reused.values()]
        search = ChangedFiles(record, self._latest, min(times))
        # The times of a record count from its arrival on the entry node, which is later than its submission.
        began_at = record.began_at if self._ended_at is None else self._ended_at - record.now_s
        has_writers = any(map(search.may_write, self._now))
        found = {}
        for name, origin in self.reused.items():
            read_at = origin.read_at
            if read_at is None:
                # What the run has written itself outdates nothing.
                ended_s = record.now_s if has_writers else record.steps[name].known_s or 0.0
                read_at = began_at + ended_s
                self.reused[name] = origin._replace(read_at=read_at)
            if path := search.changed_for(self._now[self._plan.keys[name]], read_at):
                found[name] = f"`{line(path, 100)}` changed"
        return found, self._stages_of_failed_items(search).intersection(found) if found else set()

    def _stages_of_failed_items(self, search: ChangedFiles) -> set[StepName]:
        """Return the stages that only lead to a failed item. Repeating them discards no work and overwrites no file."""
        cell = self._record.cell
        if cell is None:
            return set()
        steps = self._record.steps
        leading = set[int]()
        needed = set[int]()
        found = set()
        for key in reversed(self._plan.order):
            step = self._now[key]
            is_stage = bool(cell.code_of(step.name))
            if is_stage and (steps[step.name].failure is not None or key in leading):
                leading.update(self._plan.needs[key])
            if step.name not in self.reused:
                continue
            if is_stage and key in leading and key not in needed and not search.may_write(step):
                found.add(step.name)
            else:
                needed.update(self._plan.needs[key])
        return found

    def _changes(self) -> dict[StepName, str]:
        """Return what has changed about the functions of the steps."""
        if not any(any(origin.versions) for origin in self.reused.values()):
            return {}
        # Of several functions with one key, it must be the first one, as in `note_versions`.
        now: Versions = {}
        for then, step in zip(self._then, self._now, strict=True):
            for (key, _), (_, function) in zip(functions_of(then), functions_of(step), strict=False):
                if key not in now:
                    now[key] = version_of(function, self._latest)
        texts: dict[tuple[int, str], str] = {}
        found = {}
        for name, origin in self.reused.items():
            functions = functions_of(self._then[self._plan.keys[name]])
            for version, (key, _) in zip(origin.versions, functions, strict=False):
                if (id(version), key) not in texts:
                    texts[id(version), key] = what_changed(version, now[key])
                if text := texts[id(version), key]:
                    found[name] = text
        return found


def _is_cached(step: Step, note: CacheNote | None) -> bool:
    """Whether the cache can tell if the result of a step is current."""
    return step.cache and step.function != EARLIER_RESULT and (note is None or (bool(note.key) and not note.problem))


def _is_current(found: RunRecord, name: StepName, then: CacheNote | None, compared: Collection[str]) -> bool | None:
    """Return whether a result is what its step would give now. None: the lookup does not tell."""
    step, then = found.steps[name], then or CacheNote()
    if step.status is StepStatus.SKIPPED and step.because in compared:
        return False  # The cache decides when its input is there.
    if step.cache is None or not step.cache.key:
        return None
    if step.status is StepStatus.CACHED:
        return then.result == step.cache.result if then.result else then.key in ("", step.cache.key)
    return False  # Even if its entry was only removed: without that, changes of its files would not be noticed.

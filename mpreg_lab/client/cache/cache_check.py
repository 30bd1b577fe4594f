"""The check of the cache: computes cached steps again from their cached inputs, and compares the results."""

from __future__ import annotations

import math
import reprlib
import shlex
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain, zip_longest
from types import FunctionType
from typing import Any, NamedTuple

from msgspec.structs import replace

from mpreg_lab import runtime, terminal
from mpreg_lab.client.calls.starter import Starter
from mpreg_lab.client.runs.code_versions import functions_of, parts_without_data
from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import MpregError, WorkflowError
from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.values.comparing.differing_parts import DifferingPart, first_difference
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.comparing.library_names import library_names
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.view.formats.style import counted, duration, line
from mpreg_lab.view.summaries.outlook import named_steps
from mpreg_lab.workflow.cache_notes import CacheNote, ReasonKind
from mpreg_lab.workflow.cache_options import every_step, lookups_of, with_cache
from mpreg_lab.workflow.growth import sketch
from mpreg_lab.workflow.model import OPTION_DEFAULTS, GrowingWorkflow, Ref, Step, Workflow, references, with_references
from mpreg_lab.workflow.plan import EARLIER_RESULT, SENT_FUNCTION, function_name, map_steps, validate
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus
from mpreg_lab.workflow.steps.names import line_of

_MOST_LINES = 10
_UNCACHED: dict[str, Any] = {
    field: default
    for field, default in OPTION_DEFAULTS.items()
    if field.startswith("cache") or field in ("on_error", "max_failures")
} | {"always_run": True}
"""The options of a step when it is computed again."""
_HINTS = {
    "random numbers without a seed": {"random", "default_rng", "rand", "randn", "sample", "shuffle", "uuid4"},
    "the clock": {"now", "today", "utcnow", "time.time", "time_ns", "perf_counter", "monotonic"},
    "the process or the machine": {"getpid", "gethostname", "cpu_count", "mkdtemp", "id", "hash"},
}
"""Likely causes, each with the names in code that suggest it."""
_IN_DOUBT = "random numbers, the clock, or an input that the cache cannot see, such as a service or a database"
_ROUNDING = "rounding, such as in a sum on several threads or on a GPU"
_REMEDY = (
    "The cache is unchanged. Give such a step a seed or its input as an argument, or add | cache(files=...), "
    "| cache(ttl=...) or | cache(False). To replace a result"
)


class Difference(NamedTuple):
    """How the result of a step differs from the cached one.

    Attributes:
        what: Such as "3 in the cache, 4 now".
        causes: The likely causes.
    """

    what: str
    causes: tuple[str, ...]


class CacheCheck:
    """What `cluster.check_cache(workflow)` and `--check` have found.

    Attributes:
        same: The steps that have given their cached results again.
        different: The steps that have not, although their inputs were the same.
        unchecked: Why the other steps were not compared.
    """

    def __init__(self, record: RunRecord) -> None:
        self._record = record
        self.same: tuple[str, ...] = ()
        self.different: dict[str, Difference] = {}
        self.unchecked: dict[str, str] = {}

    @property
    def headline(self) -> str:
        """A summary, such as `2 of 40 checked steps differ from the cache`."""
        count, differing = len(self.same) + len(self.different), len(self.different)
        if not count:
            return "no step was checked"
        verb = "differs" if 1 in (differing, count) else "differ"
        return f"{differing:,} of {counted(count, 'checked step')} {verb} from the cache"

    def __repr__(self) -> str:
        texts = self._differences()
        reasons: dict[str, list[str]] = {}
        for name, why in self.unchecked.items():
            reasons.setdefault(why, []).append(name)
        for why, names in list(reasons.items())[:_MOST_LINES]:
            texts.append(f"  not checked: {self._named(names)}: {line(why, 200)}")
        if self.different and self._record.cell is None:
            texts.append(f"{_REMEDY}: run.rerun(from_step=...)")
        elif self.different:
            command = shlex.join(["%mpreg", "rerun", "--from", next(iter(self.different))])
            texts.append(f"{_REMEDY}, after a run of this cell: {command}")
        return terminal.readable("\n".join([self.headline, *texts]))

    def _differences(self) -> list[str]:
        """Return one line for each fan-out or other step that differs, and each cause once, below its steps."""
        by_cause: dict[tuple[str, ...], dict[str, list[str]]] = {}
        for name, found in self.different.items():
            by_cause.setdefault(found.causes, {}).setdefault(line_of(StepName(name)), []).append(name)
        texts = []
        most = max(1, _MOST_LINES // max(1, len(by_cause)))
        for causes, lines in list(by_cause.items())[:_MOST_LINES]:
            groups = list(lines.values())
            for names in groups[:most]:
                steps = self._named(names)
                if len(names) > 1:
                    steps += f", such as {line(names[0], 60)}"
                texts.append(f"  {steps}: {line(self.different[names[0]].what, 200)}")
            if groups[most:]:
                texts.append(f"  also: {self._named(chain.from_iterable(groups[most:]))}")
            texts.append(f"    Likely cause: {line('; '.join(causes), 300)}")
        rest = [name for lines in list(by_cause.values())[_MOST_LINES:] for names in lines.values() for name in names]
        if rest:
            texts.append(f"  for other causes: {self._named(rest)}")
        return texts

    def _named(self, names: Iterable[str]) -> str:
        return named_steps(self._record, [self._record.steps[StepName(name)]._key for name in names])


def check_cache(cluster: Starter, workflow: Workflow, sample: float | None, timeout: float | None) -> CacheCheck:
    """See `Verbs.check_cache`."""
    is_number = isinstance(sample, int | float) and not isinstance(sample, bool)
    if sample is not None and not (is_number and sample > 0 and (sample < 1 or sample % 1 == 0)):
        raise WorkflowError(f"sample must be a number of steps, or a share between 0 and 1, not {sample!r:.40}")
    validate(sketch(workflow))
    if not any(step.cache for step in every_step(workflow)):
        workflow = with_cache(workflow)
    given = {step.name: step for step in every_step(workflow)}
    lookups = _with_last_results(cluster, replace(lookups_of(workflow), keep="all"), given)
    cached = cluster.run_aside(lookups, timeout, "check_cache()")
    record, check = cached.record, CacheCheck(cached.record)
    steps = {}
    for step, row in zip(cached.workflow.steps, record.steps.values(), strict=True):
        if workflow.cell is not None and workflow.cell.is_part(step.name):
            continue
        original = given.get(step.name) or given.get(line_of(step.name))
        if original is not None and row.status is StepStatus.CACHED:
            steps[step.name] = replace(original, name=step.name, args=step.args, kwargs=step.kwargs, **_UNCACHED)
        elif original is not None and original.function != EARLIER_RESULT:
            check.unchecked[step.name] = _why_not_cached(row, original)
    chosen = _sample(list(steps), sample)
    check.unchecked |= {name: "not in the sample" for name in steps if name not in chosen}
    steps = {name: step for name, step in steps.items() if name in chosen}
    if steps:
        notes = {name: record.steps[name].cache or CacheNote() for name in steps}
        ran_s = sum(note.ran_s or 0.0 for note in notes.values())
        verb = "runs" if len(steps) == 1 else "run"
        terminal.say(
            f"Checking the cache: {counted(len(steps), 'step')} really {verb} again, with all side effects. "
            f"That took {duration(ran_s)} the first time"
        )
        _compute(cluster, check, cached, steps, notes, timeout)
        if any(note.written for note in notes.values()):
            _compare_files(check, cluster.run_aside(lookups, timeout, "check_cache()").record, notes)
    return check


def _with_last_results(cluster: Starter, lookups: Workflow, given: Mapping[StepName, Step]) -> Workflow:
    """Give the steps without the cache their last results, so that the steps after them can be looked up."""
    wanted = {name: function_name(step) for name, step in given.items() if not step.cache}
    if not wanted:
        return lookups
    found: dict[StepName, Step] = {}
    used = {ref.step for step in given.values() for ref in references(step)}
    used |= {each.items for each in lookups.fan_outs} if isinstance(lookups, GrowingWorkflow) else set()
    own = {step.name for step in lookups.steps if step.cache_only and step.name in used}
    for position, record in reversed(list(enumerate(cluster.runs.records))):
        for name in own & wanted.keys() & record.steps.keys() - found.keys():
            row = record.steps[name]
            if (
                row.status.succeeded
                and row.plan.function == wanted[name]
                and isinstance(run := cluster.runs[position], Run)
            ):
                with suppress(MpregError):
                    result = run.ref(name) if cluster.has_run(run) else run[name]
                    found[name] = Step(name, SENT_FUNCTION, (_same, result), always_run=True)
    return map_steps(lookups, lambda step: found.get(step.name, step))


def _why_not_cached(row: StepRecord, step: Step) -> str:
    if not step.cache:
        return "exempt from the cache"
    if row.status is StepStatus.SKIPPED:
        return f"there is no current result of {row.because!r}"
    if row.cache is None:
        return str(row.status) if row.failure is None else row.failure.message
    return f"no current result in the cache: {row.cache.why}"


def _sample(names: Sequence[StepName], sample: float | None) -> set[StepName]:
    """Choose steps at random, from all lines in turn, so that a long fan-out does not crowd out the others."""
    if sample is None:
        return set(names)
    lines: dict[StepName, list[StepName]] = {}
    for name in sorted(names, key=lambda _: runtime.random()):
        lines.setdefault(line_of(name), []).append(name)
    in_turn = [name for name in chain.from_iterable(zip_longest(*lines.values())) if name is not None]
    return set(in_turn[: int(sample) if sample >= 1 else math.ceil(sample * len(names))])


def _compute(
    cluster: Starter,
    check: CacheCheck,
    cached: Run,
    steps: Mapping[StepName, Step],
    notes: Mapping[StepName, CacheNote],
    timeout: float | None,
) -> None:
    """Run steps with their cached inputs, and compare their results on the nodes."""

    def from_cache(ref: Ref) -> Ref:
        return replace(ref, run=cached)

    prefix = "compare"
    while any(name.startswith(prefix) for name in cached.record.steps):
        prefix += "*"
    again = [with_references(step, from_cache, plain={}) for step in steps.values()]
    compared = {
        name: Step(
            f"{prefix} {i}",
            SENT_FUNCTION,
            (_compare, Ref(name, run=cached), Ref(name), notes[name].result),
            **_UNCACHED,
        )
        for i, name in enumerate(steps)
    }
    returns = [step.name for step in compared.values()]
    workflow = Workflow([*again, *compared.values()], returns, keep="returned")
    run = cluster.run_aside(workflow, timeout, "check_cache()")
    same, hints = [], dict[StepName, tuple[str, ...]]()
    for name, comparing in compared.items():
        failure = run.record.steps[name].failure
        if failure is not None:
            what, cause = f"it fails now with {failure.type_name}: {failure.message}", ""
        elif run.record.steps[comparing.name].status.succeeded:
            what, cause = run[comparing.name]
        else:
            row = run.record.steps[comparing.name]
            what, cause = "", f"its input {row.because!r} is gone" if row.failure is None else row.failure.message
        if what:
            if line_of(name) not in hints:
                hints[line_of(name)] = _hints(cluster, steps[name])
            if cause == _ROUNDING and "the clock" in hints[line_of(name)]:
                cause = ""  # Two readings of the clock are close too.
            causes = (cause,) if cause else (*notes[name].untracked, *hints[line_of(name)])
            check.different[name] = Difference(what, tuple(dict.fromkeys(causes)) or (_IN_DOUBT,))
        elif cause:
            check.unchecked[name] = cause
        else:
            same.append(name)
    check.same = tuple(same)


def _compare_files(check: CacheCheck, after: RunRecord, notes: Mapping[StepName, CacheNote]) -> None:
    """Note the steps whose cached results are outdated by the files that they have just written."""
    for name in [name for name in notes if notes[name].written and name in check.same and name in after.steps]:
        note = after.steps[name].cache or CacheNote()
        for reason in note.reasons:
            if reason.kind is ReasonKind.FILE and any(path in reason.text for path in notes[name].written):
                causes = (*notes[name].untracked, "a date or random numbers in the file")
                check.different[name] = Difference(f"it has written another file: {reason.text}", causes)
    check.same = tuple([name for name in check.same if name not in check.different])


def _hints(cluster: Starter, step: Step) -> tuple[str, ...]:
    """Return the causes that the code of a step suggests."""
    names: set[str] = set()
    for _, function in functions_of(step):
        names.update([function, *function.split(".")] if isinstance(function, str) else ())
        found = cluster.latest(FunctionName(function)) if isinstance(function, str) else function
        with suppress(Exception):  # It reads objects of the user. The difference is reported without a hint too.
            parts = parts_without_data(found)
            names.update(use.name for use in library_names(parts))  # The name `time` alone may be `time.sleep`.
            for each in parts.references:
                names |= mentions(each.__code__).names if type(each) is FunctionType else set()
    return tuple([cause for cause, suggesting in _HINTS.items() if not names.isdisjoint(suggesting)])


# --- on the nodes ---


def _same(value: object) -> object:
    return value


def _compare(old: Any, new: Any, digest: str) -> tuple[str, str]:
    """Return how two results differ, and the cause if that shows it. Only a cause: they cannot be compared.

    Args:
        digest: That of the old result before it was stored.
    """
    found = fingerprint(new)
    if not found.unknown and found.digest.hex() == digest:
        return "", ""
    part: DifferingPart | None = DifferingPart("", old, new)
    with suppress(Exception):  # It compares and draws objects of the user. The whole values are then shown.
        part = first_difference(old, new)
    if part is None:
        return "", ""
    if unknown := fingerprint(part.new).unknown:
        return "", f"its result cannot be compared, because of a value of type {unknown}"
    what = _described(part)
    with suppress(Exception):  # It compares objects of the user.
        if type(old) is type(new) and type(new) in (list, tuple, dict) and _digests(old) == _digests(new):
            return what, "the order of a set, of the files in a folder, or of threads"
        if _are_close(old, new):
            return what, _ROUNDING
    return what, ""


def _described(part: DifferingPart) -> str:
    then = reprlib.repr(part.old)
    now = reprlib.repr(part.new)
    where = f"{part.path} is " if part.path else ""
    if then == now:
        return f"{where}another {type(part.new).__name__} than in the cache"
    return f"{where}{then} in the cache, {now} now"


def _digests(items: Any) -> list[bytes]:
    return sorted([fingerprint(item).digest for item in (items.items() if type(items) is dict else items)])


def _are_close(old: Any, new: Any) -> bool:
    if isinstance(new, float):
        return math.isclose(old, new)
    numpy = imported("numpy")
    if numpy is None or not isinstance(new, numpy.ndarray) or new.dtype.kind != "f" or old.shape != new.shape:
        return False
    return bool(numpy.allclose(old, new, rtol=1000 * numpy.finfo(new.dtype).eps, atol=0, equal_nan=True))

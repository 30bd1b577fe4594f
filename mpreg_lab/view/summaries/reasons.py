"""Texts that say why steps ran, and where cached results come from."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime

from mpreg_lab.support.remarks import WORTH_ADVICE_S
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import counted, duration, line
from mpreg_lab.workflow.cache_notes import ALWAYS_RUNS, CacheNote, ReasonKind
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepRecord, StepStatus
from mpreg_lab.workflow.steps.text import plain

from .failures import name_of

_MOST_REASONS = 4
_MOST_LINES = 20
_NOTABLE_S = 0.1
"""The header omits a saved time that is shorter."""


def reasons_line(record: RunRecord) -> str:
    """Return why the steps of a run ran, what keeping results has cost, and what the cache has saved.

    Steps that ran only because others did are left out.
    """
    texts = [reasons_without_time(record)]
    if saved := time_saved(record):
        texts.append(f"the cache saved {saved}")
    return "; ".join(filter(None, texts))


def time_saved(record: RunRecord) -> str:
    """Return how long the cached steps of a run once took. Empty if that is not notable."""
    table = record.table
    notes = table.cache.copy().items()
    total_s = sum([note.ran_s or 0.0 for key, note in notes if table.status[key] is StepStatus.CACHED])
    return f"{duration(total_s)} of work" if total_s >= _NOTABLE_S else ""


def reasons_without_time(record: RunRecord) -> str:
    """Return `reasons_line` without `time_saved`, which differs between equal runs."""
    table = record.table
    causes, inputs = Counter[str](), Counter[str]()
    kinds: dict[str, ReasonKind] = {}
    stale: dict[StepName, CacheNote] = {}
    for key, note in sorted(table.cache.copy().items()):
        if table.status[key] is StepStatus.REUSED and note.reasons:
            stale[table.names[key]] = note
        elif record.cell is not None and note == ALWAYS_RUNS:
            continue  # As for each line that only prints or draws.
        elif table.status[key] is not StepStatus.CACHED:
            for reason in note.reasons:
                (inputs if reason.kind is ReasonKind.INPUT else causes)[reason.text] += 1
                kinds[reason.text] = reason.kind
    counts = causes or inputs
    if all(note == ALWAYS_RUNS for note in table.cache.copy().values()):
        counts.clear()  # No step uses the cache, so all of them run.
    if not record.count(StepStatus.CACHED) and all(kinds[text] is ReasonKind.NEW for text in counts):
        counts.clear()  # It is the first run.
    ordered = [text for text, _ in counts.most_common()]
    if len(ordered) > _MOST_REASONS:
        # Many changed files must not hide one changed function.
        first_of_kind = {kinds[text]: text for text in reversed(ordered)}
        ordered.sort(key=lambda text: first_of_kind[kinds[text]] != text)
    reasons = [text if counts[text] == 1 else f"{text} ({counted(counts[text], record.noun)})" for text in ordered]
    texts = [line(text, 160) for text in _first([*_outdated(record, stale), *reasons], _MOST_REASONS)]
    if untracked := untracked_line(table.cache.copy().values(), record.noun):
        texts.append(untracked)
    if _keeping_was_costly(record):
        texts.append("keeping intermediate results took over a fifth of the time: `--keep returned` discards them")
    return "; ".join(texts)


def outdated_reuses(record: RunRecord) -> list[str]:
    """Return one text for each cause for which a run has taken outdated results from an earlier one."""
    table = record.table
    reused = {row: note for row, note in table.cache.copy().items() if table.status[row] is StepStatus.REUSED}
    return _outdated(record, {table.names[row]: reused[row] for row in sorted(reused) if reused[row].is_outdated})


def _outdated(record: RunRecord, notes: Mapping[StepName, CacheNote]) -> list[str]:
    """Return one text for each cause of outdated results. The steps of a fan-out are named together."""
    if not notes:
        return []
    fan_outs = {step: group.name for group in record.groups for step in group.steps}
    alike: dict[tuple[str, frozenset[ReasonKind]], list[StepName]] = {}
    for name, note in notes.items():
        alike.setdefault((fan_outs.get(name, name), frozenset(reason.kind for reason in note.reasons)), []).append(name)
    by_cause: dict[str, list[str]] = {}
    for (fan_out, _), names in alike.items():
        why, *others = dict.fromkeys([notes[name].why for name in names])
        if others:
            why += f", and {len(others):,} more of this kind"
        title = name_of(record, names[0] if len(names) == 1 else StepName(fan_out))
        steps = f"`{title}`" if len(names) == 1 else f"`{title}` ({counted(len(names), 'step')})"
        by_cause.setdefault(why, []).append(steps)
    return [
        f"{', '.join(_first(named, 2))} {'is' if len(named) == 1 else 'are'} outdated: {why}"
        for why, named in by_cause.items()
    ]


def _keeping_was_costly(record: RunRecord) -> bool:
    table = record.table
    kept_s = sum([each.kept_s for each in table.usage.copy().values()])
    if record.duration_s is None or kept_s < WORTH_ADVICE_S:
        return False
    times = zip(table.started_s, table.ended_s, strict=False)
    overhead_s = sum([each.overhead.total_s for each in table.usage.copy().values()])
    return 5 * kept_s > overhead_s + sum(
        [ended_s - began_s for began_s, ended_s in times if began_s is not None and ended_s]
    )


def untracked_line(notes: Iterable[CacheNote], noun: str = "step") -> str:
    """Return how many steps have inputs that are not tracked, and the most frequent of these. Empty if none has."""
    marked = [note.untracked for note in notes if note.untracked]
    inputs = [line(text, 100) for text, _ in Counter(text for texts in marked for text in texts).most_common()]
    named = "; ".join(_first(inputs, _MOST_REASONS))
    return f"{counted(len(marked), noun)} with inputs that are not tracked ({named})" if marked else ""


def cache_texts(step: StepRecord) -> tuple[tuple[str, str], ...]:
    """Return the title and the text of each thing that is known about the use of the cache by a step."""
    note = step.cache
    if note is None:
        return ()
    rows = {"Outdated" if step.status is StepStatus.REUSED else "Why it ran": _lines([r.text for r in note.reasons])}
    if step.status is StepStatus.CACHED and note.computed_at is not None:
        rows["Computed"] = f"{datetime.fromtimestamp(note.computed_at, UTC).astimezone():%Y-%m-%d %H:%M:%S}"
        rows["Time saved"] = duration(note.ran_s or 0.0)
    rows["Files read"] = _lines(note.read, note.more_files if note.read else 0)
    rows["Files written"] = _lines(note.written, 0 if note.read else note.more_files)
    rows["Not tracked"] = _lines(note.untracked)
    rows["Not cached"] = line(note.problem, 300)
    return tuple([(title, text) for title, text in rows.items() if text])


def changed_lines(step: StepRecord) -> str:
    """Return the lines that have changed since a step last ran, each change below `@ ` and its reason."""
    reasons = () if step.cache is None else step.cache.reasons
    return plain("\n".join(f"@ {reason.text}\n{reason.lines}" for reason in reasons if reason.lines))


def reason_of(step: StepRecord) -> str:
    """Return why a step ran, in one line. Empty if it did not, or uses no cache."""
    return "" if step.cache is None else line(step.cache.why, 300)


def reason_on_box(record: RunRecord, rows: Sequence[int]) -> str:
    """Return the most frequent reason why these steps ran. Empty before the end, when boxes must not move."""
    table = record.table
    if (record.status is RunStatus.RUNNING and record.noun != "cell") or not table.cache:
        return ""
    notes = (table.cache.get(row) for row in rows if table.status[row] is not StepStatus.CACHED)
    reasons = [note.reasons[0] for note in notes if note and note.reasons and note != ALWAYS_RUNS]
    if not record.count(StepStatus.CACHED):  # In a first run, all steps are new.
        reasons = [reason for reason in reasons if reason.kind is not ReasonKind.NEW]
    texts = Counter(reason.text for reason in reasons)
    return texts.most_common(1)[0][0].replace("`", "") if texts else ""


def saved_s(step: StepRecord) -> float | None:
    """Return how long it took to compute the result of a cached step. None for other steps."""
    return step.cache.ran_s if step.cache is not None and step.status is StepStatus.CACHED else None


def _lines(texts: Sequence[str], omitted: int = 0) -> str:
    return "\n".join(line(text, 300) for text in _first(texts, _MOST_LINES, omitted))


def _first(texts: Sequence[str], most: int, omitted: int = 0) -> list[str]:
    more = max(0, len(texts) - most) + omitted
    return [*texts[:most], f"and {more:,} more"] if more else [*texts]

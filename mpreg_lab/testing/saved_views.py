"""Reads the view of a run from an output of a notebook, so that nbval can compare its parts.

How a cell is divided into steps and stages differs between releases. A saved notebook has only the HTML or text of a
view, so these are recognised by their names. The graph, times, notes, reasons of the cache and tracebacks are not read.
"""

from __future__ import annotations

import ast
import re
import warnings
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from html import unescape
from typing import Any

from mpreg_lab.view.formats.style import MARK

_COUNTS = re.compile(
    r"(?:about |at least )?[\d,]+ of [\d,]+ steps? will run(?:, (?:about|at least) [^;]*)?"
    r"|[\d,]+ steps?(?:: (?:[\d,]+ \w+(?:, )?)+)?"
)
_ITEM = re.compile(r"(?P<line>.*?)\[\d*\](?: \(.*)?")
_ITEM_OF_STAGE = re.compile(r".+ for (?:item \d+|(?![^=]* in )[^=]+=.*)")
"""Such as `clean(df) for f=geneva.csv`."""
_COMPREHENSION = re.compile(r"[\[({].* for .*")
_CALL = re.compile(r"(?!(?:for|while|with|if|try)\b).*\(.*")
_MAGIC = re.compile(r"^([ \t]*)(?:\w+ *= *)?(?:%%?[a-z]|!(?!=)).*", re.MULTILINE)
"""A line that only IPython can parse, such as `%matplotlib inline` or `names = !ls`."""
_LOOPS = (ast.For, ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_STATE_OF_OWNER = {"failed": "skipped", "outdated": "dependent"}
"""The state of a statement whose stage has a state. As one step, it has the state of the stage."""


@dataclass
class Row:
    """A step in a view."""

    name: str
    state: str
    function: str
    resources: str = ""
    attempts: str = ""


@dataclass
class SavedView:
    """The parts of a view.

    Attributes:
        mime_type: The form from which it was read.
        errors: Their types and messages.
        failed_items: For each line or stage, the steps that have failed, with their messages.
        failed_stages: The same for the stages, with all items. `failed_items` has only the first of these.
        results: Their markup, by name.
        printed: What the steps have printed.
        others: Further facts about the steps that do not depend on stages.
        has_counts: Whether the counts in the headline are compared with the steps.
        is_cut: Whether the run has more steps than `rows`.
        stages: The rows that `leave_out_stages` has removed.
    """

    mime_type: str
    headline: str
    rows: list[Row] = field(default_factory=list)
    errors: set[str] = field(default_factory=set)
    failed_items: dict[str, str] = field(default_factory=dict)
    failed_stages: dict[str, str] = field(default_factory=dict)
    results: dict[str, str] = field(default_factory=dict)
    others: list[str] = field(default_factory=list)
    printed: list[str] = field(default_factory=list)
    has_counts: bool = True
    is_cut: bool = False
    stages: list[Row] = field(default_factory=list)

    def add_error(self, step: str, error: str, others: str) -> None:
        """Note the error of a step, and what the view says about the further steps with that kind of error."""
        self.errors.add(error)
        if item := _ITEM.fullmatch(step):
            loop = f"{item['line']}[]"
        elif _ITEM_OF_STAGE.fullmatch(step):
            # Whether later items still run depends on the division of their loop.
            stage = step.rpartition(" for ")[0]
            self.failed_items.setdefault(stage, f"{step}{error}")
            self.failed_stages[stage] = f"{self.failed_stages.get(stage, '')}{step}{error}{others}"
            return
        else:
            loop = step
        self.failed_items[loop] = f"{self.failed_items.get(loop, '')}{step}{error}{others}"

    def text(self, *, has_steps: bool = True) -> str:
        """Return what nbval compares."""
        parts = [*sorted(self.errors), *self.failed_items.values(), *self.results.values(), *self.printed]
        if has_steps:
            headline = self.headline if self.has_counts else _COUNTS.sub("", self.headline)
            rows = sorted(" | ".join(vars(row).values()) for row in self.rows)
            parts += [headline, *rows, *self.others]
        return "\n".join(parts)


def read_view(data: Mapping[str, Any]) -> SavedView | None:
    """Return the view in an output, given its data by MIME type. None: it is another output."""
    if "text/html" in data:
        return _from_html(data["text/html"])
    return _from_text(data.get("text/plain", ""))


def is_divided_differently(new: SavedView, saved: SavedView) -> bool:
    """Return whether two views have different steps, and joined lines can be the cause."""
    new_names = set(map(_line_of, new.rows))
    saved_names = set(map(_line_of, saved.rows))
    unmatched = new_names ^ saved_names
    if any(name.endswith(" …") for name in unmatched):
        return True
    # A joined step can keep its name although it has lost a line. `for x in xs: …` is usually one statement.
    return bool(unmatched) and any(name.endswith(" …") and not name.endswith(": …") for name in saved_names)


def _line_of(row: Row) -> str:
    """Return the name of a step, with `[]` in place of its item. No division explains other items."""
    item = _ITEM.fullmatch(row.name)
    return f"{item['line']}[]" if item else row.name


def leave_out_stages(new: SavedView, saved: SavedView, lines: Collection[str], sources: Sequence[str]) -> None:
    """Remove the stages of two views, and make their other steps equal where only stages make them differ.

    Args:
        lines: The names and titles of the steps and fan-outs of the new run that are no stages.
        sources: The code of cells, among which is that of the run.
    """
    pairs = (new, saved), (saved, new)
    found = [set(_stages(view, other, lines, sources)) for view, other in pairs]
    for view, stages in zip((new, saved), found, strict=True):
        view.stages = [view.rows[position] for position in stages]
        view.rows = [row for position, row in enumerate(view.rows) if position not in stages]
    for view, other in pairs:
        _match_rows(view, other)
    if new.is_cut or saved.is_cut:
        for view in (new, saved):
            view.others.append(_outcome(view.headline))


def match_errors_of_stages(new: SavedView, saved: SavedView, *, has_raised: bool, has_failed: bool) -> None:
    """Leave out the errors that only the division of a loop explains. Call it after `leave_out_stages`.

    Args:
        has_raised: Whether the cell has raised an error, which nbval compares.
        has_failed: Whether the new run has failed. Otherwise, `on_error` has let all items run.
    """
    if new.failed_stages and saved.failed_stages and not (has_raised or has_failed):
        for view in (new, saved):
            view.failed_items |= view.failed_stages
        return
    has_failed_stage = any(row.state == "failed" for row in (*new.stages, *saved.stages))
    common = new.errors & saved.errors
    # One step stops at the first error, but each item of a stage has its own.
    if (has_failed_stage or new.is_cut or saved.is_cut) and (common or has_raised):
        new.errors = saved.errors = common


def _stages(view: SavedView, other: SavedView, lines: Collection[str], sources: Sequence[str]) -> Iterator[int]:
    """Yield the positions of the rows that are stages, or that stand for them."""
    others = {row.name for row in other.rows}
    names = [item["line"] if (item := _ITEM.fullmatch(row.name)) else row.name for row in view.rows]
    code = _letters("\n".join(sources))
    expressions = {expression for source in sources for expression in _expressions_of_loops(source)}

    def is_in_loop(name: str) -> bool:
        text = _without_layout(re.sub(r" \(\d+\)$", "", name))  # Equal stages have numbers.
        if text.endswith("…"):
            return any(expression.startswith(text[:-1]) for expression in expressions)
        return text in expressions

    @cache
    def is_stage(name: str) -> bool:
        if name.startswith("each "):
            return True
        if name not in others and _COMPREHENSION.fullmatch(name):  # Its stages can replace it.
            return is_in_loop(name) or _letters(name) in code
        is_line = name in lines or (name.endswith("…") and any(line.startswith(name[:-1]) for line in lines))
        if is_line:
            return False
        if is_in_loop(name):
            return True
        if not _CALL.fullmatch(name):
            return False
        # What the code lacks is a line that was deleted. The stage of `map(f, xs)` is a call of `f`.
        return _letters(name) in code or f"map{_letters(name.partition('(')[0])}" in code

    def is_item(row: Row) -> bool:
        return row.name not in lines and bool(_ITEM_OF_STAGE.fullmatch(row.name))

    return (position for position, name in enumerate(names) if is_item(view.rows[position]) or is_stage(name))


def _expressions_of_loops(source: str) -> set[str]:
    """Return the expressions in the loops of a cell as the names of stages have them: `1e-3` is `0.001`."""
    try:
        with warnings.catch_warnings(action="ignore"):  # The kernel has reported invalid escapes.
            tree = ast.parse(_MAGIC.sub(r"\1pass", source))
    except SyntaxError:  # A cell in another language.
        return set()
    parts = {part for loop in ast.walk(tree) if isinstance(loop, _LOOPS) for part in ast.walk(loop)}
    # A row with the name of a variable is a line that assigns it.
    expressions = [part for part in parts if isinstance(part, ast.expr) and not isinstance(part, ast.Name)]
    return {_without_layout(ast.unparse(expression)) for expression in expressions}


def _without_layout(code: str) -> str:
    """Remove the spaces, quotes and parentheses of some code, in which versions of Python differ."""
    return re.sub(r"""[\s'"()]""", "", code)


def _letters(code: str) -> str:
    """Return what is left of some code however it is formatted."""
    return re.sub(r"[\W\d]", "", re.sub(r"#.*", "", code))


def _match_rows(view: SavedView, other: SavedView) -> None:
    """Let the rows of a view say what those of the other say, where stages are the cause of the difference."""
    partners = dict(_numbered(other.rows))
    if other.is_cut:
        view.rows = [row for key, row in _numbered(view.rows) if key in partners]
    states_of_stages = {row.state for row in view.stages}
    for key, row in _numbered(view.rows):
        partner = partners.get(key)
        if partner is None:
            continue
        # `train([load(n) for n in names])` has the function `train`, or else its whole text.
        has_loop = bool(re.search(r"\bfor |\bmap\(|…$", row.function))
        if has_loop and partner.function in row.function:
            row.function, row.attempts = partner.function, partner.attempts
        if partner.state in states_of_stages and _STATE_OF_OWNER.get(partner.state) == row.state:
            row.state, row.attempts = partner.state, partner.attempts
        # If a stage needs the notebook, the cell goes on in a second run, which reuses the lines that have ended.
        if view.stages and row.state == "reused" and partner.state in ("done", "cached"):
            row.state, row.attempts = partner.state, partner.attempts


def _numbered(rows: list[Row]) -> Iterator[tuple[tuple[str, int], Row]]:
    """Yield each row with a key. Several lines can have the same code."""
    seen = Counter[str]()
    for row in rows:
        seen[row.name] += 1
        yield (row.name, seen[row.name]), row


def _outcome(headline: str) -> str:
    """Return what the counts of a run say about its lines, whichever of its steps are stages."""
    states = re.findall(r"\d (failed|cancelled|done|cached)\b", headline)
    return next((state for state in ("failed", "cancelled", "done", "cached") if state in states), "")


# --- HTML ---------------------------------------------------------------------------------------------------------

_HTML = re.compile(
    r'(?P<above>.*?)<div class="mpreg-run-static">.*?<b>(?P<headline>.*?)</b>(?P<notes>.*?)'
    r'alt="Dependency graph: [^"]*"[^>]*></div>(?P<parts>.*?)(?:<details><summary>Details</summary>)?'
    r'<div style="margin-top:12px"><b>Steps</b></div><table>(?P<table>.*?)</table>(?P<below>.*)'
)
ADDED = r'<section class="mpreg-added">.*?</section>'
FIRST_LINE = r'<span data-first-line="([^"]*)">[^<]*</span>'
_PART = '<div style="margin-top:8px"><b>'


def _from_html(html: str) -> SavedView | None:
    html = re.sub(FIRST_LINE, r"\1", html)
    found = _HTML.match(re.sub(ADDED, "", html)) if "mpreg-run-static" in html else None
    if found is None:
        return None
    view = SavedView("text/html", found["headline"], is_cut=found["below"].startswith("<div><small>and "))
    view.others += [found["above"], *re.findall(r"Partial results: [^<]*", found["notes"])]
    view.others += re.findall(r"<b>Faults</b>.*?</table>", found["below"])
    view.printed = re.findall(r"<b>Printed</b></div>((?:<div><b>[^<]*</b></div><pre[^<]*</pre>)*)", found["below"])
    for part in found["parts"].split(_PART)[1:]:
        name, _, markup = part.partition("</b>")
        if name.startswith("✕ "):
            error, _, below = markup.partition("</div>")
            others = re.match(r'<div style="white-space:pre-wrap">.*?</div>', below)
            view.add_error(name.removeprefix("✕ "), error, others[0] if others else "")
        else:
            view.results[name] = part
    head, *lines = (re.findall(r"<t[hd] [^>]*>(.*?)</t[hd]>", row) for row in found["table"].split("</tr>")[:-1])
    for line in lines:
        cells = dict(zip(head, map(unescape, line), strict=False))
        state = cells["State"].partition(" ")[2]
        given = (cells.get(column, "") for column in ("Function", "Resources", "Attempts"))
        view.rows.append(Row(cells["Step"], state, *given))
    return view


# --- the text of --plain ------------------------------------------------------------------------------------------

_STATES = {mark: str(status) for status, mark in MARK.items()}
_HEADLINE = re.compile(r"(.*\d (?:step|statement)s?: .*?) in \d.*")
_BOX = re.compile(rf"[│ ]*(?P<mark>[{''.join(_STATES)}])[│ ]+(?P<name>\S.*?) {{2,}}(?P<function>\S.*?)(?: {{2,}}(.*))?")
_TABLE = re.compile(r"\n\n +Step +Node .*", re.DOTALL)


def _from_text(text: str) -> SavedView | None:
    found = _HEADLINE.match(text)
    if found is None or not _TABLE.search(text):
        return None
    view = SavedView("text/plain", found[1])
    for section in _TABLE.sub("", text).split("\n\n")[1:]:
        lines = section.split("\n")
        if _BOX.fullmatch(lines[0]):
            view.rows += [row for box in map(_BOX.fullmatch, lines) if box for row in _rows_of(box)]
        elif lines[0].startswith("✕ "):
            error = next((line for line in lines if re.match(r"  [\w.]+(: |$)", line)), "")
            step = re.sub(r"^✕ | failed(?: on .*|, after .*)?$", "", lines[0])
            view.add_error(step, error, section.partition("\n  The same")[2])
        elif lines[0].endswith(" printed"):
            view.printed.append(section)
        elif lines[0] != "Faults" and lines[0][:1] not in _STATES:  # Faults have times, and a box may lack a function.
            view.results[lines[0].partition("  ")[0]] = section
    view.rows.sort(key=lambda row: row.state if row.name.endswith("[]") else "")
    return view


def _rows_of(box: re.Match[str]) -> list[Row]:
    """Return the steps of a line of the graph. Items have no numbers, because a fan-out is one line in larger runs."""
    fan_out = re.fullmatch(r"(.*) \(\d+\)", box["name"])
    counts = re.findall(r"(\d+) (\w+)", box[4] or "")
    if fan_out and counts:
        return [Row(f"{fan_out[1]}[]", state, box["function"]) for count, state in counts for _ in range(int(count))]
    item = _ITEM.fullmatch(box["name"])
    return [Row(f"{item['line']}[]" if item else box["name"], _STATES[box["mark"]], box["function"])]

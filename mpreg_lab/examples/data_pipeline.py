"""Turn a messy CSV file into a report: parse, clean, aggregate and compare, on three nodes with different resources.

The file contains raw records of 344 penguins, see data/README.md. `python -m mpreg_lab.examples.data_pipeline` prints
the report. The functions are plain Python and do not depend on the cluster.
"""

from __future__ import annotations

import csv
import io
import math
import re
import statistics
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import date
from importlib import resources
from typing import Any

from mpreg_lab import LocalCluster, Workflow, parse_workflow
from mpreg_lab.examples import Functions, offer

SPECIES = ("Adelie", "Chinstrap", "Gentoo")
TITLE = "Penguins of the Palmer Archipelago"

Row = dict[str, Any]
"""The values of a penguin by column."""


@dataclass(frozen=True)
class Cleaned:
    """Rows with converted values.

    Attributes:
        rows: Numbers, dates, True/False and None instead of text and NA.
        dropped: The number of rows without any measurement, which were removed.
    """

    rows: list[Row]
    dropped: int


@dataclass(frozen=True)
class Means:
    """The means of a group. Missing values are ignored."""

    penguins: int
    body_mass_g: float
    flipper_length_mm: float
    bill_length_mm: float


@dataclass(frozen=True)
class Line:
    """A linear fit of body mass over flipper length, by least squares.

    Attributes:
        penguins: The number of penguins.
        r_squared: The explained share of the variance of body mass, from 0 to 1.
    """

    species: str
    penguins: int
    slope_g_per_mm: float
    intercept_g: float
    r_squared: float


# --- The functions that run on the nodes --------------------------------------------------------------------------


def parse_csv(text: str) -> list[dict[str, str]]:
    """Parse a CSV text. All values are strings.

    Values are separated by commas, semicolons or tabs. Empty rows and a byte order mark are ignored.

    Raises:
        ValueError: If the first row is not a header, a quote is not closed, or a line has too many or too few values.
            The message contains the line number.
    """
    lines = _lines(text.removeprefix("\ufeff"))
    first, header = next(lines, (0, []))
    columns = [name.strip() for name in header]
    while columns and not columns[-1]:  # Spreadsheets fill all rows up to the same length.
        columns.pop()
    rows: list[dict[str, str]] = []
    for number, values in lines:
        if len(values) < len(columns) or any(value.strip() for value in values[len(columns) :]):
            title = f". If line {first} is a title, remove all lines above the header"
            hint = title if len(values) > len(columns) and (not rows or len(columns) <= 2) else ""
            raise ValueError(f"line {number}: {len(values)} values for {len(columns)} columns{hint}")
        rows.append(dict(zip(columns, values, strict=False)))
    if twice := [name for name in columns if columns.count(name) > 1]:
        raise ValueError(f"line {first}: two columns are named {twice[0]!r}. This line must be the header")
    return rows


def clean_rows(rows: Iterable[Mapping[str, str]], drop: Sequence[str] = ()) -> Cleaned:
    """Convert names and types, drop columns, and drop penguins without measurements.

    Args:
        rows: The output of `parse_csv`.
        drop: The columns to drop, by their new names, such as "comments".

    Raises:
        ValueError: If a column to drop does not exist, or a value is invalid.
    """
    columns = [name for name, _ in _COLUMNS.values()]
    if unknown := sorted(set(drop).difference(columns)):
        raise ValueError(f"no column {', '.join(map(repr, unknown))}; there are {', '.join(columns)}")
    kept, dropped = [], 0
    for number, raw in enumerate(rows, start=1):
        row = _clean_row(number, raw)
        if all(row[name] is None for name in _MEASURED):
            dropped += 1
        else:
            kept.append({name: value for name, value in row.items() if name not in drop})
    return Cleaned(kept, dropped)


def aggregate(rows: Iterable[Row], by: str = "species") -> dict[str, Means]:
    """Return the means of each group of rows with the same value in the column `by`, sorted by that value.

    Raises:
        KeyError: If the column does not exist.
    """
    groups: dict[str, list[Row]] = {}
    for row in rows:
        groups.setdefault(row[by], []).append(row)
    return {
        name: Means(
            len(group), *(_mean(group, column) for column in ("body_mass_g", "flipper_length_mm", "bill_length_mm"))
        )
        for name, group in sorted(groups.items())
    }


def body_mass_model(rows: Iterable[Row], species: str) -> Line:
    """Fit body mass over flipper length for one species.

    Raises:
        ValueError: If fewer than two penguins of the species have both measurements.
    """
    pairs = [(row["flipper_length_mm"], row["body_mass_g"]) for row in rows if row["species"] == species]
    pairs = [(flipper, mass) for flipper, mass in pairs if flipper is not None and mass is not None]
    if len(pairs) < 2:
        raise ValueError(f"{len(pairs)} penguins of species {species!r} were measured; a line needs at least 2")
    flippers, masses = zip(*pairs, strict=True)
    slope, intercept = statistics.linear_regression(flippers, masses)
    return Line(species, len(pairs), slope, intercept, statistics.correlation(flippers, masses) ** 2)


def rank_models(models: Iterable[Line]) -> list[Line]:
    """Sort models by the variance that they explain, highest first."""
    return sorted(models, key=lambda model: (-model.r_squared, model.species))


def format_report(summary: Mapping[str, Means], title: str, ranking: Sequence[Line] = (), dropped: int = 0) -> str:
    """Return a report in Markdown."""
    lines = [f"# {title}", "", *_table(summary)]
    if ranking:
        lines += ["", "What flipper length tells about body mass:", ""]
        lines += [f"- {m.species}: {m.slope_g_per_mm:.1f} g for each mm, r² = {m.r_squared:.2f}" for m in ranking]
    if dropped:
        lines += ["", f"{dropped} penguin{' was' if dropped == 1 else 's were'} left out: nothing was measured."]
    return "\n".join(lines)


def strict_mean(rows: Iterable[Mapping[str, str]], column: str) -> float:
    """Return the mean of a column of raw rows.

    Raises:
        ValueError: If a value is not a number. The message contains the row number, from 1.
    """
    numbers = []
    for number, row in enumerate(rows, start=1):
        try:
            numbers.append(float(row[column]))
        except ValueError as exc:
            raise ValueError(f"row {number}: {column} is {row[column]!r}, not a number") from exc
    return statistics.fmean(numbers)


# --- The cluster and the workflow ---------------------------------------------------------------------------------

FUNCTIONS: Functions = {
    "csv-parser": (parse_csv,),
    "data-cleaner": (clean_rows,),
    "aggregator": (aggregate, body_mass_model, rank_models, strict_mean),
    "formatter": (format_report,),
}


def nodes() -> dict[str, list[str]]:
    """Return the nodes and their resources, for `LocalCluster`."""
    return {"ingest": ["csv-parser"], "process": ["data-cleaner", "aggregator"], "output": ["formatter"]}


WORKFLOW = """
rows    = parse_csv(text)                      @ "csv-parser"
clean   = clean_rows(rows, drop=["comments"])  @ "data-cleaner"
summary = aggregate(clean.rows, by="species")  @ "aggregator"
models  = [body_mass_model(clean.rows, species=name) @ "aggregator" for name in SPECIES]
ranking = rank_models(models)                  @ "aggregator"
report  = format_report(summary, TITLE, ranking=ranking, dropped=clean.dropped) @ "formatter"
"""
"""The workflow, in the notation of `%%mpreg_workflow` cells."""


def workflow(text: str | None = None) -> Workflow:
    """Return the complete workflow for a CSV text. None: the included penguin data."""
    values = {"text": penguins_text() if text is None else text, "SPECIES": SPECIES, "TITLE": TITLE}
    return parse_workflow(WORKFLOW, values).workflow


def penguins_text() -> str:
    """Return the included raw data. See data/README.md for the source."""
    return resources.files("mpreg_lab.examples").joinpath("data/penguins_raw.csv").read_text(encoding="utf-8")


def main() -> None:
    """Run the workflow on a cluster of three nodes and print the report."""
    with LocalCluster(nodes()) as cluster:
        offer(cluster, FUNCTIONS)
        print(cluster.run(workflow())["report"])


# --- Helpers ------------------------------------------------------------------------------------------------------


def _lines(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the line number and the values of each row that is not empty."""
    # The header shows the separator. Other rows can contain decimal commas, and a title has no separator.
    unquoted = re.sub('"[^"]*"', "", text[:10_000]).splitlines()
    separator = max(",;\t", key=next((line for line in unquoted if re.search(r"\S\s*[,;\t]", line)), "").count)
    lines = csv.reader(io.StringIO(text, newline=""), delimiter=separator, skipinitialspace=True, strict=True)
    try:
        for values in lines:
            if any(value.strip() for value in values):
                yield lines.line_num, values
    except csv.Error as exc:
        raise ValueError(f"line {lines.line_num}: {exc}. Check the quotes up to this line") from exc


def _number(value: str) -> float:
    number = float(value)
    if not math.isfinite(number):
        raise ValueError(value)
    return number


def _whole_number(value: str) -> int:
    """Return 13 for '13', and for '13.0', which pandas writes if the column has a missing value."""
    return int(re.sub(r"\.0*$", "", value))


def _species(value: str) -> str:
    """Return 'Adelie' for 'Adelie Penguin (Pygoscelis adeliae)'. Some rows contain 'penguin' in lower case."""
    if (match := re.fullmatch(r"(\w+) penguin \(.*\)", value, re.IGNORECASE)) is None:
        raise ValueError(value)
    return match[1]


_COLUMNS: dict[str, tuple[str, Callable[[str], Any]]] = {
    "studyName": ("study", str),
    "Sample Number": ("sample", _whole_number),
    "Species": ("species", _species),
    "Region": ("region", str),
    "Island": ("island", str),
    "Stage": ("stage", str),
    "Individual ID": ("individual", str),
    "Clutch Completion": ("clutch_complete", {"Yes": True, "No": False}.__getitem__),
    "Date Egg": ("egg_date", date.fromisoformat),
    "Culmen Length (mm)": ("bill_length_mm", _number),
    "Culmen Depth (mm)": ("bill_depth_mm", _number),
    "Flipper Length (mm)": ("flipper_length_mm", _number),
    "Body Mass (g)": ("body_mass_g", _number),
    "Sex": ("sex", {"MALE": "male", "FEMALE": "female"}.__getitem__),
    "Delta 15 N (o/oo)": ("delta_15_n", _number),
    "Delta 13 C (o/oo)": ("delta_13_c", _number),
    "Comments": ("comments", str),
}
"""The new name and the converter of each column of the file."""

_MEASURED = ("bill_length_mm", "bill_depth_mm", "flipper_length_mm", "body_mass_g")


def _clean_row(number: int, raw: Mapping[str, str]) -> Row:
    row: Row = {}
    for column, (name, read) in _COLUMNS.items():
        value = _value_in(number, raw, column).strip()
        try:
            row[name] = None if value in ("", "NA") else read(value)
        except (KeyError, ValueError) as exc:
            hint = ". Write a decimal point, and no commas" if read is _number and "," in value else ""
            hint = ". Write year-month-day, such as 2007-11-30" if name == "egg_date" else hint
            raise ValueError(f"row {number}: {column} cannot be {value!r}{hint}") from exc
    if row["species"] is None:
        raise ValueError(f"row {number}: there is no species. If the row is a total or a note, remove it")
    return row


def _value_in(number: int, raw: Mapping[str, str], column: str) -> str:
    """Return the value of a column. Without one of exactly this name, the letter case does not matter."""
    if column in raw:
        return raw[column]
    headers = [header for header in raw if header.casefold() == column.casefold()]
    if not headers:
        raise ValueError(f"row {number}: there is no column {column!r}")
    if len(headers) > 1:
        raise ValueError(f"row {number}: both {headers[0]!r} and {headers[1]!r} could be the column {column!r}")
    return raw[headers[0]]


def _mean(rows: Iterable[Row], column: str) -> float:
    """Return the mean of the known values, or nan if there are none."""
    values = [row[column] for row in rows if row[column] is not None]
    return statistics.fmean(values) if values else math.nan


def _table(summary: Mapping[str, Means]) -> list[str]:
    width = max([len("group"), *map(len, summary)])
    lines = [
        f"| {'group':<{width}} | penguins | body mass (g) | flipper (mm) | bill (mm) |",
        f"|:{'-' * width}-|---------:|--------------:|-------------:|----------:|",
    ]
    lines += [
        f"| {name:<{width}} | {m.penguins:>8} | {m.body_mass_g:>13.0f} | {m.flipper_length_mm:>12.1f} "
        f"| {m.bill_length_mm:>9.1f} |"
        for name, m in summary.items()
    ]
    return lines


if __name__ == "__main__":
    main()

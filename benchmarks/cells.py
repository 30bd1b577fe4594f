"""Time slow cells plainly, rewritten for joblib, and unchanged under a magic: `make bench ONLY=cells`.

Each tool runs each cell twice in a new kernel, with its defaults, so libraries use all processors in plain Python. It
is loaded at the top of the notebook, before the imports and the data. The first time includes the start of its workers,
and the time by which it has delayed these first cells. One loop also runs at several lengths, to find the shortest
at which the first execution gains.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import statistics
import sys
from pathlib import Path
from typing import NamedTuple

import nbclient
import nbformat
import psutil

from benchmarks.cell_tables import (
    MAGICS,
    PARALLEL,
    WORKFLOW,
    Length,
    Row,
    line_of,
    table_of,
    table_of_lengths,
    write,
)
from benchmarks.machine import describe_machine

ROOT = Path(__file__).parents[1]
PLAIN, JOBLIB = "plain Python", "rewritten for joblib"


class Cell(NamedTuple):
    """A cell that leaves a number in `check`. `N` is the number of its items."""

    title: str
    count: int
    setup: str
    text: str
    for_joblib: str
    magic: str = PARALLEL


class Measured(NamedTuple):
    """The seconds of the cells at the top of a notebook and of both executions of a cell, and its result."""

    setup_s: float
    first_s: float
    second_s: float
    result: float


_SAMPLES = """
from sklearn import datasets, ensemble, model_selection, tree
X, y = datasets.make_regression(N, 30, noise=5, random_state=0)
"""
_REVIEWS = """
things = "kettle phone jacket lamp novel tent printer".split()
verdicts = ["arrived broken", "works wonderfully", "is worth every cent", "stopped after a week", "looks cheap"]
reviews = [f"The {things[n % 7]} of order {n} {verdicts[n % 5]}, and its box {verdicts[n % 3]}." for n in range(N)]
"""
CELLS = {
    "models": Cell(
        "compare {} forests",
        8,
        """
from sklearn.datasets import make_regression
from sklearn.ensemble import ExtraTreesRegressor
from sklearn.model_selection import cross_val_score
X, y = make_regression(1200, 20, noise=5, random_state=0)
""",
        """
scores = {}
for depth in range(6, 6 + N):
    model = ExtraTreesRegressor(60, max_depth=depth, random_state=0)
    scores[depth] = cross_val_score(model, X, y, cv=3).mean()
    print(depth, scores[depth])
check = sum(scores.values())
""",
        """
def score(depth):
    return cross_val_score(ExtraTreesRegressor(60, max_depth=depth, random_state=0), X, y, cv=3).mean()
check = sum(Parallel(-1)(delayed(score)(depth) for depth in range(6, 6 + N)))
""",
    ),
    "bootstrap": Cell(
        "a bootstrap of {} samples from one generator",
        400,
        """
import numpy as np
data = np.random.default_rng(0).gamma(2, size=600)
def spread(sample):
    return np.median(np.abs(sample[:, None] - sample))
""",
        """
rng = np.random.default_rng(1)
spreads = []
for _ in range(N):
    sample = rng.choice(data, len(data))
    spreads.append(spread(sample))
check = np.std(spreads)
""",
        """
rng = np.random.default_rng(1)
check = np.std(Parallel(-1)(delayed(spread)(rng.choice(data, len(data))) for _ in range(N)))
""",
    ),
    "apply": Cell(
        "`apply` to {} texts",
        6000,
        """
import difflib, random
import pandas as pd
letters = random.Random(0)
words = ["".join(letters.choices("aeinrst", k=7)) for _ in range(150)]
table = pd.DataFrame({"typed": ["".join(letters.choices("aeinrst", k=7)) for _ in range(N)]})
def matches(word):
    return len(difflib.get_close_matches(word, words, cutoff=0.8))
""",
        """
table["matches"] = table["typed"].apply(matches)
check = table["matches"].sum()
""",
        """
table["matches"] = Parallel(-1)(delayed(matches)(word) for word in table["typed"])
check = table["matches"].sum()
""",
    ),
    "rows": Cell(
        "`apply(axis=1)` to {} rows",
        8000,
        """
import difflib
import pandas as pd
pairs = pd.DataFrame({"id": range(N), "typed": [f"{n} Chestnut Aveneu, Litle Marlow " * 2 for n in range(N)]})
def closeness(row):
    return difflib.SequenceMatcher(None, row["typed"], f"{row['id']} Chestnut Avenue, Little Marlow " * 3).ratio()
""",
        """
check = pairs.apply(closeness, axis=1).sum()
""",
        """
check = sum(Parallel(-1)(delayed(closeness)(row) for _, row in pairs.iterrows()))
""",
    ),
    "records": Cell(
        "{} searches in a list of 50,000 dicts",
        40,
        """
loans = [{"branch": n % 40, "days": n % 29, "titles": [f"book {n}"]} for n in range(50_000)]
def overdue(limit):
    return sum(len(sorted(loan["titles"][0])) for loan in loans if loan["days"] + loan["branch"] >= limit / 4)
""",
        """
check = sum([overdue(limit) for limit in range(N)])
""",
        """
check = sum(Parallel(-1)(delayed(overdue)(limit) for limit in range(N)))
""",
    ),
    "arrays": Cell(
        "{} arrays of 16 MB from a generator",
        30,
        """
import numpy as np
def signals():
    for n in range(N):
        yield np.linspace(0, n, 2_000_000)
def peak(signal):
    return np.abs(np.fft.rfft(signal)).max()
""",
        """
check = sum([peak(signal) for signal in signals()])
""",
        """
check = sum(Parallel(-1)(delayed(peak)(signal) for signal in signals()))
""",
    ),
    "brief": Cell(
        "{} iterations of 0.2 µs",
        5_000_000,
        "",
        """
check = 0
for n in range(N):
    check += abs(n % 7 - 3)
""",
        "",
    ),
    "digits": Cell(
        "the README's workflow: {} cross-validations",
        3,
        """
from sklearn import datasets, model_selection, svm
strengths = [10.0 ** (n - 1) for n in range(N)]
""",
        """
X, y = datasets.load_digits(return_X_y=True)
pixels = X / 16
scores = [model_selection.cross_val_score(svm.SVC(C=C), pixels, y, cv=10) for C in strengths]
check = max(folds.mean() for folds in scores)
""",
        """
X, y = datasets.load_digits(return_X_y=True)
pixels = X / 16
scores = Parallel(-1)(delayed(model_selection.cross_val_score)(svm.SVC(C=C), pixels, y, cv=10) for C in strengths)
check = max(folds.mean() for folds in scores)
""",
        WORKFLOW,
    ),
    "table": Cell(
        "three summaries of a table of {} rows",
        3_000_000,
        """
import numpy as np
import pandas as pd
rng = np.random.default_rng(0)
trips = pd.DataFrame({"driver": rng.integers(0, 4000, N), "week": rng.integers(0, 52, N)})
trips["km"], trips["hours"] = rng.gamma(2, 4, N), rng.uniform(0.1, 2, N)
""",
        """
timed = trips.assign(speed=trips["km"] / trips["hours"])
ordered = timed.sort_values("speed")
usual = timed.groupby("driver")["speed"].median()
fastest = timed.groupby("week")["speed"].quantile(0.95)
check = ordered["km"].iloc[0] + usual.min() + fastest.max()
""",
        """
timed = trips.assign(speed=trips["km"] / trips["hours"])
summaries = [
    lambda table: table.sort_values("speed"),
    lambda table: table.groupby("driver")["speed"].median(),
    lambda table: table.groupby("week")["speed"].quantile(0.95),
]
ordered, usual, fastest = Parallel(-1)(delayed(summary)(timed) for summary in summaries)
check = ordered["km"].iloc[0] + usual.min() + fastest.max()
""",
        WORKFLOW,
    ),
    "images": Cell(
        "three stages for {} images of 8 MB",
        40,
        """
import numpy as np
from scipy import ndimage
def photo(n):
    return np.random.default_rng(n).normal(size=(1000, 1000))
def blur(image):
    return ndimage.gaussian_filter(image, 5)
def stars(image):
    return ndimage.label(image > 0.1)[1]
""",
        """
photos = [photo(n) for n in range(N)]
blurred = [blur(image) for image in photos]
found = [stars(image) for image in blurred]
check = sum(found)
""",
        """
photos = Parallel(-1)(delayed(photo)(n) for n in range(N))
blurred = Parallel(-1)(delayed(blur)(image) for image in photos)
check = sum(Parallel(-1)(delayed(stars)(image) for image in blurred))
""",
        WORKFLOW,
    ),
    "files": Cell(
        "a loop of three stages over {} CSV files",
        40,
        """
import tempfile
import numpy as np
import pandas as pd
folder = tempfile.TemporaryDirectory()
files = [f"{folder.name}/{n}.csv" for n in range(N)]
rng = np.random.default_rng(0)
sales = pd.DataFrame({"shop": rng.choice([" North", "south ", "East"], 100_000), "amount": rng.gamma(2, 30, 100_000)})
sales["day"] = pd.Timestamp("2024-01-01") + pd.to_timedelta(rng.integers(0, 365, 100_000), "D")
text = sales.to_csv(index=False)
for n, name in enumerate(files):
    with open(name, "w") as file:
        file.write(f"{text}East,{n},2024-01-01")
def load(name):
    return pd.read_csv(name, parse_dates=["day"])
def clean(table):
    return table.assign(shop=table["shop"].str.strip().str.lower()).drop_duplicates()
def best_month(table):
    return table.groupby(["shop", table["day"].dt.month])["amount"].median().max()
""",
        """
best = {}
for name in files:
    raw = load(name)
    tidy = clean(raw)
    best[name] = best_month(tidy)
check = sum(best.values())
""",
        """
check = sum(Parallel(-1)(delayed(lambda name: best_month(clean(load(name))))(name) for name in files))
""",
        WORKFLOW,
    ),
    "sweep": Cell(
        "a sweep of {} brief fits on a DataFrame",
        150,
        """
import numpy as np
import pandas as pd
from sklearn.tree import DecisionTreeClassifier
answers = pd.DataFrame(np.random.default_rng(0).integers(1, 6, (1500, 12))).add_prefix("question ")
stays = answers.sum(axis=1) > 36
known, unknown, known_stays, unknown_stays = answers[:1200], answers[1200:], stays[:1200], stays[1200:]
""",
        """
accuracies = []
for leaves in range(2, 2 + N):
    model = DecisionTreeClassifier(max_leaf_nodes=leaves, random_state=0)
    model.fit(known, known_stays)
    guessed = model.predict(unknown)
    accuracies.append(np.mean(guessed == unknown_stays))
check = sum(accuracies)
""",
        """
def accuracy(leaves):
    model = DecisionTreeClassifier(max_leaf_nodes=leaves, random_state=0).fit(known, known_stays)
    return np.mean(model.predict(unknown) == unknown_stays)
check = sum(Parallel(-1)(delayed(accuracy)(leaves) for leaves in range(2, 2 + N)))
""",
        WORKFLOW,
    ),
    "series": Cell(
        "a grid of {} time-series models of statsmodels",
        18,
        """
import itertools, warnings
import numpy as np
import pandas as pd
from statsmodels.tsa.statespace.sarimax import SARIMAX
warnings.simplefilter("ignore")
noise = np.random.default_rng(0).normal(size=200)
quarters = pd.date_range("1970", periods=200, freq="QS")
visits = pd.Series(noise.cumsum() + 3 * np.sin(np.arange(200) * np.pi / 2), quarters)
orders = list(itertools.islice(itertools.cycle(itertools.product(range(3), range(2), range(3))), N))
""",
        """
criteria = []
for order in orders:
    model = SARIMAX(visits, order=order, seasonal_order=(1, 0, 0, 4))
    fitted = model.fit(disp=False)
    criteria.append(fitted.aic)
check = min(criteria)
""",
        """
def criterion(order):
    return SARIMAX(visits, order=order, seasonal_order=(1, 0, 0, 4)).fit(disp=False).aic
check = min(Parallel(-1)(delayed(criterion)(order) for order in orders))
""",
        WORKFLOW,
    ),
    "particles": Cell(
        "40 rounds of a simulation over {} small arrays",
        10_000,
        """
import numpy as np
starts = list(np.random.default_rng(0).normal(size=(N, 3)))
""",
        """
places = starts
centre = np.ones(3)
for _ in range(40):
    places = [0.9 * place + 0.1 * centre for place in places]
    centre = np.median(places, axis=0)
check = centre.sum()
""",
        "",
        WORKFLOW,
    ),
    "letters": Cell(
        "parsing {} small files into objects",
        4000,
        """
import email, email.policy, pathlib, tempfile
folder = tempfile.TemporaryDirectory()
files = [f"{folder.name}/{n}.eml" for n in range(N)]
for n, name in enumerate(files):
    head = f"From: shop{n % 50}@example.org\\nSubject: Order {n}\\nContent-Type: text/plain; charset=utf-8\\n\\n"
    pathlib.Path(name).write_text(head + "Your parcel is on its way.\\n" * (n % 40))
def parse(name):
    with open(name, "rb") as file:
        return email.message_from_binary_file(file, policy=email.policy.default)
""",
        """
letters = [parse(name) for name in files]
check = sum(len(letter.get_payload()) for letter in letters)
""",
        """
letters = Parallel(-1)(delayed(parse)(name) for name in files)
check = sum(len(letter.get_payload()) for letter in letters)
""",
        WORKFLOW,
    ),
    "forest": Cell(
        "one forest with `n_jobs=-1` on {} rows",
        10_000,
        _SAMPLES,
        """
model = ensemble.RandomForestRegressor(20, n_jobs=-1, random_state=0).fit(X, y)
check = model.score(X, y)
""",
        "",
        WORKFLOW,
    ),
    "boosting": Cell(
        "one boosted model on {} rows",
        100_000,
        _SAMPLES,
        """
model = ensemble.HistGradientBoostingRegressor(max_iter=200, early_stopping=False)
model.fit(X, y)
check = model.score(X, y)
""",
        "",
        WORKFLOW,
    ),
    "search": Cell(
        "`GridSearchCV(n_jobs=-1)` on {} rows",
        10_000,
        _SAMPLES,
        """
depths = {"max_depth": [6, 8, 10, 12]}
search = model_selection.GridSearchCV(tree.DecisionTreeRegressor(random_state=0), depths, n_jobs=-1).fit(X, y)
check = search.best_score_
""",
        "",
        WORKFLOW,
    ),
    "matrices": Cell(
        "a product and a system of {} equations",
        4000,
        "import numpy as np",
        """
factors = np.random.default_rng(0).normal(size=(N, N))
weights = np.linalg.solve(factors @ factors.T + N * np.eye(N), np.ones(N))
check = weights.sum()
""",
        "",
        WORKFLOW,
    ),
    "threads": Cell(
        "three boosted models on {} rows, each of which uses threads",
        50_000,
        _SAMPLES
        + """
def score(rate):
    model = ensemble.HistGradientBoostingRegressor(learning_rate=rate, max_iter=200, early_stopping=False)
    return model.fit(X, y).score(X, y)
""",
        """
scores = [score(rate) for rate in (0.03, 0.1, 0.3)]
check = max(scores)
""",
        "check = max(Parallel(-1)(delayed(score)(rate) for rate in (0.03, 0.1, 0.3)))",
        WORKFLOW,
    ),
    "cleaning": Cell(
        "seven lines that clean a table of {} rows",
        1_000_000,
        """
import numpy as np
import pandas as pd
rng = np.random.default_rng(0)
stations = [f" station {n}" for n in range(80)]
hours = pd.date_range("2024", periods=8000, freq="h").astype(str)
raw = pd.DataFrame({"station": rng.choice(stations, N), "hour": rng.choice(hours, N), "kelvin": rng.normal(283, 9, N)})
""",
        """
df = raw.drop_duplicates(["station", "hour"])
df["station"] = df["station"].str.strip()
df["hour"] = pd.to_datetime(df["hour"])
df["celsius"] = df["kelvin"] - 273.15
df = df[df["celsius"].between(-15, 35)]
df = df.sort_values(["station", "hour"])
check = df.groupby("station")["celsius"].mean().sum()
""",
        "",
        WORKFLOW,
    ),
    "tokens": Cell(
        "five lines that split {} texts into words",
        40_000,
        """
import pandas as pd
texts = [" ".join(f"Word{n * place % 4999}" for place in range(30)) for n in range(N)]
""",
        """
df = pd.DataFrame({"text": texts})
df["words"] = df["text"].str.lower().str.split()
df["words"] = df["words"].apply(lambda words: [word for word in words if not word.endswith("0")])
df["distinct"] = df["words"].apply(lambda words: len(set(words)))
check = df["distinct"].sum()
""",
        "",
        WORKFLOW,
    ),
    "embeddings": Cell(
        "MiniLM embeds {} texts in batches of 32",
        800,
        _REVIEWS
        + """
import numpy as np
from sentence_transformers import SentenceTransformer
model = SentenceTransformer("sentence-transformers/all-MiniLM-L6-v2", device="cpu")
batches = [reviews[start : start + 32] for start in range(0, N, 32)]
""",
        """
vectors = [model.encode(batch) for batch in batches]
check = np.abs(np.vstack(vectors)).sum(dtype=float)
""",
        "",
        WORKFLOW,
    ),
    "sentiment": Cell(
        "DistilBERT classifies {} texts one by one",
        70,
        _REVIEWS
        + """
from transformers import pipeline
name = "distilbert/distilbert-base-uncased-finetuned-sst-2-english"
classifier = pipeline("sentiment-analysis", model=name, device="cpu")
def label(text):
    return classifier(text)[0]["label"]
""",
        """
labels = [label(text) for text in reviews]
check = labels.count("POSITIVE")
""",
        "",
        WORKFLOW,
    ),
    "walk": Cell(
        "a walk of {} steps, each of which needs the last",
        1_500_000,
        "",
        """
visited = []
check = 1
for tick in range(N):
    check = (17 * check + tick) % 2003
    visited.append((tick, check))
""",
        "",
        WORKFLOW,
    ),
    "steps": Cell(
        "three brief steps with scikit-learn",
        1,
        "from sklearn import datasets, neighbors",
        """
X, y = datasets.load_wine(return_X_y=True)
model = neighbors.KNeighborsClassifier().fit(X, y)
check = model.score(X, y)
""",
        "",
        WORKFLOW,
    ),
}
GROWING = Cell(
    "{} forests of equal size",
    1,
    CELLS["models"].setup,
    """
scores = {}
for seed in range(N):
    model = ExtraTreesRegressor(60, max_depth=10, random_state=seed)
    scores[seed] = cross_val_score(model, X, y, cv=3).mean()
check = sum(scores.values())
""",
    "",
)
"""A loop that both magics make parallel. It is measured with each of `LENGTHS` as its number of items."""
LENGTHS = (2, 4, 8, 16, 32)
_LOADS = {PLAIN: "", JOBLIB: "from joblib import Parallel, delayed"}
_NOW = "times.append(time.perf_counter())"


def measure(cell: Cell, tool: str, scale: float, *, loads_first: bool = True, repeats: bool = True) -> Measured:
    """Run a cell twice in a new kernel.

    Args:
        loads_first: Whether the tool is loaded at the top. Otherwise, that is part of the first execution.
        repeats: False leaves out the second execution.
    """
    text = {PLAIN: cell.text, JOBLIB: cell.for_joblib}.get(tool, tool + cell.text)
    load = _LOADS.get(tool, "%load_ext mpreg_lab")
    setup = f"N = {math.ceil(cell.count * scale)}\n{cell.setup}"
    beginning = [load, setup, _NOW] if loads_first else [setup, _NOW, load]
    report = "print([*[end - start for start, end in zip(times, times[1:])], float(check)])"
    second = text if repeats else ""
    sources = [f"import time\ntimes = []\n{_NOW}", *beginning, text, _NOW, second, _NOW, report]
    notebook = nbformat.v4.new_notebook(cells=list(map(nbformat.v4.new_code_cell, sources)))
    nbclient.NotebookClient(notebook, timeout=600, extra_arguments=["--log-level=ERROR"]).execute()
    return Measured(*json.loads(notebook.cells[-1].outputs[0].text))


def compare(cell: Cell, tools: list[str], rounds: int, scale: float, *, repeats: bool = True) -> dict[str, Measured]:
    """Let plain Python and the tools take turns, and return their medians.

    The first time of a tool includes the time by which it has delayed the cells above.

    Raises:
        ValueError: If their results differ.
    """
    tools = [PLAIN, *tools]
    measured = [{tool: measure(cell, tool, scale, repeats=repeats) for tool in tools} for _ in range(rounds)]
    results = [found.result for of_round in measured for found in of_round.values()]
    # The tools give libraries different numbers of threads, which changes their rounding.
    if not all(math.isclose(result, results[0], rel_tol=1e-6) for result in results):
        raise ValueError(f"the tools have different results for {cell.title!r}: {results}")
    medians = {tool: _medians([of_round[tool] for of_round in measured]) for tool in tools}
    for tool, found in medians.items():
        delay_s = max(0.0, found.setup_s - medians[PLAIN].setup_s)
        medians[tool] = found._replace(first_s=found.first_s + delay_s)
    return medians


def row_for(cell: Cell, rounds: int, scale: float) -> Row:
    """Measure both executions of a cell under its magic, and with joblib if it has such a version."""
    medians = compare(cell, [JOBLIB, cell.magic] if cell.for_joblib else [cell.magic], rounds, scale)
    seconds = {tool: (found.first_s, found.second_s) for tool, found in medians.items()}
    title = cell.title.format(f"{math.ceil(cell.count * scale):,}")
    return Row(title, cell.magic, seconds[PLAIN], seconds.get(JOBLIB, ()), seconds[cell.magic])


def length_for(items: int, rounds: int) -> Length:
    """Measure the first execution of the growing loop under both magics."""
    medians = compare(GROWING._replace(count=items), list(MAGICS), rounds, 1, repeats=False)
    return Length(items, medians[PLAIN].first_s, {magic: medians[magic].first_s for magic in MAGICS})


def _medians(rounds: list[Measured]) -> Measured:
    return Measured(*map(statistics.median, zip(*rounds, strict=True)))


def directly_after_load(rounds: int) -> str:
    """Measure the brief workflow without any time for a start in the background."""
    found = _medians([measure(CELLS["steps"], WORKFLOW, 1, loads_first=False) for _ in range(rounds)])
    return f"If the three brief steps directly follow `%load_ext`, both cells together take {found.first_s:.1f} s."


def main() -> None:
    """Only a measurement of all cells at their full size also measures the start, and writes the pages."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cells", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="each takes about a quarter of an hour")
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the number of items")
    parser.add_argument("--only", nargs="+", choices=CELLS, help="only these cells")
    options = parser.parse_args()
    if options.rounds < 1 or options.scale <= 0:
        parser.error("--rounds and --scale must be positive")
    os.environ["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    footer = f"Machine: {describe_machine()}"
    footer += ", busy with other work. " if psutil.cpu_percent(1) > 20 else ". "
    footer += "One round." if options.rounds == 1 else f"Medians of {options.rounds} rounds."
    rows = []
    for name in options.only or CELLS:
        rows.append(row_for(CELLS[name], options.rounds, options.scale))
        print(line_of(rows[-1]), file=sys.stderr, flush=True)
    print(table_of(rows), footer, sep="\n\n", flush=True)
    if options.scale != 1 or options.only:
        return
    after_load = directly_after_load(options.rounds)
    lengths = [length_for(items, options.rounds) for items in LENGTHS]
    print(after_load, table_of_lengths(lengths), sep="\n\n")
    write(rows, lengths, after_load, footer, ROOT)


if __name__ == "__main__":
    main()

"""The jobs, and the program that runs them with one tool: `python -m benchmarks.everyday.jobs TOOL SCALE`.

As in a notebook, their functions belong to `__main__`, so each tool must send them together with their variables.
"""

from __future__ import annotations

import gc
import json
import os
import re
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import pandas as pd

from benchmarks.everyday.tools import TOOLS, WORKERS, Tool

Work = Callable[[], Iterable[float]]
PRICES = {f"article {number}": 1 + number % 97 / 4 for number in range(5_000)}


def count_syllables(text: str) -> int:
    return sum(len(re.findall("[aeiouy]+", word.lower())) for word in text.split())


def texts(tool: Tool, count: int) -> Work:
    reviews = [f"Order {i}: " + "the delivery was early but one glass had broken " * 5 for i in range(count)]
    return partial(tool.map, count_syllables, reviews)


def collatz_steps(number: int) -> int:
    steps = 0
    while number > 1:
        number, steps = 3 * number + 1 if number % 2 else number // 2, steps + 1
    return steps


def numbers(tool: Tool, count: int) -> Work:
    return partial(tool.map, collatz_steps, range(count))


def load_events(day: int) -> list[dict[str, Any]]:
    return [{"id": i, "page": f"/shop/{i * day}", "clicks": [i % 5, i % 13]} for i in range(30_000)]


def keep_clicked(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [event | {"depth": len(event["page"].split("/"))} for event in events if event["clicks"][0]]


def score_events(events: list[dict[str, Any]]) -> int:
    return sum(event["depth"] + len(event["page"]) for event in events)


def records(tool: Tool, count: int, keeps: bool = False) -> Work:
    return partial(tool.stages, [load_events, keep_clicked, score_events], list(range(count)), keeps=keeps)


def load_image(seed: int) -> np.ndarray:
    return np.random.default_rng(seed).random((1_000, 1_000, 3))


def correct_gamma(image: np.ndarray) -> np.ndarray:
    return np.sqrt(image).clip(0.05, 0.95)


def mean_level(image: np.ndarray) -> float:
    return float(image.mean())


def images(tool: Tool, count: int, keeps: bool = False) -> Work:
    return partial(tool.stages, [load_image, correct_gamma, mean_level], list(range(count)), keeps=keeps)


def price_basket(customer: int) -> float:
    return sum(PRICES[f"article {customer * i % len(PRICES)}"] for i in range(3_000))


def baskets(tool: Tool, count: int) -> Work:
    return partial(tool.submit, price_basket, range(count))


def _sales(rows: int, shops: int) -> pd.DataFrame:
    random = np.random.default_rng(0)
    names = np.array([f"shop {number}" for number in range(shops)])
    return pd.DataFrame(
        {
            "shop": names[np.arange(rows) % shops],
            "day": random.integers(365, size=rows),
            "price": random.random(rows),
            "sold": random.integers(20, size=rows),
        }
    )


def fit_trend(sales: pd.DataFrame) -> float:
    weekly = sales.groupby("day")["sold"].sum().rolling(7, min_periods=1).median()
    return float(weekly.mean() + sum(np.polyfit(sales["day"], sales["price"], degree)[-1] for degree in range(1, 7)))


def groups(tool: Tool, count: int) -> Work:
    sales = _sales(2_500 * count, count)
    return lambda: tool.map(fit_trend, [part for _, part in sales.groupby("shop")])


def grid_search(tool: Tool, count: int) -> Work:
    from sklearn.datasets import load_digits
    from sklearn.model_selection import GridSearchCV
    from sklearn.svm import SVC

    data, digits = load_digits(return_X_y=True)
    search = GridSearchCV(SVC(gamma=1e-3), {"C": list(np.geomspace(0.1, 10, max(1, count // 4)))}, cv=4, refit=False)

    def work() -> Iterable[float]:
        with tool.backend():
            return search.fit(data, digits).cv_results_["mean_test_score"]

    return work


def revenue(sale: pd.Series) -> float:
    discount = 0.1 if sale["day"] % 7 > 4 or sale["shop"].endswith("0") else 0.0
    return round(sale["price"] * sale["sold"] * (1 - discount), 2)


def rows(tool: Tool, count: int) -> Work:
    return partial(tool.apply_to_rows, revenue, _sales(count, 100))


class Job(NamedTuple):
    """`prepare` creates the data, which is not timed. `title` has a place for `count`."""

    title: str
    count: int
    prepare: Callable[[Tool, int], Work]


JOBS = {
    "texts": Job("`map` over {:,} short texts", 20_000, texts),
    "numbers": Job("`map` over {:,} numbers", 150_000, numbers),
    "groups": Job("`map` over {:,} groups of a table", 200, groups),
    "records": Job("cell: three steps over {:,} lists of dicts", 12, records),
    "images": Job("cell: three steps over {:,} images", 30, images),
    "baskets": Job("{:,} `submit`s that use a dict of 5,000 prices", 1_000, baskets),
    "search": Job("{:,} fits of a grid search, through joblib", 16, grid_search),
    "rows": Job("`apply` to {:,} rows", 80_000, rows),
}
KEEPING = {
    f"{name}, kept": JOBS[name]._replace(prepare=partial(JOBS[name].prepare, keeps=True))
    for name in ("records", "images")
}
"""The cells with their default option, which keeps the intermediate results."""


def import_libraries(_: int) -> None:
    import pandas  # noqa: F401
    import sklearn.model_selection
    import sklearn.svm  # noqa: F401

    time.sleep(0.2)  # Otherwise, one worker could take all calls.


def measure(tool: Tool, job: Job, scale: float) -> tuple[float, float, list[float]] | None:
    """Return the seconds, the processor time of this process, and the results. None: the tool cannot run the job."""
    work = job.prepare(tool, max(2, round(job.count * scale)))
    gc.collect()
    begun_s = time.perf_counter()
    used_s = time.process_time()
    try:
        results = work()
    except NotImplementedError:
        return None
    return time.perf_counter() - begun_s, time.process_time() - used_s, [*map(float, results)]


def main(name: str, scale: str) -> None:
    """Answer with a line of JSON when the tool is ready, and for each line of the input, which names a job."""
    answers = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)  # What a tool prints must not mix with the answers.
    tool = TOOLS[name]()
    try:
        with suppress(NotImplementedError):
            tool.submit(import_libraries, range(3 * WORKERS))
        print(json.dumps("ready"), file=answers)
        for line in sys.stdin:
            job = (JOBS | KEEPING)[line.strip()]
            print(json.dumps(measure(tool, job, float(scale))), file=answers)
    finally:
        tool.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])

"""Predict the sex of penguins with three models on three nodes, combine the predictions and explain them.

The features are extracted from the raw file, split and normalised. Each of the three scikit-learn models is trained on
the node that holds its resource, and stays there. Only predictions are sent. The probabilities of the models are
averaged. The explanation consists of permutation importances, and of the contribution of each feature for one penguin.
All accuracies are measured on test data. The same seed gives the same figures.

It needs scikit-learn: `pip install ".[examples]"` in a clone of the repository.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from sklearn.ensemble import RandomForestClassifier
from sklearn.inspection import permutation_importance
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import accuracy_score
from sklearn.model_selection import train_test_split
from sklearn.neighbors import KNeighborsClassifier
from sklearn.preprocessing import StandardScaler

from mpreg_lab import LocalCluster, Run, Workflow, parse_workflow
from mpreg_lab.examples import Functions, offer

from .data_pipeline import SPECIES, Cleaned, Row, clean_rows, parse_csv, penguins_text

MEASURES = ("bill_length_mm", "bill_depth_mm", "flipper_length_mm", "body_mass_g")
NAMES = (*MEASURES, *(f"is_{species.lower()}" for species in SPECIES))
"""The features of a penguin, in order."""

SHUFFLES = 10

_SKLEARN_LOCK = threading.Lock()
"""scikit-learn replaces the filters of warnings while it works. Two threads that do so can lose them, and get false
warnings. The threads of a process therefore take turns, as they do for the GIL anyway."""


@dataclass(frozen=True)
class Features:
    """The input of the models.

    Attributes:
        values: One row per penguin, with the columns NAMES.
        female: The target: whether the penguin is female.
        left_out: The number of penguins of unknown sex or without measurements.
    """

    values: np.ndarray
    female: np.ndarray
    left_out: int


@dataclass(frozen=True)
class Split:
    """Penguins for training and for testing."""

    train: np.ndarray
    train_female: np.ndarray
    test: np.ndarray
    test_female: np.ndarray


@dataclass(frozen=True)
class Model:
    """A trained model and its name."""

    name: str
    classifier: Any


@dataclass(frozen=True)
class Forecast:
    """The predicted probability that each test penguin is female, and the accuracy."""

    name: str
    female: np.ndarray
    accuracy: float


@dataclass(frozen=True)
class Evidence:
    """The contribution of each feature to the log-odds of the linear model, for one penguin.

    Attributes:
        row: The index of the penguin in the test data. The linear model is least certain about it.
        base: The log-odds of an average penguin. The base and all contributions add up to the log-odds.
    """

    row: int
    probability: float
    female: bool
    base: float
    contributions: dict[str, float]


# --- The functions that run on the nodes --------------------------------------------------------------------------


def extract_features(rows: Sequence[Row]) -> Features:
    """Extract numbers from cleaned rows. The species becomes three columns of 0 and 1."""
    known = [row for row in rows if row["sex"] is not None]
    values = [
        [*(row[measure] for measure in MEASURES), *(float(row["species"] == species) for species in SPECIES)]
        for row in known
    ]
    return Features(
        np.array(values, float), np.array([row["sex"] == "female" for row in known]), len(rows) - len(known)
    )


def split(features: Features, *, seed: int, test_share: float = 0.3) -> Split:
    """Split the penguins into training and test data, with the same share of females."""
    train, test, train_female, test_female = train_test_split(
        features.values, features.female, test_size=test_share, random_state=seed, stratify=features.female
    )
    return Split(train, train_female, test, test_female)


def normalise(parts: Split) -> Split:
    """Scale each feature to mean 0 and standard deviation 1, based on the training data only."""
    scaler = StandardScaler().fit(parts.train)
    return replace(parts, train=scaler.transform(parts.train), test=scaler.transform(parts.test))


def train_linear(parts: Split) -> Model:
    """Train a logistic regression."""
    with _SKLEARN_LOCK:
        return Model("linear", LogisticRegression().fit(parts.train, parts.train_female))


def train_forest(parts: Split, *, seed: int) -> Model:
    """Train a random forest of 200 decision trees."""
    with _SKLEARN_LOCK:
        return Model("forest", RandomForestClassifier(200, random_state=seed).fit(parts.train, parts.train_female))


def train_neighbours(parts: Split) -> Model:
    """Train a nearest-neighbour model with nine neighbours."""
    with _SKLEARN_LOCK:
        return Model("neighbours", KNeighborsClassifier(9).fit(parts.train, parts.train_female))


def predict(model: Model, parts: Split) -> Forecast:
    """Predict the test data with a model."""
    with _SKLEARN_LOCK:
        return _forecast(model.name, model.classifier.predict_proba(parts.test)[:, 1], parts)


def importance(model: Model, parts: Split, *, seed: int) -> dict[str, float]:
    """Return the loss of accuracy when each feature is shuffled, as the mean of ten shuffles."""
    with _SKLEARN_LOCK:
        found = permutation_importance(
            model.classifier, parts.test, parts.test_female, n_repeats=SHUFFLES, random_state=seed
        )
    return dict(zip(NAMES, map(float, found.importances_mean), strict=True))


def evidence(model: Model, parts: Split) -> Evidence:
    """Explain the prediction that a linear model is least certain about."""
    with _SKLEARN_LOCK:
        probabilities = model.classifier.predict_proba(parts.test)[:, 1]
    row = int(np.argmin(abs(probabilities - 0.5)))
    contributions = model.classifier.coef_[0] * parts.test[row]
    return Evidence(
        row,
        float(probabilities[row]),
        bool(parts.test_female[row]),
        float(model.classifier.intercept_[0]),
        dict(zip(NAMES, map(float, contributions), strict=True)),
    )


def ensemble(forecasts: Sequence[Forecast], parts: Split) -> Forecast:
    """Average the probabilities of several models."""
    with _SKLEARN_LOCK:
        return _forecast("ensemble", np.mean([forecast.female for forecast in forecasts], axis=0), parts)


def mean_importance(found: Sequence[Mapping[str, float]]) -> list[tuple[str, float]]:
    """Return the mean importance of each feature, highest first."""
    means = {name: sum(one[name] for one in found) / len(found) for name in NAMES}
    return sorted(means.items(), key=lambda item: -item[1])


def format_report(
    clean: Cleaned,
    features: Features,
    parts: Split,
    forecasts: Sequence[Forecast],
    worth: Sequence[tuple[str, float]],
    example: Evidence,
) -> str:
    """Return a report in plain text."""
    unused = features.left_out + clean.dropped
    contributions = sorted(example.contributions.items(), key=lambda item: -abs(item[1]))
    lines = [
        f"{len(parts.train)} penguins for training, {len(parts.test)} for testing, {unused} left out (sex unknown)",
        "",
        f"Accuracy on the test data, with a standard error of {_chance(forecasts[-1], parts):.1%}:",
        *(f"  {f.name:18} {f.accuracy:6.1%}  {_bar(f.accuracy, 40)}" for f in forecasts),
        f"  {'majority class':18} {_majority(parts):6.1%}  {_bar(_majority(parts), 40)}",
        "",
        f"Accuracy lost when a feature is shuffled, mean of {len(forecasts) - 1} models:",
        *(f"  {name:18} {lost:6.1%}  {_bar(lost, 80)}".rstrip() for name, lost in worth),
        "",
        f"The linear model is least certain about test penguin {example.row}: P(female) = {example.probability:.0%}",
        f"It is actually {'female' if example.female else 'male'}. Evidence for (+) and against (-), in log-odds:",
        *(f"  {name:18} {value:+6.2f}" for name, value in contributions),
        f"  {'average penguin':18} {example.base:+6.2f}",
    ]
    return "\n".join(lines)


# --- The cluster and the workflow ---------------------------------------------------------------------------------

FUNCTIONS: Functions = {
    "penguins": (parse_csv, clean_rows, extract_features, split, normalise),
    "linear-model": (train_linear, evidence),
    "forest-model": (train_forest,),
    "neighbour-model": (train_neighbours,),
    "": (predict, importance),
    "ensemble": (ensemble, mean_importance, format_report),
}


def nodes() -> dict[str, list[str]]:
    """Return the nodes and their resources, for `LocalCluster`."""
    return {
        "data": ["penguins"],
        "model-1": ["linear-model"],
        "model-2": ["forest-model"],
        "model-3": ["neighbour-model"],
        "front": ["ensemble"],
    }


WORKFLOW = """
rows     = parse_csv(text)
clean    = clean_rows(rows)
features = extract_features(clean.rows)
parts    = split(features, seed=seed)
scaled   = normalise(parts)

linear     = train_linear(scaled)
forest     = train_forest(scaled, seed=seed)
neighbours = train_neighbours(scaled)

linear_says     = predict(linear, scaled)      @ "linear-model"
forest_says     = predict(forest, scaled)      @ "forest-model"
neighbours_says = predict(neighbours, scaled)  @ "neighbour-model"
answer          = ensemble([linear_says, forest_says, neighbours_says], scaled)

linear_needs     = importance(linear, scaled, seed=seed)      @ "linear-model"
forest_needs     = importance(forest, scaled, seed=seed)      @ "forest-model"
neighbours_needs = importance(neighbours, scaled, seed=seed)  @ "neighbour-model"
worth            = mean_importance([linear_needs, forest_needs, neighbours_needs])

example = evidence(linear, scaled)
report  = format_report(
    clean, features, scaled, [linear_says, forest_says, neighbours_says, answer], worth, example
)
"""
"""The workflow, in the notation of `%%mpreg_workflow` cells. Only steps whose function is on all nodes need an `@`."""


def workflow(text: str | None = None, *, seed: int = 2007) -> Workflow:
    """Return the complete workflow. `text` None: the included penguin data."""
    return parse_workflow(WORKFLOW, {"text": penguins_text() if text is None else text, "seed": seed}).workflow


def homes(run: Run) -> dict[str, str]:
    """Return the node of each model, which trained it and made its predictions."""
    ran_on = {str(name): str(step.node) for name, step in run.record.steps.items()}
    return {name: ran_on[f"{name}_says"] for name in ("linear", "forest", "neighbours")}


def main() -> None:
    """Run the workflow on five nodes, and print the report and the nodes of the models."""
    with LocalCluster(nodes()) as cluster:
        offer(cluster, FUNCTIONS)
        run = cluster.run(workflow())
    print(run["report"])
    print("\nModels:", ", ".join(f"{name} on {node}" for name, node in homes(run).items()))


# --- Helpers ------------------------------------------------------------------------------------------------------


def _forecast(name: str, female: np.ndarray, parts: Split) -> Forecast:
    return Forecast(name, female, float(accuracy_score(parts.test_female, female > 0.5)))


def _majority(parts: Split) -> float:
    """Return the accuracy of always predicting the most frequent class."""
    share = float(parts.test_female.mean())
    return max(share, 1 - share)


def _chance(forecast: Forecast, parts: Split) -> float:
    """Return the standard error of an accuracy."""
    return math.sqrt(forecast.accuracy * (1 - forecast.accuracy) / len(parts.test))


def _bar(share: float, width: int) -> str:
    return "█" * round(max(0.0, share) * width)


if __name__ == "__main__":
    main()

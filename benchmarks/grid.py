"""The functions of the task on docs/reference/comparison.md: seven models on four views of scikit-learn's digits."""

import numpy as np
import pandas as pd
from sklearn.datasets import load_digits
from sklearn.decomposition import PCA
from sklearn.discriminant_analysis import LinearDiscriminantAnalysis
from sklearn.ensemble import ExtraTreesClassifier, RandomForestClassifier
from sklearn.linear_model import RidgeClassifier
from sklearn.model_selection import cross_val_score
from sklearn.naive_bayes import GaussianNB
from sklearn.neighbors import KNeighborsClassifier
from sklearn.svm import SVC

VIEWS = ["pixels", "edges", "sums", "components"]
MODELS = {
    "forest": RandomForestClassifier(50, random_state=0),
    "trees": ExtraTreesClassifier(50, random_state=0),
    "svm": SVC(),
    "neighbours": KNeighborsClassifier(),
    "bayes": GaussianNB(),
    "ridge": RidgeClassifier(),
    "lda": LinearDiscriminantAnalysis(),
}


def load():
    return load_digits(return_X_y=True)


def view(data, name):
    x, y = data
    pictures = x.reshape(-1, 8, 8)
    if name == "edges":
        x = np.diff(pictures, axis=2).reshape(len(y), -1)
    elif name == "sums":
        x = np.hstack([pictures.sum(axis=1), pictures.sum(axis=2)])
    elif name == "components":
        x = PCA(20, random_state=0).fit_transform(x)
    return x, y


def evaluate(table, model):
    return cross_val_score(MODELS[model], *table, cv=4).mean()


def tabulate(scores):
    return pd.DataFrame(np.reshape(scores, (len(VIEWS), len(MODELS))), VIEWS, list(MODELS))


def best(table):
    return table.stack().idxmax()

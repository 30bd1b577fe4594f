"""What the judge says about a call."""

import ast

import numpy as np

from mpreg_lab.libraries import calls, catalog
from mpreg_lab.libraries.calls import CallShape, Certainty
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS

MODULES = {"np": "numpy", "sklearn": "sklearn", "torch": "torch"} | {
    name: name for name in ("random", "shutil", "os", "secrets")
}


def shape(line: str) -> CallShape:
    """Return the shape of the call in a statement. Only the names in MODULES are modules."""
    (statement,) = ast.parse(line).body
    call = statement.value
    first, dot, rest = ast.unparse(call.func).partition(".")
    name = (rest or first).rpartition(".")[2]
    origin = f"{MODULES[first]}.{rest}" if first in MODULES else ""
    is_unused = isinstance(statement, ast.Expr)
    found = calls.shape_of(call, name, origin, is_method=bool(dot) and not origin, is_unused=is_unused)
    return found._replace(function=getattr(np, name, None) if first == "np" else None)


def test_the_change_of_an_owner_is_as_certain_as_the_shape_of_the_call_makes_it():
    expected = {
        "grid.fill(0)": "CERTAIN",
        "y = rows.pop()": "CERTAIN",
        "y = model.fit(a, b)": "CERTAIN",
        "df.dropna(inplace=flag)": "CERTAIN",
        "model.warm_up()": "LIKELY",
        "client.post(url)": "POSSIBLE",
        "y = seen.add(1)": "POSSIBLE",
        "y = image.resize(size)": "UNLIKELY",
        "y = model.embed(text)": "UNKNOWN",
        "df.head()": "NO",
        "df.dropna(inplace=False)": "NO",
        "df.dropna(inplace=None)": "NO",
        "np.sort(a)": "NO",
    }

    assert {line: calls.change_of_owner(shape(line)).certainty.name for line in expected} == expected


def test_a_container_changes_its_items_and_a_model_its_parts():
    assert calls.change_of_owner(shape("y = rows.pop()")) == (Certainty.CERTAIN, False, False)
    assert calls.change_of_owner(shape("model.partial_fit(a)")) == (Certainty.CERTAIN, True, False)
    assert calls.change_of_owner(shape("model.fit(a)")) == (Certainty.CERTAIN, True, True)


def test_the_change_of_a_first_argument_is_as_certain_as_the_shape_of_the_call_makes_it():
    expected = {
        "np.copyto(a, b)": "CERTAIN",
        "rng.shuffle(a)": "CERTAIN",
        "queue.put(a)": "LIKELY",
        "y = sklearn.utils.shuffle(a)": "POSSIBLE",
        "np.unheard_of(a)": "POSSIBLE",
        "np.round(a, 2, a)": "POSSIBLE",
        "np.percentile(a, 5, overwrite_input=True)": "POSSIBLE",
        "np.round(a, 2)": "UNLIKELY",
        "y = np.unheard_of(a)": "UNKNOWN",
        "np.savetxt(a, b)": "NO",
    }

    assert {line: calls.change_of_first_argument(shape(line)).name for line in expected} == expected


def test_outputs_are_found_by_keyword_and_by_position():
    expected = {
        "y = np.add(a, b, out=a)": ["out"],
        "y = np.add(a, b, a)": [2],
        "y = np.sqrt(a, b)": [1],
        "y = np.add(a, b)": [],
        "y = np.nan_to_num(a, copy=False, nan=b)": [0],
        "y = np.nan_to_num(a, copy=True)": [],
        "y = np.array(a, copy=False)": [],
    }

    assert {line: calls.changed_arguments(shape(line), Certainty.POSSIBLE) for line in expected} == expected


def test_a_call_draws_from_a_global_generator_unless_it_has_a_seed():
    expected = {
        "y = np.random.normal()": ("CERTAIN", "numpy.random"),
        "y = random.choice(a)": ("CERTAIN", "random"),
        "y = torch.randn(3)": ("CERTAIN", "torch"),
        "y = df.sample(1)": ("LIKELY", "numpy.random"),
        "y = df.sample(1, random_state=None)": ("LIKELY", "numpy.random"),
        "y = sklearn.utils.resample(a)": ("LIKELY", "numpy.random"),
        "y = df.resample('D')": ("POSSIBLE", ""),
        "y = torch.randn(3, generator=own)": ("POSSIBLE", "torch"),
        "y = torch.matmul(a, b)": ("UNLIKELY", "torch"),
        "y = df.sample(1, random_state=0)": ("NO", ""),
        "y = np.random.default_rng()": ("NO", "numpy.random"),
        "y = os.urandom(8)": ("NO", ""),
        "y = secrets.choice(a)": ("NO", ""),
    }
    draws = {line: calls.draw_of(shape(line)) for line in expected}

    assert {line: (draw.certainty.name, draw.generator) for line, draw in draws.items()} == expected


def test_the_judge_knows_each_global_generator_that_the_package_follows():
    assert set(catalog.MODULES_WITH_GENERATOR) == set(GLOBAL_GENERATORS)


def test_only_a_function_certainly_seeds_a_global_generator():
    lines = ("np.random.seed(0)", "torch.manual_seed(seed=0)", "env.seed(0)", "np.random.normal()")

    assert [calls.draw_of(shape(line)).seeds.name for line in lines] == ["CERTAIN", "CERTAIN", "POSSIBLE", "NO"]


def test_an_object_draws_later_by_its_name_or_its_options():
    random = ("KMeans(3)", "KFold(shuffle=True)", "LogisticRegression(solver='saga')")
    others = ("KMeans(3, random_state=0)", "KFold(shuffle=False)", "np.random.RandomState()", "fit(a, shuffle=True)")

    assert tuple(line for line in (*random, *others) if calls.draws_later(shape(line))) == random


def test_a_write_is_known_by_the_name_the_module_or_the_mode():
    expected = {
        "df.to_csv(path)": "CERTAIN",
        "shutil.copy(a, b)": "LIKELY",
        "open(path, 'w')": "LIKELY",
        "df.to_html(path)": "LIKELY",
        "io.imsave(path, a)": "POSSIBLE",
        "tarfile.open(path, 'w:gz')": "POSSIBLE",
        "df.to_html(na_rep='-')": "NO",
        "open(path)": "NO",
    }

    assert {line: calls.write_of(shape(line)).certainty.name for line in expected} == expected


def test_a_write_says_where_its_path_is_and_whether_it_appends():
    assert list(calls.write_of(shape("joblib.dump(model, path)")).paths) == [0, 1]
    assert list(calls.write_of(shape("path.write_text('a.txt')")).paths) == []
    assert calls.write_of(shape("path.write_text('a.txt')")).owner_is_path
    assert calls.write_of(shape("df.to_csv(path, mode='a')")).appends
    assert not calls.write_of(shape("ZipFile(path, 'a')")).appends

"""The names of libraries that a function uses are found however it has imported them."""

import random
import time
from datetime import datetime
from random import seed

import numpy as np

from mpreg_lab.values.comparing.library_names import Use, library_names
from mpreg_lab.values.comparing.parts import Parts
from tests.notebook.parallel.comparing import open_notebook


def names(function):
    return library_names(Parts().add("the function", function))


def test_names_are_found_through_aliases_imports_defaults_and_other_functions():
    def imports(n):
        import numpy.random as generator
        import torch
        from numpy import random as other

        return generator.seed(n), torch.manual_seed(n), other.rand(n)

    assert Use("numpy.random.seed") in names(lambda n: np.random.seed(n))
    assert Use("random.seed") in names(lambda n: seed(n))
    assert Use("random.seed") in names(lambda n, module=random: module.seed(n))
    assert Use("datetime.datetime.now", is_bare=True) in names(lambda: datetime.now())  # noqa: DTZ005  # noqa: DTZ005
    assert Use("time.time") in names(time.time)
    assert names(lambda: imports(1)) >= {Use("numpy.random.seed"), Use("torch.manual_seed"), Use("numpy.random.rand")}


def test_methods_of_own_objects_are_not_the_functions_of_their_module():
    generator = random.Random(0)
    method = generator.seed
    assert names(lambda config: (generator.seed(config.seed), method(1))) == set()
    assert names(lambda: random.seed(None)) == {Use("random.seed", is_bare=True)}


def test_a_name_is_found_beside_other_local_variables_and_with_any_constant():
    assert names(lambda items, draw=random.gauss: map(draw, items)) == {Use("random.gauss")}
    assert names(lambda: (random.seed(0), random.seed(True), random.seed(""))) == {Use("random.seed")}


def test_a_seed_that_was_imported_before_the_extension_is_found(tmp_path):
    with open_notebook(tmp_path):
        assert Use("random.seed") in names(lambda n: seed(n))

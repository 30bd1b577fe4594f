"""The journeys follow the sections of the README, in new processes and with the defaults of the product."""

import os

import pytest

from tests.support.environments import ROOT


@pytest.fixture(scope="session")
def environment_of_user(tmp_path_factory):
    """The environment without the settings of the other tests, and without the user's own IPython profile."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("MPREG_", "DASK_", "PYTEST_"))}
    path = os.pathsep.join(filter(None, [str(ROOT), kept.get("PYTHONPATH")]))
    kept["MPREG_LAB_STRICT_VIEWS"] = "1"
    kept["MPREG_CACHE_HOME"] = str(tmp_path_factory.mktemp("caches"))  # Each working directory has its own store in it.
    return kept | {"IPYTHONDIR": str(tmp_path_factory.mktemp("ipython")), "PYTHONPATH": path}

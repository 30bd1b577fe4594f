"""Steps compute with the precision that their caller has chosen. `.ci/run weekly` installs JAX."""

import uuid

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.engine.settings.caller_context import CallerContext

pytestmark = pytest.mark.weekly


@pytest.mark.parametrize("processes", [False, True])
def test_steps_follow_the_switch_for_64_bits(processes):
    jax = pytest.importorskip("jax")

    def kinds():
        return set(cluster.map(lambda size: str(jax.numpy.ones(size).dtype), [1] * 8, chunksize=4))

    with LocalCluster(1, processes=processes, slots=1) as cluster:
        jax.config.update("jax_enable_x64", True)
        try:
            exact = jax.numpy.array(1 + 1e-12)
            assert cluster.submit(lambda: float(exact)).result() == 1 + 1e-12
            assert kinds() == {"float64"}
        finally:
            jax.config.update("jax_enable_x64", False)
        assert kinds() == {"float32"}
        with jax.enable_x64(True):
            assert kinds() == {"float64"}
        assert kinds() == {"float32"}


@pytest.mark.parametrize("processes", [False, True])
def test_the_cache_has_a_result_for_each_precision(processes):
    jax = pytest.importorskip("jax")

    def compute():
        return cluster.options(cache=True).submit(lambda: (str(jax.numpy.ones(1).dtype), uuid.uuid4())).result()

    with LocalCluster(1, processes=processes) as cluster:
        assert "jax" not in CallerContext().settings  # The defaults have the keys of earlier releases.
        first = compute()
        jax.config.update("jax_enable_x64", True)
        try:
            assert compute()[0] == "float64"
        finally:
            jax.config.update("jax_enable_x64", False)
        assert compute() == first

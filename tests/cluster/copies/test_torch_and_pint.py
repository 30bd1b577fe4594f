"""Tensors, models and quantities behave in steps as in plain Python. `.ci/run weekly` installs the libraries."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.engine.calling.seed_watch import SeedWatch
from mpreg_lab.errors import RunError
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.copies.differences import CopyWarning
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.payload import Payload
from tests.notebook.parallel.comparing import open_notebook

pytestmark = pytest.mark.weekly


@pytest.fixture(scope="module")
def torch():
    return pytest.importorskip("torch")


@pytest.fixture(scope="module", params=[False, True], ids=["threads", "processes"])
def cluster(request) -> Iterator[LocalCluster]:
    with LocalCluster(1, processes=request.param, slots=1) as cluster:
        yield cluster


def tensors(torch):
    numbers = torch.arange(24.0).reshape(2, 3, 4)
    named = numbers.clone()
    named.unit = "m"
    return {
        "whole": numbers,
        "view": numbers[1, :, ::2],
        "transposed": numbers.permute(2, 0, 1),
        "expanded": torch.ones(1).expand(3, 2),
        "scalar": numbers[1, 2, 3],
        "empty": numbers[:0],
        "bfloat16": numbers.bfloat16(),
        "bool": numbers > 3,
        "conjugate": torch.tensor([1 + 2j]).conj(),
        "parameter": torch.nn.Parameter(numbers.clone()),
        "attribute": named,
        "sparse": numbers.to_sparse(),
    }


def test_tensors_arrive_as_they_are(torch, cluster):
    given = tensors(torch)

    returned = cluster.submit(lambda value: value, given).result()

    for name, tensor in given.items():
        made = returned[name]
        assert torch.equal(made.to_dense(), tensor.to_dense()), name
        assert (type(made), made.dtype, made.layout) == (type(tensor), tensor.dtype, tensor.layout), name
        assert (made.requires_grad, vars(made)) == (tensor.requires_grad, vars(tensor)), name
        assert fingerprint(made).digest == fingerprint(tensor).digest, name
    assert returned["transposed"].stride() == given["transposed"].stride()
    assert len({fingerprint(tensor).digest for tensor in given.values()}) == len(given)
    assert (given["bool"].resize_(100).numel(), returned["bool"].resize_(100).numel()) == (100, 100)


def test_tensors_travel_with_older_versions_of_numpy_and_pytorch(torch, monkeypatch):
    from_dlpack = np.from_dlpack

    def read_only(tensor):  # as before NumPy 2.2.5
        array = from_dlpack(tensor)
        array.flags.writeable = False
        return array

    def missing(_):  # as before PyTorch 2.1
        raise AttributeError("nbytes")

    monkeypatch.setattr(np, "from_dlpack", read_only)
    monkeypatch.setattr(torch.Tensor, "nbytes", property(missing))

    for name, tensor in tensors(torch).items():
        made = Payload.packed(*Payload(tensor).pack()).value()
        assert torch.equal(made.to_dense(), tensor.to_dense()), name
    assert estimated_bytes(torch.ones(1000)) == 4000


@pytest.mark.filterwarnings("ignore:.*autocast.*:DeprecationWarning")
def test_a_step_has_the_autocast_of_its_caller_before_pytorch_2_4(torch, monkeypatch):
    autocasts = adapter("torch")._autocasts
    with torch.autocast("cpu", torch.bfloat16), LocalCluster(1) as cluster:
        monkeypatch.delattr(torch.amp, "is_autocast_available")
        autocasts.cache_clear()
        try:
            dtype = cluster.submit(lambda: (torch.ones(1, 1) @ torch.ones(1, 1)).dtype).result()
        finally:
            autocasts.cache_clear()

    assert dtype == torch.bfloat16


def test_a_view_travels_without_the_rest_of_its_storage(torch, cluster):
    whole = torch.ones(1000, 100)

    sizes = list(cluster.map(lambda batch: batch.add_(1).untyped_storage().nbytes(), whole.split(250)))

    assert (sizes, float(whole.max())) == ([100_000] * 4, 1)
    assert Payload(whole[0]).size_bytes < 1000


def test_a_model_arrives_with_its_gradients_and_is_compared_by_content(torch, cluster):
    def train(model, optimizer):
        optimizer.step()
        return model

    model = torch.nn.Sequential(torch.nn.Linear(3, 3), torch.nn.Linear(3, 3))
    model[1].weight = model[0].weight
    before = fingerprint(model).digest
    model(torch.ones(3)).sum().backward()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)

    trained = cluster.submit(train, model, optimizer).result()

    assert trained[1].weight is trained[0].weight
    assert len({before, fingerprint(model).digest, fingerprint(trained).digest}) == 3
    assert fingerprint(trained).digest == fingerprint(train(model, optimizer)).digest


def test_a_gradient_that_cannot_flow_back_through_a_step_is_a_warning(torch, cluster):
    with warnings.catch_warnings():
        warnings.simplefilter("error", CopyWarning)
        loss = cluster.submit(lambda x: (x * x).sum(), torch.ones(2, requires_grad=True)).result()
        assert loss.item() == 2

    with pytest.warns(CopyWarning, match="Gradients do not flow"):
        loss.backward()


def test_a_step_has_the_grad_mode_and_the_default_dtype_of_its_caller(torch, cluster):
    def settings():
        return torch.is_grad_enabled(), torch.zeros(1).dtype

    torch.set_default_dtype(torch.float64)
    try:
        with torch.no_grad():
            changed = cluster.submit(settings).result()
    finally:
        torch.set_default_dtype(torch.float32)

    assert (changed, cluster.submit(settings).result()) == ((False, torch.float64), (True, torch.float32))


def test_a_step_has_the_autocast_of_its_caller(torch, cluster):
    def product(_):
        return (torch.ones(1, 1) @ torch.ones(1, 1)).dtype

    for dtype in (torch.bfloat16, torch.float16):
        with torch.autocast("cpu", dtype):
            assert {cluster.submit(product, 0).result(), *cluster.map(product, range(40))} == {dtype}

    assert cluster.submit(product, 0).result() == torch.float32
    with torch.autocast("cpu"):
        default = product(0)
    assert cluster.submit(lambda: torch.autocast("cpu")(product)(0)).result() == default


def test_autocast_does_not_keep_the_weights_of_an_earlier_step(torch):
    weight = torch.ones(1, 1, requires_grad=True)

    def doubled():
        found = (weight @ torch.ones(1, 1)).item()
        weight.data *= 2
        return found

    with LocalCluster(1, slots=1) as cluster:
        assert [torch.autocast("cpu")(cluster.submit)(doubled).result() for _ in range(3)] == [1, 2, 4]


def test_draws_from_copies_of_a_generator_raise(torch, cluster):
    def draw(generator):
        return torch.rand(1, generator=generator).item()

    generator = torch.Generator().manual_seed(1)
    with warnings.catch_warnings(action="ignore"), pytest.raises(RunError, match="same random numbers"):
        list(cluster.map(draw, [generator] * 3))


def test_a_quantity_keeps_its_registry(cluster):
    units = pytest.importorskip("pint").UnitRegistry()

    length, unit = cluster.submit(lambda x: (2 * x, x.units), 2 * units.kilometer).result()

    assert length + 1 * unit == 5000 * units.meter


def test_gradients_that_stay_in_a_node_process_cause_a_warning(torch, capfd):
    names = {"__name__": "__main__", "model": torch.nn.Linear(2, 1), "x": torch.ones(2)}
    exec("def predict(): return model.eval()(x).item()\ndef learn(): model(x).sum().backward()", names)
    with LocalCluster(1, processes=True, slots=1) as cluster:
        cluster.submit(names["predict"]).result()
        assert "has changed" not in "".join(capfd.readouterr())

        cluster.submit(names["learn"]).result()

    assert names["model"].bias.grad is None
    assert "'model' has changed while learn() ran" in "".join(capfd.readouterr())


def test_a_model_that_does_not_list_its_parameters_causes_the_warning_too(torch, capfd):
    names = {"__name__": "__main__", "torch": torch}
    source = """
class Model(torch.nn.Linear):
    def parameters(self, group): return [getattr(self, group)]
model = Model(2, 1)
def predict(): return model(torch.ones(2)).item()
def learn(): model(torch.ones(2)).sum().backward()
"""
    exec(source, names)
    with LocalCluster(1, processes=True, slots=1) as cluster:
        cluster.submit(names["predict"]).result()
        assert "has changed" not in "".join(capfd.readouterr())

        cluster.submit(names["learn"]).result()

    assert "'model' has changed while learn() ran" in "".join(capfd.readouterr())


@pytest.mark.filterwarnings("ignore:with seed=")
@pytest.mark.parametrize("device", ["cuda", "mps", "xpu", "mtia", "privateuseone"])
def test_a_seed_covers_each_kind_of_device(torch: Any, device: str, monkeypatch: pytest.MonkeyPatch):
    # No machine has all of them, so a generator of the processor takes the place of theirs.
    generator = torch.Generator()
    functions = {
        "manual_seed": generator.manual_seed,
        "get_rng_state": generator.get_state,
        "set_rng_state": generator.set_state,
    }
    if device == "mps":
        monkeypatch.setattr(torch.backends.mps, "is_available", lambda: True)
    else:
        functions = {f"{name}_all": function for name, function in functions.items()}
        functions |= {"is_available": lambda: True, "is_initialized": lambda: True}
    monkeypatch.setattr(torch, "privateuseone", SimpleNamespace(), raising=False)
    for name, function in functions.items():
        monkeypatch.setattr(getattr(torch, device), name, function, raising=device != "privateuseone")
    before = generator.initial_seed()

    with LocalCluster(1) as cluster:
        first, second = [
            list(cluster.options(seed=1).map(lambda _: generator.initial_seed(), range(3))) for _ in range(2)
        ]

    assert first == second
    assert len({*first, before}) == 4
    assert generator.initial_seed() == before


def test_a_slow_cell_leaves_a_loader_with_processes_in_the_notebook(torch, tmp_path):
    setup = """
        import torch
        torch.manual_seed(0)
        loader = torch.utils.data.DataLoader(torch.arange(6), batch_size=2, shuffle=True, num_workers=1)
        orders = []
    """
    cell = "for epoch in range(3):\n  order = [batch.tolist() for batch in loader]\n  orders.append(order)"

    with open_notebook(tmp_path, "%mpreg start 2 --processes") as notebook, warnings.catch_warnings(action="ignore"):
        seen = notebook.compare(setup, cell)

    assert "may differ" not in seen.said


def test_a_watched_seed_is_seen_and_can_be_compiled():
    torch = pytest.importorskip("torch")

    def draw():
        torch.manual_seed(1)
        return torch.rand(1)

    watch, manual_seed = SeedWatch(), torch.manual_seed
    watch.start()
    try:
        assert torch.manual_seed is manual_seed  # Compilers know it by its address.
        torch.cuda.manual_seed_all(1)
        assert watch.active == set()
        assert draw() == torch.compile(draw, backend="eager")()
        assert watch.active == {"torch"}
    finally:
        watch.stop()

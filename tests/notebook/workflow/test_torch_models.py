"""Models of PyTorch, transformers and sentence-transformers in workflows. They are tiny, and need no download."""

import copy
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.engine.settings.thread_pools import VARIABLES
from mpreg_lab.parallel_loops.runtime.planning.weights import Weight
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.comparing.object_snapshots import ObjectSnapshot
from mpreg_lab.values.comparing.traces_of_use import counting_traces
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.mappings import mapped_ranges
from mpreg_lab.values.payload import Payload
from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run
from tests.notebook.workflow.test_models import Notebook
from tests.support.environments import ROOT

# A library of transformers has that warning at its import.
pytestmark = [pytest.mark.weekly, pytest.mark.filterwarnings("ignore:type .* has multiple Py_tp_repr")]
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="it needs shared memory")

NET = """
import torch
METHOD = "add_"
torch.manual_seed(0)
net = torch.nn.Sequential(*[torch.nn.Sequential(torch.nn.Linear(512, 512), torch.nn.Tanh()) for _ in range(20)]).eval()
rows = list(torch.randn(12, 512))
def predict(row):
    with torch.no_grad():
        return net(row)
def apply(net, row):
    return net(row).detach()
def nudge(net, number):
    if number >= 6:
        # The cell cannot foresee this change, and it leaves the version of the weight as it is.
        getattr(net[-1][0].weight.data[0], METHOD)(1)
    return net(rows[number]).detach()
"""


@pytest.fixture(scope="module")
def torch():
    return pytest.importorskip("torch")


@pytest.fixture(scope="module", params=[False, True], ids=["threads", "processes"])
def notebook(request, torch, tmp_path_factory) -> Iterator[Notebook]:
    with contextmanager(test_magics.shell.__wrapped__)() as shell:
        run(shell, f"%mpreg start 1 {'--processes' * request.param}\n{NET}\ntorch.seed()")
        yield Notebook(shell, tmp_path_factory.mktemp("models"))


@pytest.mark.parametrize("call", ["net(row).detach()", "net.forward(row)", "predict(row)", "apply(net, row)"])
def test_a_fan_out_gives_the_numbers_of_plain_python(torch, notebook: Notebook, call: str):
    cell = f"found = [{call} for row in rows]"
    for change in ("", "net[3][0].weight.data *= 2"):
        run(notebook.shell, f"{change}\n{cell}\nexpected = found")

        said = notebook.workflow(cell)

        torch.testing.assert_close(notebook.names["found"], notebook.names["expected"])
        assert "changed" not in said


def test_an_item_that_changes_a_weight_runs_again_in_the_notebook(torch, notebook: Notebook):
    names = notebook.names
    net = copy.deepcopy(names["net"])
    expected = [names["nudge"](net, number) for number in range(12)]

    said = notebook.workflow("found = [nudge(net, number) for number in range(12)]")

    torch.testing.assert_close(names["found"], expected)
    assert "has changed a copy of 'net'" in said


def test_a_model_and_its_optimizer_still_share_their_weights(torch, notebook: Notebook):
    train = (
        "def train(net, optimizer):\n    net(rows[0]).sum().backward()\n    optimizer.step()\n    return net(rows[0])"
    )
    run(notebook.shell, f"{train}\nimport copy\nown = copy.deepcopy(net)\nsgd = torch.optim.SGD(own.parameters(), 1)")
    expected = run(notebook.shell, "train(*copy.deepcopy((own, sgd)))")

    notebook.workflow("found = train(own, sgd)")

    torch.testing.assert_close(notebook.names["found"], expected)


@on_linux
def test_weights_are_mapped_copy_on_write_and_other_tensors_can_still_grow(torch):
    layer = torch.nn.Linear(512, 512).bfloat16()
    turned = torch.nn.Parameter(torch.randn(300, 400).T)
    payload = Payload([layer, turned, torch.randn(300, 400)])
    assert payload.share()

    (changed, _, plain), (other, other_turned, _) = payload.copy(), payload.copy()
    changed.weight.data += 1

    for weight in (other.weight, other_turned):
        assert any(weight.data_ptr() in mapping for mapping in mapped_ranges())
    assert torch.equal(changed.weight, layer.weight + 1)
    assert torch.equal(other.weight, layer.weight)
    assert (torch.equal(other_turned, turned), other_turned.stride()) == (True, turned.stride())
    assert plain.resize_(200_000).numel() == 200_000


@on_linux
def test_estimates_count_deep_weights_and_know_which_are_shared(torch):
    model = torch.nn.Linear(1000, 1000)
    for _ in range(8):
        model = torch.nn.Sequential(model)

    weight = Weight({"model": model, "table": torch.ones(500, 1000)})

    assert estimated_bytes(model) == pytest.approx(4e6, rel=0.01)
    assert (weight.shared_bytes, weight.copied_bytes) == pytest.approx((4e6, 2e6), rel=0.01)


@pytest.fixture
def classifier():
    transformers, tokenizers = pytest.importorskip("transformers"), pytest.importorskip("tokenizers")
    core = tokenizers.Tokenizer(tokenizers.models.WordLevel({"?": 0, "good": 1, "soup": 2}, unk_token="?"))
    core.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=core, pad_token="?", model_max_length=4)
    sizes = transformers.BertConfig(vocab_size=3, hidden_size=8, num_hidden_layers=1, num_attention_heads=1)
    net = transformers.BertForSequenceClassification(sizes).eval()
    return transformers.pipeline("text-classification", model=net, tokenizer=tokenizer)


def test_using_a_pipeline_or_its_tokenizer_changes_nothing(classifier):
    with counting_traces():
        of_earlier_release = fingerprint(classifier).digest
    snapshot = ObjectSnapshot(classifier)

    classifier("good soup")
    classifier.tokenizer("good " * 9)
    classifier.tokenizer(["good", "good soup"], padding=True, truncation=True, max_length=2)

    assert snapshot.matches(classifier)
    assert fingerprint(classifier).digest == of_earlier_release
    with counting_traces():
        assert fingerprint(classifier).digest != of_earlier_release


def test_a_workflow_that_gives_a_pipeline_a_list_has_no_warning(classifier, notebook: Notebook, monkeypatch):
    monkeypatch.setenv("TOKENIZERS_PARALLELISM", "false")  # So that the end of the test removes it.
    monkeypatch.delenv("TOKENIZERS_PARALLELISM")
    notebook.names["classifier"] = classifier

    for _ in range(2):  # The first step also imports the library, which may change the environment.
        assert "changed" not in notebook.workflow("found = classifier(['good', 'soup'], batch_size=2)")

    expected = [mood["score"] for mood in classifier(["good", "soup"], batch_size=2)]
    assert [mood["score"] for mood in notebook.names["found"]] == pytest.approx(expected)


def test_changed_weights_tokens_and_options_are_changes(classifier):
    tokenizers = pytest.importorskip("tokenizers")
    changes = """
classifier.model.classifier.bias.data += 1
classifier.model.train()
classifier.tokenizer.add_tokens(["bread"])
classifier.tokenizer.padding_side = "left"
classifier.tokenizer.backend_tokenizer.normalizer = tokenizers.normalizers.Lowercase()
classifier.tokenizer.backend_tokenizer.model = tokenizers.models.WordLevel({"?": 0, "bad": 1, "soup": 2}, "?")
"""
    classifier.tokenizer("good", truncation=True)
    for line in changes.strip().splitlines():
        snapshot, digest = ObjectSnapshot(classifier), fingerprint(classifier).digest

        exec(line, {"classifier": classifier, "tokenizers": tokenizers})

        assert not snapshot.matches(classifier), line
        assert fingerprint(classifier).digest != digest, line


@pytest.mark.parametrize("is_known", [True, False])
@pytest.mark.parametrize(
    "change",
    [
        "core.model = other.model",
        "core.__setstate__(other.__getstate__())",
        "core.train_from_iterator(words, trainer)",
        "core.train([path], trainer)",
        "type(core)(core.model).train_from_iterator(words, trainer)",
    ],
)
def test_one_other_word_in_a_large_vocabulary_is_a_change(change, is_known, tmp_path, monkeypatch):
    transformers, tokenizers = pytest.importorskip("transformers"), pytest.importorskip("tokenizers")
    if not is_known:
        monkeypatch.setattr("mpreg_lab.values.adapters.transformers._has_known_methods", lambda _: False)
    trainer = tokenizers.trainers.WordLevelTrainer(show_progress=False)

    def trained(words):
        core = tokenizers.Tokenizer(tokenizers.models.WordLevel(unk_token="w0000"))
        core.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
        core.train_from_iterator(words, trainer)
        return core

    words = [f"w{number:04}" for number in range(1000)]
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=trained(words))
    words[500] += "x"
    (path := tmp_path / "words.txt").write_text(" ".join(words))
    core, other = tokenizer.backend_tokenizer, trained(words)
    snapshot = ObjectSnapshot(tokenizer)
    assert copy.deepcopy(tokenizer).encode("w0500") == tokenizer.encode("w0500") == [500]
    assert snapshot.matches(tokenizer)

    exec(change, {"core": core, "other": other, "words": words, "trainer": trainer, "path": str(path)})

    assert tokenizer.encode("w0500x") == [500]
    assert not snapshot.matches(tokenizer)


@on_linux
def test_a_model_with_mapped_weights_can_be_resized_trained_and_saved(torch, tmp_path):
    transformers = pytest.importorskip("transformers")
    sizes = transformers.BertConfig(vocab_size=3000, hidden_size=128, num_hidden_layers=1, num_attention_heads=1)
    original = transformers.BertForMaskedLM(sizes).eval()
    payload = Payload(original)
    assert payload.share()
    mapped = payload.copy()
    assert not mapped.get_input_embeddings().weight.untyped_storage().resizable()

    for net in (mapped, original):
        torch.manual_seed(0)
        net.resize_token_embeddings(3010, mean_resizing=False)
        tokens = torch.tensor([[1, 3005]])
        net(tokens, labels=tokens).loss.backward()
        torch.optim.AdamW(net.parameters()).step()
        net.share_memory().save_pretrained(tmp_path)

    torch.testing.assert_close(mapped.state_dict(), original.state_dict())


def test_the_first_encoding_changes_a_model_only_if_it_ends_the_training_mode_of_a_layer(classifier, tmp_path):
    library = pytest.importorskip("sentence_transformers")
    classifier.model.bert.save_pretrained(tmp_path)
    classifier.tokenizer.save_pretrained(tmp_path)
    model = library.SentenceTransformer(str(tmp_path), device="cpu")
    snapshot, digest = ObjectSnapshot(model), fingerprint(model).digest

    model.encode(["good soup"])
    model.encode(["soup"], prompt="good ")
    assert (snapshot.matches(model), fingerprint(model).digest) == (True, digest)

    model.train()
    assert not snapshot.matches(model)
    assert fingerprint(model).digest != digest


BACKEND = """
def natively(tokenizer): return len(tokenizer.backend_tokenizer.encode("good soup good soup").ids)
def of_global(): return natively(tokenizer)
def of_pipeline(): return natively(classifier.tokenizer)
def limited(limit):
    made = copy.deepcopy(tokenizer)
    made.backend_tokenizer.no_padding()
    made.backend_tokenizer.enable_truncation(limit)
    return made
def ordinarily(): return len(tokenizer("good soup good", truncation=True, max_length=2)["input_ids"])
"""


@pytest.fixture
def with_tokenizer(classifier, notebook: Notebook, monkeypatch) -> Notebook:
    monkeypatch.setenv("TOKENIZERS_PARALLELISM", "false")
    classifier.tokenizer.add_tokens([f"w{number}" for number in range(1000)])  # So that it is packed as a model.
    notebook.names.update(classifier=classifier, tokenizer=classifier.tokenizer, copy=copy)
    run(notebook.shell, BACKEND)
    return notebook


@pytest.mark.parametrize("flags", ["", "--cache"])
@pytest.mark.parametrize(
    "cell",
    [
        "found = of_global()",
        "found = of_pipeline()",
        "found = natively(tokenizer)",
        "found = [natively(classifier.tokenizer) for _ in range(2)][0]",
        "found = len(tokenizer._tokenizer.encode('good soup good soup').ids)",
    ],
)
def test_code_that_uses_the_backend_of_a_tokenizer_follows_its_truncation_and_padding(with_tokenizer, cell, flags):
    found = []
    for change in ("enable_truncation(2)", "enable_truncation(3)", "no_truncation()", "enable_padding(length=9)"):
        run(with_tokenizer.shell, f"tokenizer.backend_tokenizer.{change}")
        with_tokenizer.workflow(cell, flags)
        found.append(with_tokenizer.names["found"])

    assert found == [2, 3, 4, 9]


def test_the_truncation_of_a_tokenizer_that_a_step_returns_is_in_the_key_of_the_next(with_tokenizer):
    for limit in (2, 3):
        with_tokenizer.workflow(f"made = limited({limit})\nfound = natively(made)", "--cache")

        assert with_tokenizer.names["found"] == limit


def test_ordinary_calls_of_a_tokenizer_stay_hits_whatever_its_backend_was_left_with(with_tokenizer):
    with_tokenizer.workflow("found = ordinarily()", "--cache")
    run(with_tokenizer.shell, "tokenizer(['good', 'good soup'], padding=True, truncation=True, max_length=3)")

    with_tokenizer.workflow("found = ordinarily()", "--cache")

    assert with_tokenizer.names["flow"].record.steps["found"].status == "cached"


def test_the_program_of_the_gate_that_needs_transformers_passes():
    pytest.importorskip("transformers")
    command = [sys.executable, "-m", "tests.gate", "check", "backend_of_a_tokenizer", "--weekly"]

    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert ended.returncode == 0, ended.stdout + ended.stderr


def test_a_loop_warns_of_a_global_model_that_changes_through_data(torch, capsys):
    net = torch.nn.Linear(300, 300)

    def subtract(_):
        for weights in net.parameters():
            weights.data -= 1

    def scale(_):
        net.weight.data.mul_(2)

    def set_one(number):
        net.weight.detach().numpy()[150, 150] = number

    def only_read(_):
        return net.eval().weight.data.clone().add_(1).sum().item()

    warned = []
    with LocalCluster(1, processes=True, slots=1) as cluster:
        for function in (subtract, scale, set_one, only_read):
            list(cluster.map(function, range(3)))
            warned.append("'net' has changed" in capsys.readouterr().err)

    assert warned == [True, True, True, False]


THREADS = """
import sys, torch
from mpreg_lab import LocalCluster, Step, Workflow

def threads(_=None):
    import torch
    return torch.get_num_threads()

def on_all_entrances(cluster):
    of_step = cluster.run(Workflow([Step("found", "threads")]))["found"]
    return {of_step, cluster.submit(threads).result(), *cluster.map(threads, range(9))}

usual = torch.get_num_threads()
with LocalCluster(1, processes=True, slots=1) as cluster:
    cluster.register(threads)
    torch.set_num_threads(1)
    limited = on_all_entrances(cluster)
    torch.set_num_threads(usual)
    print(limited, on_all_entrances(cluster) == {usual}, "threadpoolctl" in sys.modules)
"""


def test_the_threads_of_pytorch_hold_on_nodes_without_threadpoolctl(torch, monkeypatch):
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)

    printed = subprocess.check_output([sys.executable, "-c", THREADS], text=True)

    assert printed.strip() == "{1} True False"

"""Public names are chosen: support/public.py lists them, and plumbing.txt the other members of public classes."""

import abc
import inspect
import json
import pkgutil
import re
from pathlib import Path

import pytest
from IPython.core.completer import IPCompleter, provisionalcompleter

import mpreg_lab
import mpreg_lab.testing.faults
from mpreg_lab import Client, LocalCluster, Run, Step, Workflow, parse_workflow
from mpreg_lab.client.runs.saved_run import OtherRun, SavedRun
from mpreg_lab.support.public import MEMBERS, MODULES, public_dir, public_members
from scripts.api_snapshot import breaks, commands, current, describe, listed_api, listed_names

ROOT = Path(__file__).parents[2]
CLASSES = {kind for kind in map(pkgutil.resolve_name, listed_names()) if inspect.isclass(kind)}


def members(kind):
    return {name[2:] for name in describe("x", kind) if re.match(r"x\.[^_]", name)}


def plumbing(kind):
    text = Path(__file__).with_name("plumbing.txt").read_text(encoding="utf-8")
    listed = dict(re.findall(r"^(\w+):((?:\s+\w+\b(?!:))+)", text, re.MULTILINE))
    return {name for base in kind.__mro__ for name in listed.get(base.__name__, "").split()}


def undecided(kind):
    return members(kind) - public_members(kind) - plumbing(kind)


def shown(value):
    return {name for name in dir(value) if not name.startswith("__")}


def test_each_member_of_a_public_class_is_listed_as_public_or_as_plumbing():
    found = sorted(f"{kind.__name__}.{name}" for kind in CLASSES for name in undecided(kind))

    assert not found, "Begin these with an underscore, or list them in mpreg_lab/support/public.py or in plumbing.txt"


def test_a_new_member_is_noticed_and_not_public(monkeypatch):
    monkeypatch.setattr(SavedRun, "brand_new", lambda self: None, raising=False)

    assert undecided(Run) == {"brand_new"}
    assert "mpreg_lab.Run.brand_new" not in listed_api()


def test_a_snapshot_notices_the_loss_of_a_member_of_an_unlisted_class(monkeypatch):
    snapshot = listed_api()

    monkeypatch.delattr(OtherRun, "on_change")

    assert breaks(snapshot, current(snapshot)) == ["mpreg_lab.client.runs.saved_run.OtherRun.on_change: is gone"]


def test_each_listed_member_exists():
    for path, listed in MEMBERS.items():
        assert set(listed.split()) <= members(pkgutil.resolve_name(f"mpreg_lab.{path}")), path


def test_each_class_with_plumbing_hides_it():
    assert [kind for kind in CLASSES if members(kind) - public_members(kind) and kind.__dir__ is not public_dir] == []


def test_each_exception_is_listed():
    defined = {name for name, value in vars(mpreg_lab.errors).items() if inspect.isclass(value)}
    errors = {name for name in defined if issubclass(getattr(mpreg_lab.errors, name), mpreg_lab.MpregError)}

    assert {name for name in errors if not name.startswith("_")} == shown(mpreg_lab.errors)
    assert shown(mpreg_lab.testing.faults) == set(MODULES["testing.faults"].split())


def test_the_manual_imports_only_public_names():
    imported = set()
    for page in (ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("notebooks/*.ipynb")):
        for module, names in re.findall(r"from (mpreg_lab[\w.]*) import (\w+(?:, \w+)*)", page.read_text("utf-8")):
            imported |= {f"{module}.{name}" for name in names.split(", ")}
    errors = {f"mpreg_lab.{name}" for name in MODULES["errors"].split()}

    assert imported - listed_names() - errors == set()


def test_docstrings_refer_only_to_entries_of_the_reference():
    reference = (ROOT / "docs/reference/api.md").read_text(encoding="utf-8")
    classes = {kind.__name__: kind for kind in CLASSES if re.search(rf"autoclass:: {kind.__name__}\b", reference)}
    described = [pkgutil.resolve_name(name) for name in listed_names() if ".plugin." not in name]
    described += [getattr(kind, name, None) for kind in CLASSES for name in public_members(kind)]
    texts = "\n".join(inspect.getdoc(each) or "" for each in described)
    pairs = re.findall(rf"\b({'|'.join(classes)})\.(\w+)", texts)

    assert {(name, member) for name, member in pairs if member not in public_members(classes[name])} == set()
    assert {page for page in re.findall(r"docs/[\w/-]+\.md", texts) if not (ROOT / page).exists()} == set()


def test_a_new_snapshot_has_only_listed_names_and_holds():
    snapshot = json.loads(json.dumps(listed_api() | commands()))

    assert {
        "mpreg_lab.OpenRun.frame",
        "mpreg_lab.Client.map",
        "mpreg_lab.Run.__getitem__",
        "| retry",
    } <= snapshot.keys()
    assert not {"mpreg_lab.OpenRun.tick", "mpreg_lab.Client.submitter"} & snapshot.keys()
    assert "mpreg_lab.errors.require" not in snapshot
    assert "parameters" not in snapshot["mpreg_lab.OpenRun"]
    assert breaks(snapshot, current(snapshot)) == []


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def runs(cluster):
    """A run of each kind."""
    plain = cluster.run(Workflow([Step("a", "echo", ([1],))]))
    growing = cluster.run(parse_workflow("a = echo([1])\nb = [echo(x) for x in a]", {}).workflow)
    with cluster.open_run() as opened:
        cluster.submit(abs, -1)
    future = cluster.submit(abs, -1)
    future.result()
    list(cluster.map(abs, [-1]))
    saved = Run.from_json(plain.to_json())
    other = OtherRun(plain.id, plain.record)
    return [plain, growing, opened, future.run, future.row.run, cluster.runs[-1], saved, other]


def test_every_kind_of_run_shows_at_most_60_names(runs):
    kinds = [SavedRun]
    for kind in kinds:
        kinds += [each for each in kind.__subclasses__() if each.__module__.startswith("mpreg_lab.")]

    assert len({type(run) for run in runs}) == len(runs)
    assert max(len(public_members(kind)) for kind in kinds) <= 60
    for run in runs:
        assert {"frame", "record", "results"} <= shown(run) == public_members(type(run))
        assert len(shown(run)) <= 60


@pytest.mark.slow
def test_tab_offers_the_public_names(cluster, runs):
    with Client(cluster.url) as client:
        others = [cluster, client, cluster.submit(abs, 1), cluster.map(abs, [1]), cluster.runs, runs[0].record]
        for value in runs + others:
            completer = IPCompleter(namespace={"it": value}, global_namespace={}, use_jedi=True)
            # These need a shell, and complete no attributes.
            completer.disable_matchers = [f"IPCompleter.{name}_matcher" for name in ("magic", "magic_config", "file")]
            with provisionalcompleter():
                offered = {each.text.rpartition(".")[2] for each in completer.completions("it.", 3)}

            assert {name for name in offered if not name.startswith("_")} == public_members(type(value)), type(value)


def test_hidden_plumbing_keeps_working(cluster, runs):
    assert not {"submitter", "arrived_results"} & {*dir(cluster), *dir(runs[0])}
    assert cluster.submitter.caches is False
    assert runs[0].arrived_results() == {"a": [1]}


def test_a_run_can_be_a_base_of_an_abstract_class():
    class Abstract(Run, abc.ABC):
        pass

    assert "arrived_results" in dir(Abstract)


def test_a_subclass_shows_its_own_members():
    class Mine(LocalCluster):
        def report(self):
            return self.name

    with Mine(1) as cluster:
        assert {name for name in dir(cluster) if name[0] != "_"} == {"report", *public_members(LocalCluster)}

"""What counts as a library, and its version, which is part of cache keys."""

import sys
from importlib import metadata
from importlib.machinery import PathFinder

import pytest

from mpreg_lab.values.inspection.distributions import differing_distribution, requirements_for, version_of
from mpreg_lab.values.inspection.libraries import is_library, would_be_library


def test_a_library_that_is_found_twice_has_the_same_version(monkeypatch):
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path, PathFinder])

    assert version_of.__wrapped__("PIL") == metadata.version("pillow")


def test_of_a_shared_package_only_the_distributions_on_both_sides_are_compared(tmp_path, monkeypatch):
    for name, version in [("spaced_a", "6.0"), ("spaced_b", "6.0.5")]:
        (info := tmp_path / f"{name}-{version}.dist-info").mkdir()
        (info / "METADATA").write_text(f"Name: {name}\nVersion: {version}\n")
        (info / "RECORD").write_text(f"spaced/{name}.py,,\n")
    monkeypatch.syspath_prepend(tmp_path)
    ours = requirements_for.__wrapped__("spaced")

    for theirs, expected in [
        (ours, None),
        ("", None),
        ("spaced-b==6.0.5", None),
        ("spaced-a==6.0 spaced-c==1", None),
        ("spaced-a==6.0.5 spaced-b==6.0", ("spaced-a", "6.0.5", "6.0")),
        ("spaced-b==7", ("spaced-b", "7", "6.0.5")),
    ]:
        assert differing_distribution("spaced", theirs, ours) == expected, theirs
    assert differing_distribution("cv2", "opencv-python==4", "opencv-python-headless==5") == ("cv2", "4", "5")


def test_what_an_installer_has_recorded_is_a_library_in_any_folder(tmp_path, monkeypatch):
    installed = ["placed_package/__init__.py", "placed_module.py", "placed_namespace/part.py"]
    for name in [*installed, "placed.py", "placed_by_hand/__init__.py", "placed_package-2.5.dist-info/RECORD"]:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    (info := tmp_path / "placed_package-2.5.dist-info").joinpath("RECORD").write_text(",,\n".join([*installed, ""]))
    (info / "METADATA").write_text("Name: placed_package\nVersion: 2.5\n")
    monkeypatch.syspath_prepend(tmp_path)

    names = ["placed_package", "placed_module", "placed_namespace", "placed", "placed_by_hand"]
    assert [name for name in names if would_be_library(name)] == names[:3]
    assert [version_of.__wrapped__(name) for name in names[:3]] == ["2.5"] * 3


def test_the_modules_that_a_failed_import_leaves_behind_belong_to_their_library(tmp_path, monkeypatch):
    for package in ("broken_library", "broken_own"):
        (tmp_path / package / "inner").mkdir(parents=True)
        (tmp_path / package / "__init__.py").write_text("from .inner import part\nraise ImportError")
        (tmp_path / package / "inner" / "__init__.py").touch()
        (tmp_path / package / "inner" / "part.py").touch()
    (tmp_path / "broken_library-1.dist-info").mkdir()
    (tmp_path / "broken_library-1.dist-info" / "RECORD").write_text("broken_library/__init__.py,,\n")
    monkeypatch.syspath_prepend(tmp_path)

    for package in ("broken_library", "broken_own"):
        with pytest.raises(ImportError):
            __import__(package)
    left = sorted(name for name in sys.modules if name.startswith("broken_"))
    found = [name for name in left if is_library(name)]
    for name in left:
        del sys.modules[name]

    assert len(left) == 4
    assert found == ["broken_library.inner", "broken_library.inner.part"]

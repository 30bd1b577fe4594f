"""The libraries whose settings can change the results of a package."""

import importlib

from mpreg_lab.values.inspection.dependencies import can_use


def test_a_package_can_use_what_it_needs_and_its_own_optional_libraries():
    for package, library in (
        ("matplotlib", "PIL"),
        ("sklearn", "numpy"),
        ("pandas", "matplotlib"),
        ("pandas", "csv"),
        ("urllib", "socket"),
        ("pickle", "PIL"),
    ):
        assert can_use({package}, library), (package, library)
    for package, library in (("pandas", "PIL"), ("pandas", "pytest_timeout"), ("numpy", "pandas"), ("json", "ftplib")):
        assert not can_use({package, "os", "builtins"}, library), (package, library)


def test_the_source_of_a_package_without_metadata_is_read(tmp_path, monkeypatch):
    (tmp_path / "undeclared.py").write_text("def draw():\n    import os, matplotlib.pyplot as plt")
    monkeypatch.syspath_prepend(tmp_path)

    assert (can_use({"undeclared"}, "PIL"), can_use({"undeclared"}, "sklearn")) == (True, False)


def test_an_undeclared_import_counts_and_so_does_an_extra_for_users(tmp_path, monkeypatch):
    importlib.import_module("tqdm")  # Only installed libraries count.
    extras = {"pillow": "docx", "tqdm": "latest", "joblib": "docs"}
    requirements = "".join(f'Requires-Dist: {name}; extra == "{extra}"\n' for name, extra in extras.items())
    for name, text in {
        "in_house-1.dist-info/METADATA": f"Name: in_house\n{requirements}",
        "in_house-1.dist-info/RECORD": "in_house/__init__.py,,",
        "in_house/__init__.py": "from .core import solve",
        "in_house/core.py": "import scipy as sp",
        "in_house/tests/test_core.py": "import pandas",
    }.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path)

    used = [name for name in ("scipy", "PIL", "tqdm", "joblib", "pandas") if can_use({"in_house"}, name)]
    assert used == ["scipy", "PIL", "tqdm"]

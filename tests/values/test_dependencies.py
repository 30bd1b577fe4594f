"""The libraries whose settings can change the results of a package."""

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

"""Parallel loops with PyTorch, mpmath, RDKit and OpenCV. `.ci/run weekly` installs the libraries."""

import pytest

from tests.notebook.parallel.comparing import open_notebook

pytestmark = pytest.mark.weekly


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    for library in ("torch", "mpmath", "rdkit", "cv2"):
        pytest.importorskip(library)
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as notebook:
        yield notebook


def test_work_does_not_overtake_a_write_to_the_storage_of_its_tensor(notebook):
    for alias in ("weights.data", "weights.detach()[:1]", "weights.numpy()"):
        setup = f"import torch\nweights, out = torch.zeros(2), []\nalias = {alias}\n"
        setup += "def total():\n  return slow(0) + weights.sum().item()"

        notebook.compare(setup, "for i in range(4):\n  alias[0] = i\n  out.append(total())\n  alias[0] = 0")

        assert notebook.shell.user_ns["out"] == [0, 1, 2, 3], alias


def test_the_precision_of_mpmath_holds(notebook):
    cell = "with mpmath.workdps(30):\n  v = [(slow(i), str(mpmath.mpf(1) / 3)) for i in range(3)]"

    seen = notebook.compare("import mpmath", cell)

    assert (seen.here, notebook.shell.user_ns["v"][0][1]) == (0, "0." + "3" * 30)


def test_names_that_are_imported_from_mpmath_reach_the_nodes_with_their_precision(notebook):
    setup = "from mpmath import mp, mpf, sqrt\ndef third(i):\n  return slow(i), str(mp.mpf(1) / sqrt(mpf(9)))"

    for magic in ("%%mpreg_parallel --always", "%%mpreg_workflow --assign"):
        notebook.begin(f"{setup}\nmp.dps = 30")
        seen = notebook.run(f"{magic}\nv = [third(i) for i in range(3)];")
        notebook.run("mp.dps = 15")

        assert (seen.error, seen.here) == (None, 0), magic
        assert notebook.shell.user_ns["v"][0][1] == "0." + "3" * 30


def test_molecules_keep_their_properties_and_coordinates_in_both_directions(notebook):
    setup = """
        from rdkit import Chem
        water = Chem.MolFromSmiles("O")
        water.SetProp("_Name", "water")
        water.AddConformer(Chem.Conformer(1))
        water.GetConformer().SetAtomPosition(0, (0.1, 0, 0))
        def copied(i):
            slow(i)
            return Chem.Mol(water)
    """

    seen = notebook.compare(setup, "v = [copied(i) for i in range(3)]")

    last = notebook.shell.user_ns["v"][-1]
    assert (seen.here, last.GetProp("_Name"), last.GetConformer().GetAtomPosition(0).x) == (0, "water", 0.1)


def test_opencv_draws_other_numbers_on_each_node(notebook):
    notebook.begin("import cv2")

    notebook.run("%%mpreg_parallel --always\nv = {cv2.randn(np.zeros(3), 0, 1).sum() for i in range(8)}")

    assert len(notebook.shell.user_ns["v"]) == 8


IMAGES = """
import cv2
def store(n, value):
    cv2.imwrite(f"{n}.bmp", np.full((2, 2), value, "u1"))
def brighten(source, target):
    store(target, slow(0) + cv2.imread(f"{source}.bmp").max() + 1)
    return int(cv2.imread(f"{target}.bmp").max())
for n in range(4):
    store(n, n)
"""


def test_a_computed_path_that_native_code_shares_between_iterations_is_named(notebook):
    for target, name in (("9", "'9.bmp'"), ("i + 1", "'1.bmp'")):
        notebook.begin(IMAGES)

        seen = notebook.run(f"%%mpreg_parallel --always --jobs 1\nv = [brighten(i, {target}) for i in range(4)]")

        assert name in seen.said


def test_native_code_may_use_the_files_of_its_own_iteration(notebook):
    for paths in ("0, i + 10", "i, i"):
        seen = notebook.compare(IMAGES, f"v = [brighten({paths}) for i in range(4)]")

        assert (seen.here, seen.reasons, "may differ" in seen.said) == (0, (), False), paths

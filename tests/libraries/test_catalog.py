"""The answers of the catalog, and what a new entry changes."""

import importlib.util

import pytest

from mpreg_lab.libraries import catalog

ANSWERS = """
sklearn.svm.SVC.fit                     slow-in-workflow slow-in-parallel computes
sklearn.model_selection.cross_val_score slow-in-workflow slow-in-parallel computes
imblearn.pipeline.Pipeline.fit_resample slow-in-workflow slow-in-parallel computes
time.sleep                              slow-in-workflow slow-in-parallel computes
scipy.optimize.minimize                 slow-in-workflow computes
numpy.linalg.eigvalsh                   slow-in-workflow computes
statsmodels.api.OLS.fit_regularized     slow-in-workflow computes
urllib.request.urlopen                  slow-in-parallel service
requests.get                            slow-in-parallel service
httpx.Client.post                       slow-in-parallel service
subprocess.run                          slow-in-parallel
google.cloud.storage.Client             service
google.protobuf.message
psycopg2.connect                        database native-client
_duckdb.connect                         database
numpy.mean                              computes
numpy_financial.irr
torch.matmul
joblib.load                             computes
joblib.dump                             writes
pandas.DataFrame.to_csv                 computes writes
polars.LazyFrame.sink_parquet           computes writes
xarray.Dataset.to_zarr                  computes writes native-files
numpy.lib.format.open_memmap            computes may-write
h5py.File                               native-files
time.time                               computes times any-clock date
time.perf_counter                       computes times any-clock
time.process_time                       computes any-clock
datetime.datetime.now                   computes times any-clock date
pandas.Timestamp.today                  computes any-clock date
matplotlib.pyplot.plot                  computes plots
matplotlib.pyplot.get_cmap              computes
seaborn.load_dataset                    computes
"""


def answers(known, origin: str) -> set[str]:
    name = origin.rpartition(".")[2]
    found = {
        "slow-in-workflow": known.is_slow_in_workflow(name),
        "slow-in-parallel": known.is_slow_in_parallel_cell(name, origin),
        "computes": known.only_computes(origin),
        "writes": known.writes_file(name),
        "may-write": known.may_write(name),
        "times": known.of_clock(origin),
        "any-clock": known.reads_clock(name),
        "date": known.reads_date(origin),
        "plots": known.of_pyplot(origin),
        "service": known.of_service(origin),
        "database": known.of_database(origin),
        "native-files": known.opens_files_natively(origin),
        "native-client": known.is_native_client(origin.partition(".")[0]),
    }
    return {answer for answer, holds in found.items() if holds}


@pytest.fixture
def unused():
    """A copy of the catalog that has not answered yet, and so still takes entries."""
    module = importlib.util.module_from_spec(catalog.__spec__)
    catalog.__spec__.loader.exec_module(module)
    return module


def test_calls_get_the_answers_of_the_table():
    for origin, *expected in map(str.split, ANSWERS.strip().splitlines()):
        assert answers(catalog, origin) == set(expected), origin


def test_one_entry_answers_for_both_magics(unused):
    unused.LIBRARIES["meshlib"] = (
        unused.only_computes,
        (unused.takes_long, "remesh smooth_.*"),
        (unused.writes_file, "to_(stl|ply)"),
        (unused.of_clock, r"meshlib\.timer"),
    )

    assert answers(unused, "meshlib.filters.smooth_edges") == {"computes", "slow-in-workflow", "slow-in-parallel"}
    assert answers(unused, "meshlib.Mesh.to_stl") == {"computes", "writes"}
    assert answers(unused, "meshlib.timer") == {"computes", "times"}
    assert answers(unused, "meshlib_server.start") == set()


def test_entries_only_have_facts_that_read_them(unused):
    """A test of names that `_fact` has not made would ignore its entries."""
    parts = [part for entry in unused.LIBRARIES.values() for part in entry]
    facts = {part[0] if isinstance(part, tuple) else part for part in parts}
    unused.LIBRARIES["meshlib"] = tuple(facts)

    assert all(fact("meshlib") for fact in facts)

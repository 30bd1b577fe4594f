"""The inputs that only the code of a call shows: the clock, and the files and connections of native libraries."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from mpreg_lab.values.comparing.library_names import Use
from mpreg_lab.values.comparing.parts import Parts

from .ledger import NETWORK

CLOCK = "the clock"
_READS_CLOCK = re.compile(r".*\.(now|utcnow|today)|time\.(time|time_ns|strftime)")
"""Not `perf_counter` and `monotonic`, which only measure durations."""
_READS_IF_BARE = re.compile(r"time\.(localtime|gmtime|ctime|asctime)")
_PARSES_DATES = re.compile(r"(pandas|numpy)\..*(Timestamp|Period|to_datetime|date_range|period_range|datetime64)")
_CLOCK_IN_SQL = re.compile(
    r"\bcurrent_(date|timestamp|time)\b|\b(now|today|getdate|curdate)\(\)|\b(date|datetime|julianday|strftime|unixepoch)"
    r"\([^()]*'now'",
    re.I,
)
NATIVE_CLIENTS = frozenset(
    (
        *("psycopg", "psycopg2", "MySQLdb", "mariadb", "pyodbc", "pymssql", "oracledb", "cx_Oracle", "connectorx"),
        *("adbc_driver_postgresql", "grpc", "pycurl", "curl_cffi", "confluent_kafka", "zmq", "obstore"),
    )
)
_OPENS_FILE = re.compile(
    r"(h5py|tables|netCDF4|xarray|cv2|rasterio|rioxarray|osgeo|fiona|pyogrio|geopandas|soundfile|librosa|av|pysam|cyvcf2"
    r"|SimpleITK|itk|vtk\w*|pyvista|open3d|fitz|pymupdf|lxml|safetensors|onnxruntime|torchaudio|pyreadstat|rdkit)"
    r"\.(\w+\.)*((im|safe_)?(read|open|load)\w*|parse|\w*(File|Dataset|Reader|Capture|Session))",
    re.I,
)
"""Functions of libraries that open files in native code."""


def native_readers(uses: Iterable[Use]) -> list[str]:
    """Return the libraries with which a call seems to open files unseen."""
    return sorted({name.partition(".")[0] for name, _ in uses if _OPENS_FILE.fullmatch(name)})


def unseen_inputs(parts: Parts, uses: Collection[Use], texts: Iterable[str]) -> list[str]:
    """Return the inputs that a call seems to have, and that are not tracked.

    Args:
        texts: The strings in its code, its variables and its arguments.
    """
    texts = [*texts]
    reads_clock = (
        any(_READS_CLOCK.fullmatch(name) or (is_bare and _READS_IF_BARE.fullmatch(name)) for name, is_bare in uses)
        or (("now" in texts or "today" in texts) and any(_PARSES_DATES.fullmatch(name) for name, _ in uses))
        or any(" " in text and _CLOCK_IN_SQL.search(text) for text in texts)
    )
    return [CLOCK] * reads_clock + [NETWORK] * (not NATIVE_CLIENTS.isdisjoint(parts.libraries))

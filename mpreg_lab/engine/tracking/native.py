"""Observes pyarrow and polars, which open files in native code and so raise no audit events.

Both pass each path to `os.path.expanduser` first, however their functions were imported.
"""

from __future__ import annotations

import dis
import functools
import os
import re
from types import CodeType, FrameType
from typing import Any

from mpreg_lab.effects import Effect
from mpreg_lab.support.patches import Define

from .duckdb import on_query
from .hooks import Origin, functions, methods, path_of
from .observer import Observer

_PREPARES_PATH = ("_stringify_path", "normalize_filepath")
_PACKAGES = ("pyarrow", "polars", "pandas")
_REMOTE = ("S3FileSystem", "GcsFileSystem", "AzureFileSystem", "HadoopFileSystem")
_WRITES = re.compile(r"write|Writer|sink|^new_(file|stream)$|^output_stream$|^create_memory_map$|\.serialize$")
_READS = re.compile(r"read|Reader|scan|^open_|^input_stream$|dataset$|Dataset|ParquetFile|ORCFile|deserialize")


def _on_expand(ledger: Observer, origin: Origin, args: tuple[Any, ...], _: object) -> None:
    if args and origin.frame is not None and origin.frame.f_code.co_name in _PREPARES_PATH:
        _on_path(ledger, origin.frame, os.path.expanduser(path_of(args[0])))


def _on_encode(ledger: Observer, origin: Origin, args: tuple[Any, ...], _: object) -> None:
    _on_path(ledger, origin.frame, path_of(args[0]))


def _on_path(ledger: Observer, frame: FrameType | None, path: str) -> None:
    """Note a path as read or written, according to the names of the functions that it was given to."""
    names: list[str] = []
    system: Any = None
    while frame is not None and str(frame.f_globals.get("__name__")).startswith(_PACKAGES):
        names.append(frame.f_code.co_qualname)
        if system is None and "filesystem" in frame.f_code.co_varnames:
            system = frame.f_locals.get("filesystem")
        frame = frame.f_back
    while type(system).__name__ == "SubTreeFileSystem":
        path, system = system.base_path + path, system.base_fs
    if type(system).__name__ in _REMOTE:
        ledger.reach(Effect.SERVICE)
        return None
    if frame is not None and {*names} <= {*_PREPARES_PATH}:  # Native functions have no frames.
        names.append(_callee(frame.f_code, frame.f_lasti))
    for name in names:
        if _WRITES.search(name):
            return ledger.write_all(path, own=True)
        if _READS.search(name):
            return ledger.read_all(path, own=True)
    return ledger.use(path)


def _on_sql(ledger: Observer, origin: Origin, _context: object, *values: Any) -> None:
    on_query(ledger, origin, values)


@functools.lru_cache(1024)
def _callee(code: CodeType, offset: int) -> str:
    """Return the last name in the expression that an instruction calls: "read" in `csv.read(path)`."""
    found = [each for each in dis.get_instructions(code) if each.offset <= offset and each.positions is not None]
    starts = [(each.positions.lineno, each.positions.col_offset) for each in found if each.positions is not None]
    names = [each.argval for each, start in zip(found, starts, strict=True) if start == starts[-1]]
    return next((name for name in reversed(names) if type(name) is str and name), "")


PATCHES: dict[str, Define] = {
    os.path.__name__: functions(expanduser=_on_expand),
    "pyarrow.lib": functions(encode_file_path=_on_encode),
    "polars.sql.context": methods("SQLContext", execute=_on_sql),
}
"""What is replaced while a watched call is running."""

"""How paths are written, and where the system keeps its own files.

Functions that classify a path take it absolute, as `os.path.normcase` returns it, and with a separator at its end.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from types import BuiltinFunctionType

SEPARATORS = os.sep + (os.altsep or "")
ESCAPE = "" if sys.platform == "win32" else "\\"
"""The escape character of command lines. On Windows, backslashes separate folders."""

NATIVE_TESTS = {
    name: function
    for name in ("exists", "lexists", "isfile", "isdir", "islink", "_getfinalpathname")
    if isinstance(function := getattr(os.path, name, None), BuiltinFunctionType)
}
"""The functions of `os.path` that test a path without calling `os.stat`, as on Windows."""
NATIVE_ABSPATH = "_getfullpathname"
"""The function of `os.path`, if it has one, that makes a path absolute without calling `os.getcwd`."""


def _folders(*paths: str) -> tuple[str, ...]:
    return tuple([os.path.normcase(path + os.sep) for path in paths])


_OF_LIBRARIES = _folders("/site-packages", "/dist-packages", "/share/zoneinfo", "/__pycache__")
_IN_CLOUD = _folders("/Library/CloudStorage", "/Library/Mobile Documents")
"""Where macOS keeps the documents of Dropbox, OneDrive, Google Drive and iCloud."""
_REVISION = re.compile(r"[\\/](models|datasets|spaces)--[^\\/]+[\\/]refs[\\/]")
"""Finds the files in the cache of the Hugging Face Hub that say which revision a branch has."""
_OF_USER = [os.path.expanduser(f"~/{name}") for name in (".cache", ".config", ".local", ".matplotlib", ".fonts")]
if sys.platform == "win32":
    _NO_DATA = _folders(os.path.dirname(os.__file__), "//./nul")
    _OF_PYTHON = ("DLLs", "Library/bin", "Library/lib", "Library/share", "Library/ssl", "Scripts", "etc", "share")
    _OF_SYSTEM = _folders(
        *[f"{prefix}/{name}" for prefix in {sys.prefix, sys.base_prefix} for name in _OF_PYTHON],
        *[os.path.expandvars(f"%SystemRoot%/{name}") for name in ("Fonts", "System32")],
        *[os.path.expandvars(f"%LocalAppData%/{name}") for name in ("Microsoft/Windows/Fonts", "matplotlib")],
        *_OF_USER,
    )
else:
    _NO_DATA = _folders(os.path.dirname(os.__file__), "/proc", "/sys", "/dev")
    _PREFIXES = {"", "/usr", "/usr/local", sys.prefix, sys.base_prefix}
    _OF_SYSTEM = _folders(
        *[f"{prefix}/{name}" for prefix in _PREFIXES for name in ("bin", "sbin", "etc", "lib", "lib64", "share")],
        *(*_OF_USER, os.path.expanduser("~/Library"), "/System", "/Library", "/var/cache"),
    )


def is_never_data(path: str) -> bool:
    """Whether a path belongs to Python, to a library, or to the devices and the state of the system."""
    if sys.platform == "win32" and path.endswith("\\nul\\"):  # Each folder has this device.
        return True
    if path.startswith(_NO_DATA) and not path.startswith("/dev/shm/"):
        return True
    return any(part in path for part in _OF_LIBRARIES)


def is_of_system(path: str) -> bool:
    """Whether a path is in a folder for programs, fonts, time zones or settings."""
    return path.startswith(_OF_SYSTEM) and not any(part in path for part in _IN_CLOUD) and not _REVISION.search(path)


def has_separator(text: str) -> bool:
    """Whether a text contains a character that separates folders."""
    return os.sep in text or "/" in text


def from_url(path: str) -> str:
    """Return the file that the path of a `file:` URL names. On Windows, a slash precedes the drive."""
    return path[1:] if sys.platform == "win32" and re.match("/[a-zA-Z]:", path) else path


def split_command(command: str) -> list[str]:
    """Split a command line into words. Raises ValueError if a quotation mark is not closed."""
    splitter = shlex.shlex(command, posix=True)
    splitter.whitespace_split, splitter.commenters, splitter.escape = True, "", ESCAPE
    if sys.platform == "win32":
        splitter.quotes = '"'
    return list(splitter)

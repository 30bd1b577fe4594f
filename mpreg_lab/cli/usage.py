"""What all commands share: their errors and exit codes, and the token and certificates of a cluster."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from enum import IntEnum
from pathlib import Path

from mpreg_lab import terminal
from mpreg_lab.cluster.standalone import read_token
from mpreg_lab.support import files
from mpreg_lab.system import console
from mpreg_lab.transport.tls import Tls
from mpreg_lab.transport.tokens import trimmed, without_tokens
from mpreg_lab.types import Secret


class ExitCode(IntEnum):
    """How a command has ended. The codes of signals are those that shells use."""

    SUCCESS = 0
    FAILURE = 1
    USAGE = 2
    PARTIAL = 3
    INTERRUPTED = 130
    TERMINATED = 143


class Terminated(KeyboardInterrupt):
    """The process has received SIGTERM."""


class UsageError(Exception):
    """The command line is invalid. Prints one line and exits with code 2."""


def complain(message: str) -> None:
    """Write a message to standard error."""
    terminal.say(f"mpreg-lab: {without_tokens(message, _token_of_environment())}", sys.stderr)


def ignore_closed_pipe(error: OSError) -> None:
    """Discard further output if the error means that its reader (head, less) has ended. Otherwise, raise the error."""
    if not console.is_broken_pipe(error):
        raise error
    discard_output()


def discard_output() -> None:
    """Discard what has not been written to standard output yet, and all that follows."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def checked_target(given: str, what: str, sources: Iterable[str]) -> Path:
    """Return the absolute path of a file that a job writes at its end, when the directory may be another.

    Raises:
        UsageError: If it cannot be a file, or is one of the sources.
    """
    path = files.user_path(given)
    if path.is_dir() or not path.parent.is_dir():
        problem = "it is a directory" if path.is_dir() else "its directory does not exist"
        raise UsageError(f"cannot write the {what} {given}: {problem}")
    for source in sources:
        with suppress(OSError):  # The file is new, or the source is no file.
            if path.samefile(files.user_path(source)):
                raise UsageError(f"cannot write the {what} {given}: it would overwrite {source}")
    return path.absolute()


def token_of(options: argparse.Namespace) -> Secret | None:
    """Return the token of a cluster. It is never an argument, because all users of the machine can list those."""
    if options.token_file:
        return read_token(Path(options.token_file))
    return _token_of_environment()


def _token_of_environment() -> Secret | None:
    return trimmed(os.environ.get("MPREG_TOKEN", "")) or None


def tls_of(options: argparse.Namespace) -> Tls | None:
    """Return the authorities that a client trusts. None: those of the system."""
    return Tls(ca=options.ca) if options.ca else None

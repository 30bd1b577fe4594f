"""The warnings about files and environment variables that the workers do not share with the program."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from mpreg_lab.types import RunId

from .members import WorkerHandle
from .read_variables import digest_of_value
from .written_files import Written, is_visible


class Unshared:
    """Compares what workers report with this process, and says each difference once.

    Args:
        environment: The variables of the program when it created its cluster. Workers receive later changes.
    """

    def __init__(self, environment: Mapping[bytes, bytes | None], warn: Callable[[str], None]) -> None:
        self._environment = environment
        self._warn = warn
        self._names: set[bytes] = set()
        self._folders: set[Path] = set()
        self._runs: set[RunId] = set()

    def check_files(self, worker: WorkerHandle, run: RunId, files: Iterable[Written]) -> None:
        """Warn of files that cannot be seen here, unless their run or their folders have had a warning."""
        by_path = {Path(os.fsdecode(file.path)): file for file in files}
        unseen = [path for path, file in by_path.items() if path.parent not in self._folders and not is_visible(file)]
        self._folders.update(path.parent for path in unseen)
        if unseen and run not in self._runs:
            self._runs.add(run)
            self._warn(
                f"steps have written files that the notebook cannot see, such as {', '.join(map(str, unseen[:3]))} "
                f"on {worker}. Each file is on the worker that has run its step. Write to a shared file system, or "
                "return the data and save it in the notebook"
            )

    def check_variables(self, worker: WorkerHandle, session: str, read: Iterable[tuple[bytes, bytes]]) -> None:
        """Warn of variables that differ here, given their names and digests on a worker."""
        for key, theirs in read:
            ours = digest_of_value(session, self._environment.get(key))
            if ours == theirs or key in self._names:
                continue
            self._names.add(key)
            name = os.fsdecode(key)
            if ours and theirs:
                difference = f"has another value on {worker} than in the notebook"
            elif ours:
                difference = f"is set in the notebook, but not on {worker}"
            else:
                difference = f"is set on {worker}, but not in the notebook"
            self._warn(
                f"your code reads the environment variable {name!r}, which {difference}. To send that of the "
                f"notebook to the workers, pass environment=[{name!r}] to DaskCluster"
            )

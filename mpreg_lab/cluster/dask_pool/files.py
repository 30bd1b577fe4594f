"""The files through which steps receive and leave large values. `agent/held.py` is the side of the worker."""

from __future__ import annotations

import os
import shutil
import weakref
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from mpreg_lab import runtime
from mpreg_lab.system.files import open_to_read
from mpreg_lab.system.machine import is_in_memory, is_on_network
from mpreg_lab.system.mappings import map_file
from mpreg_lab.types import StepName
from mpreg_lab.values.deferred import Deferred
from mpreg_lab.values.mappings import Region
from mpreg_lab.values.payload import Payload

from .agent.pipe import FILE_BYTES, Passed, Stored, split, write
from .wire import payload_of, stored


class _File(Region):
    """A file that is only open while it is being mapped, because a step can have thousands of inputs."""

    in_memory = False

    def __init__(self, path: str) -> None:
        self._path, self._status = path, Path(path).stat()
        super().__init__(-1, self._status.st_size)

    def read_into(self, buffer: memoryview, offset: int) -> int:
        with open_to_read(self._path) as file:
            file.seek(offset)
            return file.readinto(buffer) or 0

    def map(self) -> int | None:
        with suppress(OSError), open_to_read(self._path) as file:  # If it was released, an earlier mapping is copied.
            if os.path.samestat(os.fstat(file.fileno()), self._status):
                return map_file(file.fileno(), self.size_bytes, copy_on_write=True)
        return None


def read(value: Passed) -> Stored:
    """Return the parts of a value. Those in a file are mapped, and so are their copies."""
    path, parts = value
    return [*split(_File(path).read(), parts)] if path else [*parts]


class Files:
    """Writes results to the folder of a session.

    Args:
        reserve_bytes: How much of the disk stays free. None: nothing may be written.
    """

    def __init__(self, folder: str, reserve_bytes: int | None) -> None:
        self._folder, self._reserve_bytes = Path(folder), reserve_bytes or 0
        self.has_disk = reserve_bytes is not None and not (is_on_network(self._folder) or is_in_memory(self._folder))

    def passed(self, value: Payload) -> Passed:
        """Return a value for the worker, in a new file if it is large and there is room."""
        parts = stored(value)
        if self.has_disk and (size_bytes := sum(map(len, parts))) >= FILE_BYTES:
            path = self._folder / f"result-{runtime.token_hex(8)}"
            try:
                if shutil.disk_usage(self._folder).free > size_bytes + self._reserve_bytes:
                    with path.open("wb") as file:
                        write(file, parts)
                    return str(path), [*map(len, parts)]
            except OSError:
                _remove([(str(path), ())])
        return "", parts


class TaskValues(dict[StepName, Payload]):
    """The values of a task. A large result moves to a file at once, on the thread of its step."""

    def __init__(self, values: dict[StepName, Payload], files: Files) -> None:
        super().__init__(values)
        self._files = files
        self._written: dict[StepName, Passed] = {}
        weakref.finalize(self, _remove, self._written.values())  # Those of cancelled steps.

    def __setitem__(self, step: StepName, result: Payload) -> None:
        is_large = result.packed_bytes >= FILE_BYTES and type(result) is not Deferred
        if is_large and (passed := self._files.passed(result))[0]:
            self._written[step] = passed
            result = payload_of(read(passed))  # The next step then needs no copy.
        super().__setitem__(step, result)

    def for_worker(self, step: StepName) -> Passed | None:
        """Return a result, once. None: only the next step has received it."""
        if (passed := self._written.pop(step, None)) is not None:
            return passed
        return None if (result := self.get(step)) is None else ("", stored(result))


def _remove(values: Iterable[Passed]) -> None:
    for path, _ in [*values]:
        with suppress(OSError):
            Path(path).unlink()

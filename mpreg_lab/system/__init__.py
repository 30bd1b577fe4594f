"""Everything that differs between operating systems. No other part of the package asks which one it runs on.

Each module has one subject, and the same functions on all systems. The calls of the Windows API are in `windows`, which
only these modules import. psutil is installed everywhere but in a browser tab.

| subject                        | Linux                   | macOS               | Windows                    |
| ------------------------------ | ----------------------- | ------------------- | -------------------------- |
| `children`: end with parent    | a signal from a pipe    | a shell at a pipe   | a job object               |
| `forks`: imports of nodes      | once, in a template     | in each node        | in each node               |
| `processes`: observe           | `/proc`                 | psutil              | psutil                     |
| `processes`: pause, kill       | psutil                  | psutil              | psutil                     |
| `shared_memory`: large values  | `memfd`, used again     | none: the websocket | a named section for each   |
| `locks`: of the store          | `flock`                 | `flock`             | LockFileEx                 |
| `permissions`: private files   | owner and mode          | owner and mode      | access control lists       |
| `files`: replace a file in use | at once                 | at once             | renamed, and removed later |
| `files`: time of last change   | `st_ctime`              | `st_ctime`          | the change time of NTFS    |
| `connections`: of native code  | `/proc`                 | not found           | not found                  |
| `machine`: memory, processors  | psutil, control groups  | psutil              | psutil                     |
| `machine`: size of a process   | `/proc`                 | psutil              | psutil                     |
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable

IN_BROWSER = sys.platform == "emscripten"
"""Whether this is a browser tab. It has no processes and no sockets, and its files are in memory."""
HAS_FORKS = hasattr(os, "register_at_fork")


def after_fork(function: Callable[[], object]) -> None:
    """Call a function in each fork of this process, if the system has forks."""
    if HAS_FORKS:
        os.register_at_fork(after_in_child=function)

"""Adds what the subprocesses of a step print to its output, in a node process.

They would inherit the streams of the process, which all slots share, and which lead only to the log of the node.
"""

from __future__ import annotations

import codecs
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import wraps
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.system import interrupts
from mpreg_lab.system.processes import as_system_status

from .interrupted_programs import programs
from .output import Printed, current_output, file_behind

_REST_S = 1.0
"""How long output can still arrive from a process that has ended. One that it has started may keep the pipe open."""
_COPIERS = "_mpreg_copiers"


def capture_subprocesses() -> None:
    """Capture the output of the subprocesses that steps start from now on."""
    _patches.hold(_patches)
    programs.watch_node()


def _copy(source: int, descriptor: int, printed: Printed) -> None:
    """Copy a pipe to the output of a step, and to a stream of this process, which outlasts the step."""
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    with os.fdopen(source, "rb", buffering=0) as pipe:
        while data := pipe.read(1 << 16):
            printed.is_logged = True
            printed.write(decoder.decode(data).replace("\r\n", "\n"), is_error=descriptor == 2)
            with suppress(OSError):
                os.write(descriptor, data)


def _start_with_pipes(blocked: Callable[..., None]) -> Callable[..., None]:
    # Only for the start itself, because the threads that copy the output would keep that state.
    original = interrupts.let_through()(blocked)

    @wraps(blocked)
    def start(self: Any, *args: Any, **options: Any) -> None:
        printed = current_output()
        if printed is None or len(args) > 4:  # The fifth one is stdout.
            original(self, *args, **options)
            return
        copiers = vars(self)[_COPIERS] = []
        with ExitStack() as own_ends:
            for name in ("stdout", "stderr"):
                stream = getattr(sys, name) if options.get(name) is None else options[name]
                options[name] = file_behind(options.get(name))
                if options[name] is None:
                    source, options[name] = os.pipe()
                    own_ends.callback(os.close, options[name])
                    given = source, 1 if stream is sys.stdout else 2, printed
                    copiers.append(runtime.Thread(target=_copy, args=given, name="mpreg-output", daemon=True))
                    copiers[-1].start()
            original(self, *args, **options)

    return start


def _end_after_output(original: Callable[..., int | None]) -> Callable[..., int | None]:
    @wraps(original)
    def end(self: Any, *args: Any, **options: Any) -> int | None:
        code = original(self, *args, **options)
        if code is not None:
            until_s = runtime.monotonic() + _REST_S
            for copier in vars(self).pop(_COPIERS, ()):
                copier.join(max(0, until_s - runtime.monotonic()))
        return code

    return end


def _system_with_pipes(original: Callable[[Any], int]) -> Callable[[Any], int]:
    @wraps(original)
    def system(command: Any) -> int:
        if current_output() is None:
            return original(command)
        code = subprocess.call(os.fsdecode(command), shell=True, close_fds=False)
        return as_system_status(code)

    system.__module__ = "os"  # Pickle finds it there. `posix` keeps the original.
    return system


_patches = Patches(
    {
        "subprocess": lambda module: [
            Patch(module.Popen, "__init__", _start_with_pipes),
            Patch(module.Popen, "wait", _end_after_output),
            Patch(module.Popen, "poll", _end_after_output),
        ],
        "os": lambda module: [Patch(module, "system", _system_with_pipes)],
    }
)

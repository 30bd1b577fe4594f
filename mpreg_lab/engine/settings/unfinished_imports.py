"""Loops that run at the top level of a module, while it is being imported.

Node processes must not import such a module, because each would repeat the loop. They receive its functions as code,
like those of `__main__`. The threads of the cluster must not wait for the end of the import, which waits for them.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from importlib.machinery import ModuleSpec
from types import FrameType, FunctionType, ModuleType

from mpreg_lab import runtime
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.values.copies.differences import unwrapped
from mpreg_lab.values.inspection.libraries import is_library, module_of
from mpreg_lab.values.packing.code_pickling import always_as_code
from mpreg_lab.values.packing.main_module import stand_in_for

from . import library_locks

_WHY = (
    "Its import runs parallel work, which each node would repeat. Move that work into a function, or import the module "
    "outside of the step's function"
)
_PROGRAMS = ("__main__", "__mp_main__")
_WAITING = "mpreg_waiting"

running_imports: Mapping[str, object] = getattr(vars(importlib).get("_bootstrap"), "_module_locks", {"": None})
"""Empty unless a thread is importing a module. This is much faster to check than a stack.

If Python lacks that table, it is never empty, so that the stack is checked."""

withheld: dict[str, list[str] | None] = {}
"""The modules that nodes must not import, each with its folders if it is a package."""
noted: list[ModuleType] = []
"""Further such modules. They stay ordinary ones until a cluster with processes is used."""


def note() -> None:
    """Note the imports that use a cluster on this thread. Let its threads see their modules, as a plain loop would."""
    library_locks.release_all()
    for module in [*_being_executed(sys._getframe()), *_served_by_this_thread()]:
        spec = module.__spec__
        if getattr(spec, "_initializing", False) is True:
            vars(spec)["_initializing"] = _ForOtherThreads()  # Python resets it at the end of the import.
        if isinstance(flag := getattr(spec, "_initializing", None), _ForOtherThreads):
            flag.callers.add(runtime.current_thread())
        if module.__name__ not in withheld and module not in noted:
            noted.append(module)


def withhold_noted() -> None:
    """Send the noted modules as code from now on."""
    for module in tuple(noted):
        always_as_code(module.__name__)
        folders = vars(module).get("__path__")
        withheld[module.__name__] = None if folders is None else list(folders)
        with suppress(ValueError):  # Another thread was faster.
            noted.remove(module)


def warn_of_repetition() -> None:
    """Warn if this thread of a node process is importing a module."""
    if (module := next(_being_executed(sys._getframe()), None)) is not None:
        warn_caller(
            f"the import of {module.__name__!r} runs a loop, which each node that imports it repeats. Move the loop "
            "into a function, or import the module outside of the step's function",
            RuntimeWarning,
            repeats=False,
            module=__name__,
        )


def after_own_import(function: Callable[[bool], object]) -> bool:
    """Call a function when this thread has ended its imports of the user's modules. False: it has none to wait for.

    The function receives whether the outermost import has succeeded.
    """
    specs = [module.__spec__ for module in _being_executed(sys._getframe()) if not is_library(module.__name__)]
    specs = [spec for spec in specs if type(spec) in (ModuleSpec, _AwaitedSpec) and vars(spec).get("_initializing")]
    if specs:
        vars(specs[-1]).setdefault(_WAITING, []).append(function)
        specs[-1].__class__ = _AwaitedSpec
    return bool(specs)


def stand_in(name: str, folders: list[str] | None) -> None:
    """Prevent the import of a module in a node process. The modules of a package can still be imported."""
    stand_in_for(name, _WHY)
    if folders is not None:
        vars(sys.modules[name]).setdefault("__path__", folders)
    always_as_code(name)
    withheld[name] = folders


def needs_withheld(module: ModuleType) -> bool:
    """Whether a module of a node process uses a withheld one, also through others. It then has only its stand-in."""
    found = [module] if withheld else []
    for each in found:
        if any(f"{name}.".startswith(f"{each.__name__}.") for name in withheld):
            return True
        for value in vars(each).copy().values():
            used = sys.modules.get(module_of(value)) if isinstance(value, FunctionType | type) else value
            if isinstance(used, ModuleType) and used not in found and not is_library(used.__name__):
                found.append(used)
    return False


class _AwaitedSpec(ModuleSpec):
    """The spec of a module until its import ends. Python has no other hook for an import that has begun."""

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if name == "_initializing" and value is False:
            object.__setattr__(self, "__class__", ModuleSpec)
            for function in vars(self).pop(_WAITING):
                function(self.name in sys.modules)


class _ForOtherThreads:
    """The flag that tells a thread to wait for the end of an import. It is false for the threads of this package.

    Attributes:
        callers: The threads that run loops for the import. It is false for them too.
    """

    def __init__(self) -> None:
        self.callers: set[object] = set()

    def __bool__(self) -> bool:
        thread = runtime.current_thread()
        return thread not in self.callers and not thread.name.startswith("mpreg")


def _served_by_this_thread() -> Iterator[ModuleType]:
    """Yield the unfinished imports of other threads that have handed their code to this one, and may wait for it."""
    own = runtime.current_thread().ident
    stacks = [[*_being_executed(frame)] for thread, frame in sys._current_frames().items() if thread != own]
    for modules in stacks:
        names = {module.__name__ for module in modules if not is_library(module.__name__)}
        if names and not names.isdisjoint(_modules_in_use()):
            yield from modules


def _modules_in_use() -> Iterator[str]:
    """Yield the modules of the code that this thread is in, and of the functions and objects in its variables."""
    frame = sys._getframe().f_back
    while frame is not None:
        yield frame.f_globals.get("__name__", "")
        if frame.f_code.co_name != "<module>":
            for value in tuple(frame.f_locals.values()):
                yield module_of(unwrapped(value))
        frame = frame.f_back


def _being_executed(frame: FrameType | None) -> Iterator[ModuleType]:
    """Yield the modules whose top-level code a thread is in, except the program itself."""
    while frame is not None:
        variables = frame.f_globals
        code = frame.f_code
        # The code of `eval` and `exec` has the same name, but another file.
        if code.co_name == "<module>" and code.co_filename == variables.get("__file__"):
            module = sys.modules.get(variables.get("__name__", ""))
            if isinstance(module, ModuleType) and vars(module) is variables and module.__name__ not in _PROGRAMS:
                yield module
        frame = frame.f_back


def is_importing() -> bool:
    """Whether the current thread executes a module that is being imported."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code.co_filename != "<frozen importlib._bootstrap>":
        frame = frame.f_back
    return frame is not None

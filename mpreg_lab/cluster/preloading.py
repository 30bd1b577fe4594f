"""The main program of a template: it imports libraries once for all nodes, and then forks them.

A fork must equal a node that has just started and has imported the same modules. So the template imports only libraries
that are known to survive a fork, and it ends as soon as it finds that a new process would import something else.
`templates` is the other side, which compares what the parent can see.

It ends if a file that it has imported has changed, if a package was installed, or if its imports have not set the
environment variables that the parent has gained.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import sys
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from mpreg_lab.system.forks import LowPriority, Parent

SAFE_TO_FORK = ("numpy", "pandas", "scipy", "sklearn")
"""Other libraries may make a random generator or open a device when they are imported. Each node imports them."""
FRAMEWORKS = ("torch", "tensorflow", "jax")
"""Those of the other libraries that take hundreds of megabytes."""
_ARROW_ALLOCATOR = "JE_ARROW_MALLOC_CONF"
_OF_INSTALLERS = (".pth", ".dist-info", ".egg-info", ".egg-link")


class Order(NamedTuple):
    """What a template is told.

    Attributes:
        modules: It imports these.
        skipped: It no longer needs to import these.
        is_urgent: A cluster is about to start.
        added: The environment variables that the parent has gained. Unless it is None, the template checks after the
            imports that it is up to date, and that they have set these variables too.
        limits: Further variables for the forks, which no import reads.
    """

    modules: list[str]
    skipped: list[str]
    is_urgent: bool
    added: dict[str, str] | None
    limits: dict[str, str]


def safe_to_fork(modules: Iterable[str]) -> list[str]:
    """Return the modules that a template may import, each library after those that it needs."""
    public = [name for name in modules if "._" not in name]
    # Their submodules follow by themselves.
    of_libraries = [name for name in public if name.partition(".")[0] in SAFE_TO_FORK and name.count(".") < 2]
    return sorted(of_libraries)


def preload_and_fork() -> None:
    """Execute the orders of the parent, and return in the process of each node."""
    _Preloader().run()
    importlib.invalidate_caches()
    _reseed()


class _Preloader:
    """Executes the orders. As the first finder of modules, it takes part in each import without finding any."""

    def __init__(self) -> None:
        self._parent = Parent()
        self._priority = LowPriority()
        self._sources = _Sources()
        self._environment = dict(os.environ)
        self._waiting: deque[str] = deque()
        self._unchecked: dict[str, str] | None = None
        self._for_forks: dict[str, str] = {}

    def run(self) -> None:
        # pandas imports Arrow, which starts a thread for an allocator that it does not use by default.
        os.environ.setdefault(_ARROW_ALLOCATOR, "background_thread:false")
        sys.meta_path.insert(0, self)
        from .node_process import import_ahead

        import_ahead()
        while not self._parent.wants_forks:
            self._work()
            self._receive(None)
        sys.meta_path.remove(self)
        self._priority.end()
        self._set_environment(self._environment | self._for_forks)
        gc.freeze()  # Otherwise, the first collection of each node would copy the memory that they share.
        self._parent.fork()

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        self._sources.sought.add(name)
        self._receive(self._priority.pause_s())

    def _receive(self, timeout_s: float | None) -> None:
        for line in self._parent.orders(timeout_s):
            order = Order(*json.loads(line))
            self._waiting = deque(name for name in (*self._waiting, *order.modules) if name not in order.skipped)
            if order.is_urgent:
                self._priority.end()
            if order.added is not None:
                self._unchecked = order.added
                self._for_forks = order.added | order.limits

    def _work(self) -> None:
        while self._waiting:
            with suppress(Exception):  # The step that needs the module reports the error.
                importlib.import_module(self._waiting.popleft())
        self._sources.note_modules()
        if self._unchecked is not None:
            has_variables = all(os.environ.get(name) == value for name, value in self._unchecked.items())
            if not has_variables or self._sources.have_changed():
                os._exit(0)
            self._unchecked = None
        self._parent.answer()

    @staticmethod
    def _set_environment(wanted: dict[str, str]) -> None:
        for name in os.environ.keys() - wanted.keys():
            del os.environ[name]
        os.environ.update(wanted.items() - os.environ.items())


class _Sources:
    """The files and folders from which this process has imported.

    Attributes:
        sought: The modules that it has looked for. Libraries do without optional ones that they did not find.
    """

    def __init__(self) -> None:
        self.sought = {"sitecustomize", "usercustomize", *sys.modules}
        self._folders = {folder: _entries(folder) for folder in sys.path}
        self._files: dict[str, tuple[int, ...] | None] = {}
        self._modules = 0
        self.note_modules()

    def note_modules(self) -> None:
        if len(sys.modules) == self._modules:
            return
        self._modules = len(sys.modules)
        for module in list(sys.modules.values()):
            # Not `getattr`, which makes lazy modules import.
            with suppress(AttributeError):
                file = object.__getattribute__(module, "__dict__").get("__file__")
                if isinstance(file, str) and file not in self._files:
                    self._files[file] = _version(file)

    def have_changed(self) -> bool:
        """Whether something was installed or removed, or a module was edited or hidden by another."""
        for folder, before in self._folders.items():
            for entry in before ^ _entries(folder):
                name, _, suffix = entry.partition(".")
                is_module = name in self.sought and suffix.rpartition(".")[2] in ("", "py", "pyc", "so")
                if is_module or entry.endswith(_OF_INSTALLERS):
                    return True
        return any(_version(file) != version for file, version in self._files.items())


def _entries(folder: str) -> set[str]:
    try:
        return set(os.listdir(folder))  # noqa: PTH208  # Only the names matter.
    except OSError:
        return set()


def _version(file: str) -> tuple[int, ...] | None:
    try:
        found = os.stat(file)  # noqa: PTH116  # A Path for each of 2,000 files would double the time.
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns


def _reseed() -> None:
    """Give a fork its own random numbers. Python does that only for the module `random`."""
    module = sys.modules.get("numpy.random")
    if module is not None:
        module.set_state(module.RandomState().get_state())  # `seed` would look like a seed of the user.

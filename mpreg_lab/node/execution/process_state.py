"""Keeps the state of a node process equal to that of the notebook, whatever steps do to it.

The state is the working directory, the environment variables, the import path, the umask and the options of pandas. A
change lasts until its step ends. Other steps that run meanwhile see it, so there is a warning. Changes that a module
makes to variables and the import path while it is imported stay, because it is imported only once. So do the
options of a set-up. Its variables do not, because cache keys would then differ before and after it.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import nullcontext, suppress
from functools import wraps
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.per_node import is_in_set_up
from mpreg_lab.engine.set_ups.per_node_values import Attempt
from mpreg_lab.engine.settings.caller_context import Options
from mpreg_lab.engine.settings.process_settings import is_importing
from mpreg_lab.errors import NoStepError
from mpreg_lab.step_context import current_step
from mpreg_lab.support.patches import Patch, after_import
from mpreg_lab.system.environment import DIRECTORY_SETTERS, key_of, overridden, set_variable, variables
from mpreg_lab.system.regional import use_zone_of_environment
from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.workflow.steps.notices import NoticeKind

from .module_copies import modules

Part = str | bytes
"""One of the following constants, or the name of an environment variable."""

_DIRECTORY, _IMPORT_PATH, _UMASK = "the working directory", "sys.path", "the umask"
_REMEDIES: dict[Part, str] = {
    _DIRECTORY: "Use absolute paths, or subprocess.run(..., cwd=...)",
    _IMPORT_PATH: "Change it in the notebook",
    _UMASK: "Set it in the notebook",
}


class ProcessState:
    """The state of this process, of which there must be only one. Thread-safe."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self._directory, self._umask = _directory() or "/", os.umask(0o077)
        os.umask(self._umask)
        self._import_path = list(sys.path)
        self._added: list[tuple[str, bool]] = []
        """What imports have added to the import path, and whether it is at the start."""
        self._environment = dict(variables())
        self._overrides: dict[bytes, bytes] = {}
        self._pandas: Options = {}
        self._has_pandas = False
        self._observes_options = False
        self._may_have_set_options = False
        """Whether a running step may have changed an option of pandas."""
        self._running: dict[Attempt, None] = {}
        self._changed: dict[Part, set[Attempt]] = {}
        """The parts that running steps have changed."""
        self._options_of_caller: Options = {}
        self._own_options: dict[str, Options] = {}
        """The options of pandas that set-ups have set, each with all changed options at that time."""
        self._unread_options: set[str] = set()
        self._warned: dict[Part, str] = {}
        """The latest run that has had a notice about each part."""
        self._lock = runtime.RLock()
        self._restoring = False
        self._path = sys.path = _ImportPath(sys.path, self._note_path)
        self._observe()
        after_import("pandas", self._pandas_imported)

    def relocate(
        self, directory: str, import_path: Iterable[str], environment: Mapping[bytes, bytes | None], umask: int
    ) -> None:
        """Follow the notebook. Parts that running steps have changed follow when these steps end.

        Args:
            environment: The variables that have changed. None: the variable was deleted.
        """
        with self._lock:
            self._directory, self._umask = directory, umask
            self._import_path = list(import_path)
            self._extend_path(self._added)
            has_changed = any(value != self._environment.get(name) for name, value in environment.items())
            for name, value in environment.items():
                self._keep_variable(name, value)
            self._restore()
        if has_changed:
            modules.forget_environment()

    def begin(self, step: Attempt, pandas: Options) -> None:
        """Prepare the process for a step."""
        with self._lock:
            self._restore()
            if not self._running:  # Otherwise, a step may need what it has assigned.
                modules.restore()
            pandas = self._with_own_options(pandas)
            # Options that a running step has set stay, unless this step needs others than that one began with.
            if not self._running or pandas != self._pandas:
                self._pandas = pandas
                if self._has_pandas:
                    adapter("pandas_options").use_options(pandas)
            if not self._running and self._observes_options:
                self._may_have_set_options = False
            self._running[step] = None
            changes = [(part, next(iter(steps))) for part, steps in self._changed.items()]
        for part, by in changes:
            self._warn(part, by, step)

    def usual_variable(self, name: str) -> str | None:
        """Return the value of an environment variable that neither a step nor `override` has changed."""
        value = self._environment.get(key_of(name))
        return None if value is None else os.fsdecode(value)

    def override(self, values: Mapping[str, str]) -> None:
        """Give some environment variables other values than the notebook has, until the next call."""
        overrides = {key_of(name): os.fsencode(value) for name, value in values.items()}
        # After a fork, the lock may be held by a thread that does not exist.
        with self._lock if os.getpid() == self._process else nullcontext():
            names = {*self._overrides, *overrides} - self._changed.keys()
            self._overrides = overrides
            overridden.update({pair: self._environment.get(pair[0]) for pair in overrides.items()})
            self._restoring = True
            try:
                for name in names:
                    set_variable(name, self._expected(name))
            finally:
                self._restoring = False
            for pair in overridden.keys() - overrides.items():
                del overridden[pair]

    def _expected(self, name: bytes) -> bytes | None:
        return self._overrides.get(name, self._environment.get(name))

    def has_changes(self) -> bool:
        """Whether running steps have changed the process."""
        if self._changed or modules.has_changes():
            return True
        # Comparing the options takes as long as all other work for an item.
        return self._may_have_set_options and adapter("pandas_options").options() != self._pandas

    def end(self, step: Attempt) -> None:
        """Undo the changes of a step."""
        with self._lock:
            self._running.pop(step, None)
            if self._changed:
                had_own_zone = b"TZ" in self._changed
                self._changed = {part: left for part, steps in self._changed.items() if (left := steps - {step})}
                self._restore()
                if had_own_zone and b"TZ" not in self._changed:
                    use_zone_of_environment()

    def _restore(self) -> None:
        """Reset all parts that no running step has changed. They are compared, as native code can change them too."""
        changed, self._restoring = self._changed, True
        try:
            if _DIRECTORY not in changed and _directory() != self._directory:
                try:
                    os.chdir(self._directory)
                except OSError:  # It was deleted. Relative paths must not find the files of another directory.
                    os.chdir("/")
            if _UMASK not in changed:
                self._set_umask(self._umask)
            if _IMPORT_PATH not in changed and (sys.path is not self._path or self._path != self._import_path):
                self._path[:] = self._import_path
                sys.path = self._path
            expected = self._environment | self._overrides if self._overrides else self._environment
            if (found := variables()) != expected:
                for name in {*found, *expected} - changed.keys():
                    if (value := expected.get(name)) != found.get(name):
                        set_variable(name, value)
        finally:
            self._restoring = False

    def _with_own_options(self, of_caller: Options) -> Options:
        """Add the options that set-ups have set, unless the caller has changed them since."""
        self._read_own_options()
        before = self._options_of_caller
        self._options_of_caller = of_caller
        if not self._own_options:
            return of_caller
        options = dict(of_caller)
        for name, own in self._own_options.copy().items():
            if of_caller.get(name, ...) != before.get(name, ...):
                del self._own_options[name]
            elif name in own:
                options[name] = own[name]
            else:
                options.pop(name, None)
        return options

    def _read_own_options(self) -> None:
        """Read their values before the next change. When pandas reports an option, it has not set it yet."""
        if self._unread_options:
            names, self._unread_options = self._unread_options, set()
            self._own_options.update(dict.fromkeys(names, adapter("pandas_options").options()))

    def _pandas_imported(self, _: object) -> None:
        with self._lock:
            self._has_pandas = True
            adapter("pandas_options").use_options(self._pandas)
            self._observe_options()

    def _observe_options(self) -> None:
        """Notice when an option of pandas is set. If this version does not allow that, they are always compared."""

        def observed(function: Callable[..., Any]) -> Callable[..., Any]:
            def noting(*args: Any, **kwargs: Any) -> Any:
                self._may_have_set_options = True
                self._read_own_options()
                if is_in_set_up() and not is_importing():
                    self._unread_options.update(args[:1])
                return function(*args, **kwargs)

            return noting

        module, name = adapter("pandas_options").called_to_set_option()
        Patch(module, name, observed).apply()
        adapter("pandas_options").set_an_option_again()
        self._observes_options = self._may_have_set_options
        self._may_have_set_options = True

    # --- changes ---

    def _observe(self) -> None:
        """Replace the functions that change the process. An audit hook would slow down all code."""
        self._set_umask = os.umask
        for name in DIRECTORY_SETTERS:
            _replace(name, self._observed(getattr(os, name), self._note_directory))
        _replace("umask", self._observed(os.umask, self._note_umask))
        for name in ("putenv", "unsetenv"):  # `os.environ` calls them.
            _replace(name, self._observed(getattr(os, name), self._note_variable))

    def _observed(self, function: Callable[..., Any], note: Callable[..., Part | None]) -> Callable[..., Any]:
        @wraps(function)
        def observed(*args: Any, **kwargs: Any) -> Any:
            if os.getpid() != self._process:  # After a fork, the lock may be held by a thread that does not exist.
                return function(*args, **kwargs)
            with self._lock:
                result = function(*args, **kwargs)
                part = None if self._restoring else note(*args)
                steps = None if part is None else self._hold(part)
            if part is not None and steps is not None:
                self._warn(part, *steps)
            return result

        return observed

    def _note_directory(self, *_: object) -> Part | None:
        return self._unless_restored(_DIRECTORY, is_restored=_directory() == self._directory)

    def _note_umask(self, mask: int) -> Part | None:
        return self._unless_restored(_UMASK, is_restored=mask == self._umask)

    def _note_variable(self, name: str | bytes, value: str | bytes | None = None) -> Part | None:
        name, value = key_of(name), None if value is None else os.fsencode(value)
        if is_importing():
            if _current_attempt() is None:
                return None  # The notebook has imported the module too, and may have changed the variable since.
            self._keep_variable(name, value)
        return self._unless_restored(name, is_restored=value == self._expected(name))

    def _keep_variable(self, name: bytes, value: bytes | None) -> None:
        if value is None:
            self._environment.pop(name, None)
        else:
            self._environment[name] = value

    def _note_path(self, change: Callable[[], Any]) -> Any:
        """Make a change to the import path, and return its result."""
        if os.getpid() != self._process:
            return change()
        with self._lock:
            before = list(self._path)
            result = change()
            if self._restoring:
                return result
            if is_importing():
                self._added = [(entry, first) for entry, first in self._added if entry in self._path]
                added = [(entry, entry != self._path[-1]) for entry in self._path if entry not in before]
                self._added += added
                removed = [entry for entry in before if entry not in self._path]
                self._import_path = [entry for entry in self._import_path if entry not in removed]
                self._extend_path(added)
                return result
            steps = self._hold(_IMPORT_PATH)
        if steps is not None:
            self._warn(_IMPORT_PATH, *steps)
        return result

    def _extend_path(self, added: Iterable[tuple[str, bool]]) -> None:
        for entry, first in added:
            if entry not in self._import_path:
                self._import_path.insert(0 if first else len(self._import_path), entry)

    def _hold(self, part: Part) -> tuple[Attempt, Attempt] | None:
        """Keep a change until the current step ends. Return this step and another one that runs, if there is one."""
        step = _current_attempt()
        # A thread that a step has started does not know its step.
        steps = [step] if step in self._running else list(self._running)
        if not steps:
            return None
        self._changed.setdefault(part, set()).update(steps)
        other = next((other for other in self._running if other != steps[0]), None)
        return None if other is None else (steps[0], other)

    def _unless_restored(self, part: Part, *, is_restored: bool) -> Part | None:
        """Return a part that was set, or None if it is as the notebook has it."""
        if not is_restored:
            return part
        self._changed.pop(part, None)
        return None

    def _warn(self, part: Part, by: Attempt, other: Attempt) -> None:
        if self._warned.get(part) == other[0]:
            return
        self._warned[part] = other[0]
        what = part if isinstance(part, str) else f"the environment variable {os.fsdecode(part)!r}"
        remedy = _REMEDIES.get(part, "Set it in the notebook, or use subprocess.run(..., env=...)")
        warn_of_step(
            NoticeKind.CHANGED_PROCESS,
            (what,),
            f"step {by[1]!r} has changed {what} of its process, and step {other[1]!r} runs there at the same time and "
            f"sees the change. {remedy}. Or run one step per process: LocalCluster(..., processes=True, slots=1)",
            RuntimeWarning,
        )


class _ImportPath(list[str]):
    """Replaces `sys.path`, and passes each change to a function that makes it."""

    def __init__(self, entries: Iterable[str], note: Callable[[Callable[[], Any]], Any]) -> None:
        super().__init__(entries)
        self._note = note

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return list, (list(self),)


def _noted(name: str) -> Callable[..., Any]:
    method = getattr(list, name)
    return lambda self, *args: self._note(lambda: method(self, *args))


for _name in ("append", "insert", "extend", "remove", "pop", "clear", "__setitem__", "__delitem__", "__iadd__"):
    setattr(_ImportPath, _name, _noted(_name))


def _replace(name: str, function: Callable[..., Any]) -> None:
    """Replace a function of `os`, also in the module where pickle looks for it."""
    for module in (os, sys.modules[function.__module__]):
        Patch(module, name, lambda _: function).apply()


def _directory() -> str | None:
    try:
        return os.getcwd()  # noqa: PTH109  # `Path.cwd` takes five times as long
    except OSError:
        return None


def _current_attempt() -> Attempt | None:
    with suppress(NoStepError):
        step = current_step()
        return step.run, step.step, step.attempt
    return None

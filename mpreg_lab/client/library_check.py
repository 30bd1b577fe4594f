"""Warn of libraries that steps use, and that nodes elsewhere have in another version. Dask's workers share it."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any
from weakref import WeakSet

from mpreg_lab.errors import MpregError
from mpreg_lab.protocol.messages import Member
from mpreg_lab.support.user_warnings import UserLine, user_line
from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, only_references
from mpreg_lab.values.comparing.parts import Parts, variables_of
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.distributions import differing_distribution, requirements_for
from mpreg_lab.values.inspection.libraries import is_of_library, would_be_library
from mpreg_lab.view.formats.style import listed
from mpreg_lab.workflow.model import Ref, Step, substitute
from mpreg_lab.workflow.steps.wrappers import contents_of

_MOST_ARGUMENTS = 20
"""A tuple or dict up to this length is searched, because wrappers keep the arguments of their function in them."""
_ANSWER_S = 3.0
"""How long a submission waits for the versions. If a node is busy, the warning comes later."""
_WITHOUT_LIBRARIES = CONSTANTS | {Ref}

Ask = Callable[[tuple[str, ...], tuple[NodeName, ...]], Awaitable[Mapping[NodeName, Mapping[str, str]]]]
"""Returns the versions of some libraries on some nodes."""


class LibraryCheck:
    """Compares each library when a step first uses it, and again for nodes that join. Warns once for each version.

    Args:
        nodes: Returns the nodes that another program has started. Can be called on any thread.
    """

    def __init__(self, nodes: Callable[[], Sequence[Member]] = tuple) -> None:
        self.nodes = nodes
        self._kinds = WeakSet[Any]()
        """The code, classes and modules whose libraries are in `_used`."""
        self._used: frozenset[str] = frozenset()
        self._compared: tuple[frozenset[str], frozenset[tuple[NodeName, int]]] = frozenset(), frozenset()
        """The libraries and the lives of the nodes in the last comparison."""
        self._warned: set[tuple[str, str]] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    def is_current(self, steps: Iterable[Step], function_of: Callable[[FunctionName], object] | None = None) -> bool:
        """Note the libraries of some steps, and return whether all have been compared. Can be called on any thread.

        Args:
            function_of: Returns the function that is sent for a name. None: names mean functions of the nodes.
        """
        if not (nodes := self.nodes()):
            return True
        for value in _values_of(steps, function_of):
            # The search runs code of the user's classes. The step can be sent all the same.
            with suppress(Exception):
                self._note(value)
        return not self._used or self._compared == (self._used, _lives(nodes))

    def _note(self, value: Any) -> None:
        kinds = {value} if type(value) is ModuleType else kinds_in(value)
        if not all(kind in self._kinds for kind in kinds):
            self._kinds.update(kinds)
            parts = Parts(only_references).add("", substitute(value, lambda _: None))
            self._used |= libraries_to_compare(parts)

    async def compare(self, ask: Ask) -> None:
        """Compare what `is_current` has noted, and wait a moment for the warnings."""
        if (task := self.start(ask, user_line())) is not None:
            await asyncio.wait((task,), timeout=_ANSWER_S)
            if task.done():
                task.result()  # A filter can turn the warning into an error.

    def start(self, ask: Ask, line: UserLine) -> asyncio.Task[None] | None:
        """Compare it in the background. Return None if there is nothing to do. Must be called on the loop."""
        libraries, lives = self._compared
        self._compared = self._used, _lives(self.nodes())
        new = self._used - libraries if self._compared[1] <= lives else self._used
        if not new:
            return None
        nodes = tuple(sorted(name for name, _ in self._compared[1]))
        task = asyncio.ensure_future(self._compare(ask, tuple(sorted(new)), nodes, line))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _compare(self, ask: Ask, libraries: tuple[str, ...], nodes: tuple[NodeName, ...], line: UserLine) -> None:
        try:
            there = await ask(libraries, nodes)
        except MpregError:
            self._compared = frozenset(), frozenset()  # The next step asks again.
            return
        here = await versions_here(libraries)
        for name in libraries:
            having: dict[str, list[str]] = {}
            for node, versions in there.items():
                having.setdefault(versions.get(name, ""), []).append(repr(node))
            for theirs, names in having.items():
                if (text := other_version(name, theirs, here[name])) and (name, theirs) not in self._warned:
                    self._warned.add((name, theirs))
                    others = f" (like {listed(names[1:], 3)})" if names[1:] else ""
                    line.warn(f"node {names[0]}{others} {text}")


def _lives(nodes: Iterable[Member]) -> frozenset[tuple[NodeName, int]]:
    return frozenset([(member.name, member.generation) for member in nodes])


def _values_of(steps: Iterable[Step], function_of: Callable[[FunctionName], object] | None) -> Iterator[Any]:
    """Yield the functions and arguments that can belong to a library. A few items stand for a long container."""
    seen: set[int] = set()
    names: set[FunctionName] = set()
    for step in steps:
        values = [*step.args, *step.kwargs.values()]
        if function_of is not None and step.function not in names:
            names.add(step.function)
            values.append(function_of(step.function))
        for value in values:
            if type(value) in _WITHOUT_LIBRARIES or id(value) in seen:
                continue
            seen.add(id(value))
            if type(value) in (list, tuple, dict):
                items = value.values() if type(value) is dict else value
                values += [item for _, item in zip(range(_MOST_ARGUMENTS), items, strict=False)]
            else:
                yield value


def kinds_in(function: Any) -> set[Any]:
    """Return the code and the classes of a callable, of what it wraps, and of its variables. Data is not searched.

    The code alone would not do: a wrapper or a decorator gives many functions the same one.
    """
    kinds: set[Any] = set()
    seen: set[int] = set()
    todo = [function]
    for value in todo:
        if id(value) in seen:
            continue
        seen.add(id(value))
        if type(value) is FunctionType:
            kinds.add(value.__code__)
            if not is_of_library(value):
                todo += [variable for _, variable in variables_of(value)]
        elif contents := contents_of(value):
            todo += contents
        elif type(value) in (tuple, dict) and len(value) <= _MOST_ARGUMENTS:
            todo += value.copy().values() if type(value) is dict else value
        else:
            kinds.add(value if isinstance(value, type) else type(value))
    return kinds


def libraries_to_compare(parts: Parts) -> set[str]:
    """Return the installed packages that a function uses, or imports when it is called."""
    imports = [mentions(each.__code__).imports for each in parts.references if type(each) is FunctionType]
    names = {name.partition(".")[0] for found in imports for level, name, _ in found if not level}
    # In a notebook, `open` is a wrapper of IPython. Nodes use their own.
    found = (parts.libraries - {"IPython"}) | set(filter(would_be_library, names))
    return found - sys.stdlib_module_names - {"mpreg_lab"}


async def versions_here(libraries: Collection[str]) -> dict[str, str]:
    """Return the distributions of each library in this process. Empty: unknown."""
    return await asyncio.to_thread(lambda: {name: requirements_for(name) for name in libraries})


def other_version(library: str, theirs: str, ours: str) -> str:
    """Return the warning about a node or worker, without its name. Empty: the versions are equal, or one is unknown."""
    if (found := differing_distribution(library, theirs, ours)) is None:
        return ""
    name, there, here = found
    return f"has {name} {there}, and the notebook has {here}. Install one version on both"

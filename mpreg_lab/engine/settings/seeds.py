"""`seed=`: gives each item random numbers that depend only on the seed and on the position of the item.

`random`, NumPy and PyTorch each have one global generator in a process. Steps with a seed therefore take turns there,
and leave the generators as they have found them. The numbers for a seed are part of what users rely on: never change
how they are derived.
"""

from __future__ import annotations

import hashlib
import importlib
import re
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from functools import cache, lru_cache, partial
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.engine.program import program
from mpreg_lab.step_context import Lend, current_step, give_seed, lend_while_waiting, next_inner_loop
from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.support.patches import after_import
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.workflow.steps.notices import NoticeKind
from mpreg_lab.workflow.steps.wrappers import wrapper

_POSITION = re.compile(r".+\[(\d+)\](?: \d+)?", re.DOTALL)
"""The name of an item. An open run adds a number to names that it already has."""
_FIRST_PAUSE_S = 0.0005
_LONGEST_PAUSE_S = 0.02
_PATIENCE_S = 0.2
"""A step that has waited so long for its turn says why."""
_STUCK_S = 10.0
"""If the step that has the turn stands still so long while another one is in an inner loop, they may be deadlocked."""
_OWN_GENERATOR = "np.random.default_rng(mpreg_lab.current_step().seed)"
_ON_THREADS = (
    "with seed=, items take turns here: the nodes are threads of your process, which has only one global generator of "
    "each library. If your program or a step without a seed draws from it meanwhile, the numbers are not reproducible. "
    "Use LocalCluster(-1, processes=True)"
)
_IN_SLOTS = (
    "with seed=, the items on one node take turns, because its process has only one global generator of each library. "
    "So do the items of their inner loops"
)
_ASYNC = (
    "seed= cannot seed the global generators for an async function, because its calls take turns on one thread. "
    f"Create a generator in the function: {_OWN_GENERATOR}"
)
_IN_DASK_WORKER = (
    "seed= cannot seed the global generators for a function that runs in its Dask worker, because other tasks share "
    f"them. Create a generator in the function: {_OWN_GENERATOR}"
)
_INNER_CALL = (
    "an item with a seed has submitted a call without one, whose random numbers are not reproducible. Use map() or "
    "parallel_map(), which derive a seed, or options(seed=mpreg_lab.current_step().seed).submit(...)"
)
_DEADLOCK = (
    "with seed=, the items in one process take turns. One of them has stood at this line for {:g} s, while another "
    "needs the turn to finish its inner loop. If that item holds a lock for which this line waits, neither can go on. "
    "Release the lock before the inner loop, or use LocalCluster(..., processes=True, slots=1)"
)


class Seed(NamedTuple):
    """The seed of a loop, and the position of an item in it."""

    number: int
    position: int

    def wide(self, purpose: str) -> bytes:
        """Return 256 bits that are independent of those of all other seeds, positions and purposes."""
        return hashlib.sha256(f"{purpose} {self.number} {self.position}".encode()).digest()

    def narrow(self, purpose: str) -> int:
        """Return 32 bits, which is all that many libraries accept. They differ between the items of a loop."""
        # A hash of the position would give two of 100,000 items the same number. Each of these steps is reversible.
        value = self.position
        for factor, offset in _rounds_of(self.number, purpose):
            value = (value * factor + offset) & 0xFFFFFFFF
            value ^= value >> 16
        return value


@lru_cache(64, typed=True)
def _rounds_of(number: int, purpose: str) -> list[tuple[int, int]]:
    """Return the odd factors and the offsets with which `narrow` mixes the positions of a loop."""
    keys = struct.unpack("<8I", Seed(number, -1).wide(purpose))
    return [(factor | 1, offset) for factor, offset in zip(keys[::2], keys[1::2], strict=True)]


def seed_of(number: int, position: int | None, step: str) -> Seed:
    """Return the seed of a step. Unless its position is given, it is the one in its name, or else 0."""
    if position is None:
        found = _POSITION.fullmatch(step)
        position = int(found[1]) if found else 0
    return Seed(number, position)


def seed_of_inner_loop() -> int | None:
    """Return the seed for a loop that has none and that the current step begins now. None: the step has no seed."""
    found = next_inner_loop()
    if found is None:
        return None
    return int.from_bytes(Seed(*found).wide("inner loop")[:7], "little")


def warn_of_inner_call() -> None:
    """Say that the current step has a seed, and submits a call without one.

    That call gets no seed of ours: it would never have its turn if the step waited for it with `as_completed`.
    """
    _warn_once("inner call", _INNER_CALL)


@wrapper
def call_seeded(function: Callable[..., Any], seed: Seed, warns: bool, /, *args: Any, **kwargs: Any) -> Any:
    """Call the function of the current step with the global generators of its seed.

    Args:
        warns: Whether other steps can run on other threads.
    """
    turn = Turn(warns=warns)
    # The interrupt of a timeout can arrive anywhere, also in the first `end`. The turn must not stay taken.
    try:
        try:
            turn.begin(seed)
            return function(*args, **kwargs)
        finally:
            turn.end()
    finally:
        turn.end()


@contextmanager
def seeded(seed: Seed) -> Iterator[None]:
    """Same as `call_seeded`, for a step that is repeated in the debugger."""
    turn = Turn(warns=False)
    try:
        turn.begin(seed)
        yield
    finally:
        turn.end()


def enter_async(seed: Seed) -> None:
    """Give the current step, whose function is async, the part of its seed that it can have."""
    give_seed(seed.narrow("own"))
    _warn_once("async", _ASYNC)


def warn_of_dask_worker() -> None:
    """Say that the current step, whose function runs in another process, has only a part of its seed."""
    _warn_once("Dask worker", _IN_DASK_WORKER)


def seed_generator(name: str, module: Any, seed: Seed) -> None:
    """Seed the global generator of a module."""
    if name == "torch":
        _seed_torch(module, seed)
        return
    generator = GLOBAL_GENERATORS[name]
    getattr(module, generator.seeder)(generator.seed_from(seed.wide(name.partition(".")[0])))


def saved_generator(name: str, module: Any) -> Callable[[], None]:
    """Return a function that gives the global generator of a module its present state again."""
    if name == "torch":
        return partial(_call_all, _torch_state(module))
    generator = GLOBAL_GENERATORS[name]
    return partial(generator.restore, module, generator.state(module))


def is_any_step_seeded() -> bool:
    """Whether a step with a seed is using the global generators of this process."""
    return bool(_holder)


def _seed_torch(torch: Any, seed: Seed) -> None:
    # Not `torch.manual_seed`, which takes long, and keeps a traceback for each kind of device that is not in use.
    torch.default_generator.manual_seed(seed.narrow("torch"))
    for name, devices in adapter("torch").seeded_devices(torch).items():
        seed_all = getattr(devices, "manual_seed_all", None) or devices.manual_seed  # There is only one "mps".
        seed_all(seed.narrow(name))


def _torch_state(torch: Any) -> list[Callable[[], object]]:
    """Return the calls that restore the generators."""
    calls: list[Callable[[], object]] = [partial(torch.set_rng_state, torch.get_rng_state())]
    for devices in adapter("torch").seeded_devices(torch).values():
        if hasattr(devices, "is_initialized") and not devices.is_initialized():
            continue  # Reading its state would occupy the device.
        if hasattr(devices, "get_rng_state_all"):
            calls.append(partial(devices.set_rng_state_all, devices.get_rng_state_all()))
        elif hasattr(devices, "get_rng_state"):
            calls.append(partial(devices.set_rng_state, devices.get_rng_state()))
    return calls


@cache
def _spare_bit_generator(module: Any) -> Any:
    return module.MT19937()


def _call_all(calls: list[Callable[[], object]]) -> None:
    for restore in calls:
        restore()


_holder: dict[None, Turn] = {}
"""The step whose turn it is. With a lock, an interrupted step could not tell whether it has acquired it."""
_lending: set[Turn] = set()
"""The steps that have passed their turn on, and need it again."""
_waiting: set[Turn] = set()


class Turn:
    """The use of the global generators by a step. It passes them on while it waits for other steps.

    The items of a batch can keep one turn, because saving and restoring the generators takes longer than seeding them.

    Args:
        warns: See `call_seeded`.
    """

    def __init__(self, *, warns: bool = True) -> None:
        self._warns = warns
        self._seed = Seed(0, 0)
        self._found: dict[str, Callable[[], None]] = {}
        """What restores the states that the step has found, by library."""
        self._own: dict[str, Callable[[], None]] = {}
        """The same for the states of the step while it waits."""
        self._lend_slot: Lend | None = None
        self._has_begun = False
        self._thread = runtime.current_thread()
        self._seen: tuple[object, float] = None, 0.0
        """Where its thread was when a waiting step last looked, and since when."""
        self._unsaid = {"stuck": True}

    @property
    def is_awaited(self) -> bool:
        """Whether another step waits for its turn."""
        return bool(_waiting)

    def begin(self, seed: Seed) -> None:
        """Seed the generators for the current step, as soon as it is its turn."""
        give_seed(seed.narrow("own"))
        if self._warns and program.is_here:
            _warn_once("threads", _ON_THREADS)
        self._seed = seed
        self._own = {}
        if not self._has_begun:
            _watch_imports()
            self._lend_slot = lend_while_waiting(self._lend)
            self._has_begun = True
        self._take()

    def end(self) -> None:
        """Restore the generators. May be called repeatedly."""
        if self._has_begun:
            lend_while_waiting(self._lend_slot)
            self._has_begun = False
        _waiting.discard(self)
        _lending.discard(self)
        self._pass_on()

    def use(self, name: str, module: Any) -> None:
        """Give the generator of a library the state of this step."""
        if name not in self._found:
            self._found[name] = saved_generator(name, module)
            bits = module.get_bit_generator() if hasattr(module, "get_bit_generator") else None
            if program.is_here and bits is not None and type(bits) is module.MT19937:
                # A seed marks NumPy's bit generator for good, and would later be taken for a seed of the user.
                self._found[name] = partial(_call_all, [partial(module.set_bit_generator, bits), self._found[name]])
                module.set_bit_generator(_spare_bit_generator(module))
        if name in self._own:
            self._own[name]()
        else:
            seed_generator(name, module, self._seed)

    def warn_if_stuck(self) -> None:
        """Warn if this step, which has the turn, does not move. Called by those that wait."""
        frame = sys._current_frames().get(getattr(self._thread, "ident", None) or 0)
        if frame is None:
            return
        place = id(frame), frame.f_lasti
        now_s = runtime.monotonic()
        if place != self._seen[0]:
            self._seen = place, now_s
        elif now_s - self._seen[1] > _STUCK_S and self._unsaid.pop("stuck", False):
            # Not in the output of the waiting step, which is only shown when it has ended.
            Context().run(user_line(frame).warn, _DEADLOCK.format(_STUCK_S))

    def _take(self) -> None:
        if _holder.get(None) is not self:  # Otherwise, it has kept the turn since the last item of its batch.
            self._wait()
        for name in GLOBAL_GENERATORS:
            if name in self._found:
                self.use(name, sys.modules[name])
            elif name in sys.modules:
                self.use(name, importlib.import_module(name))  # It waits if another thread is importing it.

    def _wait(self) -> None:
        began_s = runtime.monotonic()
        pause_s = _FIRST_PAUSE_S
        while _holder.setdefault(None, self) is not self:
            _waiting.add(self)
            runtime.sleep(pause_s)
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
            if not program.is_here and runtime.monotonic() - began_s > _PATIENCE_S:
                _warn_once("slots", _IN_SLOTS)
            if _lending and (holder := _holder.get(None)) is not None:
                holder.warn_if_stuck()
        _waiting.discard(self)

    def _pass_on(self) -> None:
        if _holder.get(None) is not self:
            return
        found, self._found = self._found, {}
        try:
            for restore in found.values():
                restore()
        finally:
            del _holder[None]

    def _lend(self) -> Callable[[], None]:
        """Let other steps have their turn, because this one may be waiting for them. See `lend_while_waiting`."""
        self._own = {name: saved_generator(name, sys.modules[name]) for name in self._found}
        _lending.add(self)
        self._pass_on()
        take_slot = None if self._lend_slot is None else self._lend_slot()

        def take_back() -> None:
            if take_slot is not None:
                take_slot()
            self._take()
            _lending.discard(self)

        return take_back


@cache
def _watch_imports() -> None:
    """Seed libraries that a function imports itself. NumPy imports `numpy.random` when it is first used."""
    for name in GLOBAL_GENERATORS:
        if name not in sys.modules:
            after_import(name, partial(_imported, name))


def _imported(name: str, module: Any) -> None:
    if (turn := _holder.get(None)) is not None:
        turn.use(name, module)


def _warn_once(cause: str, text: str) -> None:
    if _unsaid(current_step().run, cause).pop("first", False):
        warn_of_step(NoticeKind.SHARED_GENERATORS, (cause,), text, RuntimeWarning)


@lru_cache(256)
def _unsaid(*_subject: str) -> dict[str, bool]:
    """Return a dict from which only one step can take an item."""
    return {"first": True}

"""The one table of the random generators that libraries keep for a whole process. It imports none of them."""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple


class GlobalGenerator(NamedTuple):
    """How to use the global generator of a module.

    Attributes:
        seeder: The function of the module that seeds it. `getter` and `setter` are those for its state.
        getter_options: The keywords with which `getter` works for any kind of generator.
        seed_from: Turns 32 random bytes into an argument for `seeder`. The numbers of `seed=` depend on it.
        shows_seed: Receives the module, and returns whether the generator itself shows that it was seeded.
        is_undrawn: Receives the module, and returns whether the generator is as a seed leaves it.
        place: The module and the variable with the object whose methods the functions are. None: there is none.
        seeders: A pattern for the full names of all functions that seed it.
        replacement: The code with which a user makes a separate generator.
        from_lists: Receives the module, and a state whose tuples and arrays have become lists. Returns the state.
        called_by_seeder: A submodule and its function, which `seeder` calls first, and which is watched in its place.
    """

    seeder: str
    getter: str
    setter: str
    getter_options: Mapping[str, Any]
    seed_from: Callable[[bytes], Any]
    shows_seed: Callable[[Any], bool]
    is_undrawn: Callable[[Any], bool]
    place: tuple[str, str] | None
    seeders: str
    replacement: str
    from_lists: Callable[[Any, Any], Any]
    called_by_seeder: tuple[str, str] | None = None

    def state(self, module: Any) -> Any:
        """Return the state, for `restore`."""
        return getattr(module, self.getter)(**self.getter_options)

    def restore(self, module: Any, state: Any) -> None:
        """Set the state."""
        getattr(module, self.setter)(state)

    def mark(self, module: Any) -> object:
        """Return the state in a form that `==` can compare."""
        return _comparable(self.state(module))


def _comparable(state: Any) -> object:
    if type(state) is dict:
        return {name: _comparable(part) for name, part in state.items()}
    if hasattr(state, "tobytes"):
        return state.tobytes()
    return state.tolist() if hasattr(state, "tolist") else state


def _numpy_shows_seed(module: Any) -> bool:
    # `np.random.seed` discards the entropy with which the generator began. Before NumPy 1.25, that is not public.
    bits = module.get_bit_generator() if hasattr(module, "get_bit_generator") else None
    return getattr(bits, "seed_seq", True) is None


def _is_twister_undrawn(words: Any, position: int) -> bool:
    """Recognize the two ways in which a Mersenne Twister is seeded. Its first draw replaces all words."""
    first = int(words[0])
    is_from_array = first == 0x80000000
    is_from_number = int(words[1]) == (1812433253 * (first ^ first >> 30) + 1) & 0xFFFFFFFF
    return position >= len(words) - 1 and (is_from_array or is_from_number)


def _is_python_undrawn(module: Any) -> bool:
    *words, position = module.getstate()[1]
    return _is_twister_undrawn(words, position)


def _is_numpy_undrawn(module: Any) -> bool:
    state = module.get_state(legacy=False)
    return state["bit_generator"] == "MT19937" and _is_twister_undrawn(state["state"]["key"], state["state"]["pos"])


def _is_torch_undrawn(module: Any) -> bool:
    return bool(module.get_rng_state().equal(module.Generator().manual_seed(module.initial_seed()).get_state()))


GLOBAL_GENERATORS = {
    "random": GlobalGenerator(
        seeder="seed",
        getter="getstate",
        setter="setstate",
        getter_options={},
        seed_from=lambda bits: int.from_bytes(bits, "little"),
        shows_seed=lambda _: False,
        is_undrawn=_is_python_undrawn,
        place=("random", "_inst"),
        seeders=r"random\.seed",
        replacement="random.Random(seed)",
        from_lists=lambda _, state: (state[0], tuple(state[1]), state[2]),
    ),
    "numpy.random": GlobalGenerator(
        seeder="seed",
        getter="get_state",
        setter="set_state",
        getter_options={"legacy": False},
        seed_from=lambda bits: struct.unpack("<8I", bits),
        shows_seed=_numpy_shows_seed,
        is_undrawn=_is_numpy_undrawn,
        place=("numpy.random.mtrand", "_rand"),
        seeders=r"(numpy|np)\.random\.(mtrand\.)?seed",
        replacement="np.random.default_rng(seed)",
        from_lists=lambda _, state: state,
    ),
    "torch": GlobalGenerator(
        seeder="manual_seed",
        getter="get_rng_state",
        setter="set_rng_state",
        getter_options={},
        seed_from=lambda bits: int.from_bytes(bits[:8], "little"),
        # Its own first seed has over 40 bits.
        shows_seed=lambda module: module.initial_seed().bit_length() <= 40,
        is_undrawn=_is_torch_undrawn,
        place=None,
        seeders=r"torch\.(cuda\.)?(random\.)?manual_seed(_all)?",
        replacement="torch.Generator().manual_seed(seed)",
        from_lists=lambda module, state: module.tensor(state, dtype=module.uint8, device="cpu"),
        # TorchScript knows `manual_seed` by its address, and cannot compile a replacement.
        called_by_seeder=("cuda", "manual_seed_all"),
    ),
}
"""By the names of their modules."""
POLARS = "polars"
"""A further module with a global generator. It has no row, because its state cannot be read."""


def seeded_by_name(function: str) -> tuple[str, ...]:
    """Return the generators that a function seems to seed, given its full name. It is only a hint."""
    # Those of transformers, Keras, Lightning and others.
    if re.fullmatch(r"(?!torch\.).*\.(set_seed|set_random_seed|seed_everything)", function):
        return tuple(GLOBAL_GENERATORS)
    return tuple(module for module, each in GLOBAL_GENERATORS.items() if re.fullmatch(each.seeders, function))

"""Loads the effects in the cached iterations of formats 1 to 3. Their pickles name this module."""

from __future__ import annotations

from mpreg_lab.effects import Deed, Effect, Effects, Version

_BEGINNINGS = {
    "changed the file ": Effect.UPDATED,
    "opened the database ": Effect.DATABASE,
    "used a subprocess": Effect.PROGRAM,
}


class Outside:
    """Unpickling it gives `Effects`. These formats have a sentence for what must not happen twice."""

    def __new__(  # type: ignore[misc]
        cls, read: dict[str, Version], listed: set[str], written: set[str], rereads: bool, irreversible: str
    ) -> Effects:
        """Return the effects."""
        words = next(filter(irreversible.startswith, _BEGINNINGS), irreversible)
        deed = Deed(_BEGINNINGS.get(words, Effect.SERVICE), irreversible.removeprefix(words))
        return Effects(read, listed, dict.fromkeys(written, Effect.REPLACED), (deed,) if irreversible else (), rereads)

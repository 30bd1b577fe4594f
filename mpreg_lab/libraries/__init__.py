"""What is known about libraries by their names. Both magics and the cache ask here, and nothing here imports a library.

`catalog` has one entry for each library. `conventions` has the names that mean the same in all of them, such as
`append`. `calls` judges a call by these names: what it changes, draws and writes. Code that handles the objects of a
library is in `values/adapters`.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterable

NameTest = Callable[[str], object]


def name_patterns(patterns: str, further: Callable[[], Iterable[str]] = tuple) -> NameTest:
    """Return a test of names, given regular expressions that are separated by spaces. Its first use calls `further`."""
    # Compiling all of them takes longer than a brief cell, which needs none.
    compiled = functools.cache(lambda: re.compile("|".join(" ".join([patterns, *further()]).split())))
    # Each call in the code that is read asks dozens of these.
    return functools.lru_cache(1024)(lambda name: compiled().fullmatch(name))

"""Decides whether a result can be reused although the cache cannot tell if some of its inputs have changed.

A reply from the network can, because keeping it is why users cache a request. For all other such inputs, the user must
say when the result is outdated: with `ttl=`, or with `files=` unless the input is the clock.
"""

from __future__ import annotations

import re
from collections.abc import Collection

import msgspec

from mpreg_lab.earlier_cells import observed_seeds
from mpreg_lab.engine.program import program
from mpreg_lab.engine.tracking.ledger import NETWORK, SUBPROCESS
from mpreg_lab.engine.tracking.unseen import CLOCK, DATE
from mpreg_lab.engine.tracking.watch import only_times_itself, uses_of
from mpreg_lab.protocol.messages import Caching
from mpreg_lab.support.global_generators import seeded_by_name
from mpreg_lab.values.comparing.parts import Parts
from mpreg_lab.values.payload import Packed

from .about import About

_DRAW = re.compile(r"(numpy\.)?random\.(mtrand\.)?(?!default_rng|get_?state|set_?state)[a-z_]+|torch\.rand\w*")


def why_seed_matters(parts: Parts) -> str:
    """Return why a call without `seed=` must run, because it draws after a seed of the program. Empty: it does not.

    Such a seed only reaches threads. The steps of a cell receive it as an argument, which is part of their keys.
    """
    if not program.is_here or not (seeded := observed_seeds()):
        return ""
    names = [use.name for use in uses_of(parts)]
    for module in sorted(seeded.difference(*map(seeded_by_name, names))):
        if any(name.startswith(f"{module}.") and _DRAW.fullmatch(name) for name in names):
            return f"it draws from the global generator of {module}, which has a seed. Pass seed="
    return ""


def may_outlive_kernel(packed: Packed, *, expires: bool) -> bool:
    """Return whether the default store may have a cached result. Users do not expect last month's download there."""
    if expires or not packed[1]:
        return True
    try:
        return NETWORK not in About.decoded(packed[1][-1]).untracked
    except ValueError, msgspec.ValidationError:
        return False


def why_not_reused(untracked: Collection[str], caching: Caching, parts: Parts) -> str:
    """Return why a call with these inputs must run each time, and the remedy. Empty: it need not."""
    if not untracked or caching.ttl_s is not None:
        return ""
    if DATE in untracked or (CLOCK in untracked and not only_times_itself(parts)):
        return f"it uses {DATE}. Pass that as an argument, or let the result expire with ttl="
    unseen = [source for source in untracked if source not in (NETWORK, CLOCK)]
    if not unseen or caching.files:
        return ""
    source = "what a subprocess reads" if unseen[0] == SUBPROCESS else unseen[0]
    return f"the cache cannot track {source}. Name its inputs with files=, or let the result expire with ttl="

"""Fault injection for tests: the actions of `cluster.faults`, and random scripts.

```python
with LocalCluster(3) as cluster:
    playing = cluster.faults.play(random_script(["a", "b", "c"], seed=7, duration_s=5.0))
```
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from itertools import combinations

from mpreg_lab.cluster.faults import CLIENT as CLIENT
from mpreg_lab.cluster.faults import Action as Action
from mpreg_lab.cluster.faults import Cut as Cut
from mpreg_lab.cluster.faults import Delay as Delay
from mpreg_lab.cluster.faults import Drop as Drop
from mpreg_lab.cluster.faults import Duplicate as Duplicate
from mpreg_lab.cluster.faults import Faults as Faults
from mpreg_lab.cluster.faults import Heal as Heal
from mpreg_lab.cluster.faults import Kill as Kill
from mpreg_lab.cluster.faults import Pause as Pause
from mpreg_lab.cluster.faults import Reorder as Reorder
from mpreg_lab.cluster.faults import Restart as Restart
from mpreg_lab.cluster.faults import Resume as Resume
from mpreg_lab.support.public import MODULES


def random_script(
    nodes: Sequence[str], *, seed: int, duration_s: float, every_s: float = 0.5, kills: bool = True
) -> list[tuple[float, Action]]:
    """Return a random script of faults, which is the same for the same seed.

    At the end of the script, all links are healed and all nodes are running.

    Args:
        nodes: The affected nodes. At most one of them is dead at a time.
        every_s: The mean time between two faults.
        kills: Whether to kill nodes too. Otherwise, only links are affected.
    """
    chance = random.Random(seed)
    links = list(combinations(nodes, 2))
    script: list[tuple[float, Action]] = []
    dead: str | None = None
    at_s = chance.expovariate(1 / every_s)
    while at_s < duration_s:
        if dead is not None:
            # Heal links first, because a node that cannot reach others does not start.
            script += [(at_s, Heal(dead)), (at_s, Restart(dead))]
            dead = None
        elif kills and (not links or chance.random() < 0.2):
            dead = chance.choice(nodes)
            script.append((at_s, Kill(dead)))
        elif links:
            script.append((at_s, _on_link(chance, *chance.choice(links))))
        at_s += chance.expovariate(1 / every_s)
    script.append((duration_s, Heal()))
    if dead is not None:
        script.append((duration_s, Restart(dead)))
    return script


def _on_link(chance: random.Random, a: str, b: str) -> Action:
    share = round(chance.uniform(0.05, 0.3), 3)
    return chance.choice(
        (
            Cut(a, b),
            Delay(a, b, share / 2, share / 2),
            Drop(a, b, share),
            Duplicate(a, b, share),
            Reorder(a, b, share),
            Heal(a, b),
        )
    )


def __dir__() -> list[str]:
    return MODULES["testing.faults"].split()

"""Random dependency graphs, for hypothesis."""

from collections.abc import Sequence

from hypothesis import strategies as st

Needs = tuple[tuple[int, ...], ...]
"""For each step, the earlier steps that it depends on, without duplicates."""


@st.composite
def dags(draw: st.DrawFn, max_steps: int = 12) -> Needs:
    """Graphs with chains, fan-outs, fan-ins and independent steps."""
    count = draw(st.integers(1, max_steps))
    needs: list[tuple[int, ...]] = []
    for key in range(count):
        # Half of all steps depend on the previous one. Otherwise, chains would be rare.
        if key and draw(st.booleans()):
            needs.append((key - 1,))
        else:
            needs.append(tuple(draw(st.sets(st.integers(0, key - 1), max_size=3)) if key else ()))
    return tuple(needs)


def below(needs: Needs, keys: Sequence[int]) -> set[int]:
    """The steps that depend on one of these, directly or indirectly."""
    found: set[int] = set()
    for key, wanted in enumerate(needs):
        if any(need in found or need in keys for need in wanted):
            found.add(key)
    return found - set(keys)

"""Make many calls from many clients at once, and check that all replies are correct.

In `stress`, clients with their own websockets make calls at the same time and compare each reply with its request. In
`workflow`, each step waits inside its function for all others, so it only ends if all steps run at the same time.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack
from weakref import WeakValueDictionary

from mpreg_lab import AsyncClient, LocalCluster, Step, Workflow, current_step
from mpreg_lab.examples import Functions, offer

GUESTS = 200
MEETING_S = 20.0


# --- The functions that run on the nodes --------------------------------------------------------------------------


def tag(client: int, call: int) -> tuple[int, int, str]:
    """Return the arguments and the name of the node."""
    return client, call, current_step().node


_rooms: WeakValueDictionary[str, asyncio.Barrier] = WeakValueDictionary()
"""The meeting point of each run, which exists while a step uses it."""


async def meet(guests: int) -> int:
    """Wait until this number of steps has arrived, and return the order of arrival.

    All steps run on one node. They are async, so waiting steps use no threads.
    """
    room = _rooms.setdefault(current_step().run, asyncio.Barrier(guests))
    return 1 + await room.wait()


# --- The cluster and the workflow ---------------------------------------------------------------------------------

FUNCTIONS: Functions = {"": (tag,), "meeting-room": (meet,)}


def nodes() -> dict[str, list[str]]:
    """Return the nodes and their resources, for `LocalCluster`."""
    return {"one": [], "two": [], "three": ["meeting-room"]}


def workflow(guests: int = GUESTS) -> Workflow:
    """Return a workflow of steps that wait for each other."""
    return Workflow(
        Step(f"guest-{number}", "meet", (guests,), resources=["meeting-room"], timeout=MEETING_S)
        for number in range(guests)
    )


async def stress(url: str, *, clients: int = 16, calls: int = 50) -> tuple[list[bool], float]:
    """Connect many clients and let all of them make their calls at the same time.

    Returns:
        For each reply, whether it matches its request, and the seconds from the first call to the last reply.
    """

    async def ask(client: AsyncClient, number: int, call: int) -> bool:
        answer = await client.call("tag", number, call)
        return bool(answer[:2] == (number, call))

    async with AsyncExitStack() as connected:
        asking = [await connected.enter_async_context(AsyncClient(url)) for _ in range(clients)]
        began_s = time.perf_counter()
        replies = await asyncio.gather(
            *(ask(client, n, call) for n, client in enumerate(asking) for call in range(calls))
        )
        return replies, time.perf_counter() - began_s


def main() -> None:
    """Run many clients, one client with many calls, and a meeting."""
    with LocalCluster(nodes()) as cluster:
        offer(cluster, FUNCTIONS)
        print("clients  calls each   asked  answered  mixed up  calls in 1 s")
        for clients, calls in ((1, 1000), (16, 64), (64, 16)):
            right, took_s = asyncio.run(stress(cluster.url, clients=clients, calls=calls))
            counts = f"{clients * calls:6}  {len(right):8}  {right.count(False):8}"
            print(f"{clients:7}  {calls:10}  {counts}  {len(right) / took_s:12,.0f}")
        places = sorted(cluster.run(workflow()).results.values())
        together = places == list(range(1, GUESTS + 1))
        print(f"\n{GUESTS} steps waited for each other: {'all ran at the same time' if together else places}")


if __name__ == "__main__":
    main()

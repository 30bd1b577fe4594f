"""The distributed cache for the results of steps with `cache()`. The key of a result determines its node."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import hashlib
from collections import OrderedDict
from collections.abc import Callable, Collection, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.tracking import keep_digests_in
from mpreg_lab.errors import MpregError
from mpreg_lab.node.background import Background
from mpreg_lab.node.peers.cluster_peers import ClusterPeers
from mpreg_lab.protocol.messages import Claim, Claimed, ClearCache, Done, Keep, Recall, Recalled
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import NodeName
from mpreg_lab.values.moved_values import use_existing_files
from mpreg_lab.values.payload import Packed, Payload

from .step_history import StepHistory, drawn_here

if TYPE_CHECKING:
    from mpreg_lab.store import CacheFolder

T = TypeVar("T")

CACHE_BYTES = 256 << 20
"""The maximum size of the cache of one node. The least recently used results are removed first."""
LARGEST_PART = 4
"""A result of more than a quarter of the cache is not kept in memory, because it would displace most others."""
_LARGEST_BYTES = CACHE_BYTES // LARGEST_PART
_FOLDER_ONLY_BYTES = 1 << 20
"""A larger result is not also kept in memory if it is in the folder. Mapping its file is faster than copying it."""
ANSWER_S = 2.0
"""If the node that stores a result does not reply within this time, the function is called."""


class _Kept(msgspec.Struct, frozen=True):
    packed: Packed
    size_bytes: int
    kept_s: float


class KeptResults:
    """Encoded results by key, up to a total size. It has no clock: callers pass the time."""

    def __init__(self, most_bytes: int = CACHE_BYTES) -> None:
        self._most_bytes = most_bytes
        self._kept: OrderedDict[str, _Kept] = OrderedDict()
        self.size_bytes = 0

    def get(self, key: str, now_s: float, ttl_s: float | None) -> Packed | None:
        """Return a result, or None if there is none or it is older than `ttl_s`."""
        kept = self._kept.get(key)
        if kept is None or (ttl_s is not None and now_s - kept.kept_s > ttl_s):
            return None
        self._kept.move_to_end(key)
        return kept.packed

    def put(self, key: str, packed: Packed, now_s: float) -> None:
        """Store a result. The least recently used results are removed to make room."""
        head, buffers = packed
        size_bytes = len(head) + sum(map(len, buffers))
        if size_bytes > self._most_bytes // LARGEST_PART:
            return
        self._drop(key)
        self._kept[key] = _Kept(packed, size_bytes, now_s)
        self.size_bytes += size_bytes
        while self.size_bytes > self._most_bytes:
            self._drop(next(iter(self._kept)))

    def grow_to(self, most_bytes: int) -> None:
        """Raise the total size, unless it is already larger."""
        self._most_bytes = max(self._most_bytes, most_bytes)

    def clear(self) -> None:
        """Remove all results."""
        self._kept.clear()
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._kept)

    def _drop(self, key: str) -> None:
        kept = self._kept.pop(key, None)
        if kept is not None:
            self.size_bytes -= kept.size_bytes


def keeper(key: str, nodes: Collection[NodeName]) -> NodeName:
    """Return the node that stores a result. Nodes that know the same members agree on it.

    This is rendezvous hashing (Thaler and Ravishankar, 1996).
    """
    return max(nodes, key=lambda node: hashlib.blake2b(f"{key}/{node}".encode(errors="surrogatepass")).digest())


class Cache:
    """The cache of one node, with access to the caches of the others.

    `find_now`, `claim_now` and `keep` are for worker threads. Everything else must be called on the loop of the node.

    Args:
        folder: Keeps all results, even after the cluster has stopped. None: there is no such folder.

    Attributes:
        history: For the runs that this node coordinates.
        serves_folder: Whether it reads and writes the folder for workers that have no access to it.
        limit_bytes: The size of the largest result that can be cached.
        answer_s: See ANSWER_S.
        kept_by: The node that keeps all results if there is no folder, provided that it is a member. Otherwise, their
            keys spread them over the nodes.
        sends_at_once: Whether another node keeps all results, and worker threads can send them to it. A result then
            arrives before the outcome of its step.
    """

    def __init__(
        self, name: NodeName, peers: ClusterPeers, background: Background, folder: CacheFolder | None = None
    ) -> None:
        self._name = name
        self._peers = peers
        self._background = background
        self._folder = folder
        self._loop = asyncio.get_running_loop()
        self._results = KeptResults()
        self.history = StepHistory(folder)
        self.serves_folder = self.sends_at_once = False
        self.limit_bytes = _LARGEST_BYTES if folder is None else max(_LARGEST_BYTES, folder.max_bytes)
        self.answer_s = ANSWER_S
        self.kept_by: NodeName | None = None
        if folder is not None:
            keep_digests_in(folder.folder)
            use_existing_files(folder.shared.find)

    @property
    def handlers(self) -> Mapping[type, Callable[[Peer, Any], None]]:
        """The handler of each message type."""
        return {Recall: self._on_recall, Keep: self._on_keep, Claim: self._on_claim, ClearCache: self._on_clear_cache}

    async def find(self, key: str, ttl_s: float | None) -> Packed | None:
        """Return what is cached under a key. None if there is nothing, or its node does not reply."""
        found = None if self._folder is None else await asyncio.to_thread(self._folder.read, key, ttl_s)
        return found or await self._recall(key, ttl_s)

    def find_now(self, key: str, ttl_s: float | None) -> Packed | None:
        """Like `find`, for worker threads."""
        found = None if self._folder is None else self._folder.read(key, ttl_s)
        return found or self._on_loop(self._recall(key, ttl_s))

    async def _recall(self, key: str, ttl_s: float | None) -> Packed | None:
        node = self._keeper(key)
        if node == self._name:
            return self._results.get(key, runtime.monotonic(), ttl_s)
        reply = await self._ask(node, Recall(runtime.token_hex(8), key, ttl_s))
        return reply.value.pack() if isinstance(reply, Recalled) and reply.value is not None else None

    async def claim(self, entry: NodeName | None, claim: Claim) -> Claimed:
        """Ask the entry node of a call whether an equal call is running, or for its draw. No reply: none."""
        if claim.fan_out and (drawn := drawn_here(claim)) is not None:
            return drawn
        if entry is None or entry == self._name:
            return self.history.claim(claim)
        reply = await self._ask(entry, claim)
        return reply if isinstance(reply, Claimed) else Claimed(claim.u)

    def claim_now(self, entry: NodeName | None, claim: Claim) -> Claimed:
        """Like `claim`, for worker threads."""
        if claim.fan_out and (drawn := drawn_here(claim)) is not None:
            return drawn
        return self._on_loop(self.claim(entry, claim)) or Claimed(claim.u)

    async def _ask(self, node: NodeName, message: Recall | Claim) -> object:
        try:
            async with asyncio.timeout(self.answer_s):
                return await self._peers.ask(node, message)
        except (MpregError, TimeoutError):
            return None

    def _on_loop(self, asking: Coroutine[Any, Any, T]) -> T | None:
        try:
            reply = asyncio.run_coroutine_threadsafe(asking, self._loop)
        except RuntimeError:
            # The node was stopped, so the step is no longer needed.
            asking.close()
            return None
        with contextlib.suppress(TimeoutError, concurrent.futures.CancelledError):
            return reply.result(2 * self.answer_s)
        return None

    def keep(self, key: str, packed: Packed) -> str | None:
        """Cache an encoded result, whose last buffer is a note about it. Return why that is not possible, or None."""
        head, buffers = packed
        size_bytes, folder = len(head) + sum(map(len, buffers)), self._folder
        limit_bytes = self.limit_bytes
        if size_bytes > limit_bytes:
            advice = (
                ". A cluster with a store has no such limit" if limit_bytes == _LARGEST_BYTES and folder is None else ""
            )
            return (
                f"its result has {size_bytes / (1 << 20):,.1f} MiB, and the limit is {limit_bytes >> 20:,} MiB{advice}"
            )
        if folder is not None and folder.put(key, packed, notes=1) and size_bytes > _FOLDER_ONLY_BYTES:
            return None
        if folder is not None and size_bytes > _LARGEST_BYTES:
            return "its result cannot be written to the store"
        # Copy the buffers: they can belong to arrays that are modified later.
        packed = (bytes(head), tuple(map(bytes, buffers)))
        if self.sends_at_once:
            self._put(key, packed)
            return None
        try:
            self._loop.call_soon_threadsafe(self._put, key, packed)
        except RuntimeError:
            if not self._loop.is_closed():
                raise
        return None

    async def clear(self) -> None:
        """Remove all results on all nodes."""
        self._clear()
        others = sorted({*self._only_keeper(), *[member.name for member in self._peers.own_members]} - {self._name})
        asked = (self._peers.ask(node, ClearCache(runtime.token_hex(8), everywhere=False)) for node in others)
        for reply in await asyncio.gather(*asked, return_exceptions=True):
            if isinstance(reply, BaseException) and not isinstance(reply, ConnectionError):
                raise reply

    def _put(self, key: str, packed: Packed) -> None:
        node = self._keeper(key)
        if node == self._name:
            self._results.put(key, packed, runtime.monotonic())
        else:
            self._peers.tell(node, Keep(key, Payload.packed(*packed)))

    def _keeper(self, key: str) -> NodeName:
        # A node that has left the cluster has no members, not even itself.
        return keeper(key, self._only_keeper() or [member.name for member in self._peers.own_members] or [self._name])

    def _only_keeper(self) -> list[NodeName]:
        if self.kept_by is None or self._folder is not None:
            return []
        return [member.name for member in self._peers.members if member.name == self.kept_by]

    # --- messages ---

    def _on_recall(self, peer: Peer, message: Recall) -> None:
        packed = self._results.get(message.key, runtime.monotonic(), message.ttl_s)
        if self.serves_folder:
            self._background.reply(peer, message.u, self._recalled_from_folder(message, packed))
        else:
            peer.post(Recalled(message.u, None if packed is None else Payload.packed(*packed)))

    async def _recalled_from_folder(self, message: Recall, packed: Packed | None) -> Recalled:
        if packed is None and self._folder is not None:
            packed = await asyncio.to_thread(self._folder.read, message.key, message.ttl_s)
        return Recalled(message.u, None if packed is None else Payload.packed(*packed))

    def _on_claim(self, peer: Peer, message: Claim) -> None:
        peer.post(self.history.claim(message))

    def _on_keep(self, _: Peer, message: Keep) -> None:
        if self._name not in (nodes := [member.name for member in self._peers.own_members]):
            self._results.grow_to(CACHE_BYTES * len(nodes))  # It runs no steps, and keeps the shares of all nodes.
        self._results.put(message.key, message.value.pack(), runtime.monotonic())
        if self.serves_folder and self._folder is not None:
            # Now, so that it is written when its step has ended.
            self._folder.put(message.key, message.value.pack(), notes=1)

    def _on_clear_cache(self, peer: Peer, message: ClearCache) -> None:
        self._background.reply(peer, message.u, self._cleared(message))

    async def _cleared(self, message: ClearCache) -> Done:
        if message.everywhere:
            await self.clear()
        else:
            self._clear()
        return Done(message.u)

    def _clear(self) -> None:
        self._results.clear()
        self.history.clear()
        if self._folder is not None:
            self._folder.clear()

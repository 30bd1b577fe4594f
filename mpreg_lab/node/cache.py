"""The distributed cache for the results of steps with `cache()`. The key of a result determines its node."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import hashlib
from collections import OrderedDict
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any

import msgspec

from mpreg_lab import runtime
from mpreg_lab.errors import MpregError
from mpreg_lab.protocol.cached_results import loading_for, pack_result, unpack_result
from mpreg_lab.protocol.messages import Caching, ClearCache, Done, Keep, Recall, Recalled
from mpreg_lab.protocol.payload import CannotTravelError, Packed, Payload
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import NodeName

from .background import Background
from .cluster_peers import ClusterPeers

if TYPE_CHECKING:
    from mpreg_lab.store import CacheFolder

    from .call_keys import CallKey

CACHE_BYTES = 256 << 20
"""The maximum size of the cache of one node. The least recently used results are removed first."""
LARGEST_PART = 4
"""A result of more than a quarter of the cache is not stored, because it would displace most others."""
_LARGEST_BYTES = CACHE_BYTES // LARGEST_PART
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


def _unpacked(found: Payload | None) -> Payload | None:
    try:
        return None if found is None else unpack_result(found)
    except MpregError:
        return None  # It is computed again.


class Cache:
    """The cache of one node, with access to the caches of the others.

    `find_now` and `keep` are for worker threads. Everything else must be called on the loop of the node.

    Args:
        folder: Keeps all results, even after the cluster has stopped. None: there is no such folder.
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

    @property
    def handlers(self) -> Mapping[type, Callable[[Peer, Any], None]]:
        """The handler of each message type."""
        return {Recall: self._on_recall, Keep: self._on_keep, ClearCache: self._on_clear_cache}

    async def find(self, call: CallKey, caching: Caching) -> Payload | None:
        """Return the cached result of an equal call. None if there is none, or its node does not reply."""
        if caching.fresh:
            return None
        found = await self._find(call.key, caching.ttl_s)
        with loading_for(call.references):
            if found is None and self._folder is not None:
                found = await asyncio.to_thread(self._folder.get, call.key, caching.ttl_s)
            return _unpacked(found)

    async def _find(self, key: str, ttl_s: float | None) -> Payload | None:
        node = self._keeper(key)
        if node == self._name:
            packed = self._results.get(key, runtime.monotonic(), ttl_s)
            return None if packed is None else Payload.packed(*packed)
        try:
            async with asyncio.timeout(ANSWER_S):
                reply = await self._peers.ask(node, Recall(runtime.token_hex(8), key, ttl_s))
        except (MpregError, TimeoutError):
            return None
        return reply.value if isinstance(reply, Recalled) else None

    def find_now(self, call: CallKey, caching: Caching) -> Payload | None:
        """Like `find`, for worker threads."""
        if caching.fresh:
            return None
        finding = self._find(call.key, caching.ttl_s)
        try:
            found = asyncio.run_coroutine_threadsafe(finding, self._loop)
        except RuntimeError:
            # The node was stopped, so the step is no longer needed.
            finding.close()
            return None
        payload = None
        with contextlib.suppress(TimeoutError, concurrent.futures.CancelledError):
            payload = found.result(2 * ANSWER_S)
        with loading_for(call.references):
            if payload is None and self._folder is not None:
                payload = self._folder.get(call.key, caching.ttl_s)
            return _unpacked(payload)

    def keep(self, call: CallKey, value: Payload) -> str | None:
        """Cache the result of a call. Return why it cannot be cached, or None. It is encoded in the calling thread."""
        key = call.key
        try:
            head, buffers = pack_result(value, call.references)
        except CannotTravelError as exc:
            return f"{exc.culprit} at {exc.path} cannot be stored"
        size_bytes = len(head) + sum(map(len, buffers))
        if size_bytes > _LARGEST_BYTES:
            return f"its result has {size_bytes / (1 << 20):,.1f} MiB, and the limit is {_LARGEST_BYTES >> 20} MiB"
        # Copy the buffers: they can belong to arrays that are modified later.
        packed = (bytes(head), tuple(map(bytes, buffers)))
        if self._folder is not None:
            if asyncio._get_running_loop() is None:
                self._folder.put(key, packed)
            else:
                self._loop.run_in_executor(None, self._folder.put, key, packed)
        try:
            self._loop.call_soon_threadsafe(self._put, key, packed)
        except RuntimeError:
            if not self._loop.is_closed():
                raise
        return None

    async def clear(self) -> None:
        """Remove all results on all nodes."""
        self._clear()
        others = [member.name for member in self._peers.own_members if member.name != self._name]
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
        return keeper(key, [member.name for member in self._peers.own_members] or [self._name])

    # --- messages ---

    def _on_recall(self, peer: Peer, message: Recall) -> None:
        packed = self._results.get(message.key, runtime.monotonic(), message.ttl_s)
        peer.post(Recalled(message.u, None if packed is None else Payload.packed(*packed)))

    def _on_keep(self, _: Peer, message: Keep) -> None:
        self._results.put(message.key, message.value.pack(), runtime.monotonic())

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
        if self._folder is not None:
            self._folder.clear()

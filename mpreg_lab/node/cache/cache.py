"""The distributed cache for the results of steps with `cache()`. The key of a result determines its node."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import hashlib
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.tracking import keep_digests_in
from mpreg_lab.errors import MpregError
from mpreg_lab.node.background import Background
from mpreg_lab.node.peers.cluster_peers import ClusterPeers
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import (
    Caching,
    Claim,
    Claimed,
    ClaimedMany,
    ClaimMany,
    ClearCache,
    Done,
    Keep,
    Recall,
    Recalled,
)
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import NodeName, RunId
from mpreg_lab.values.packing.moved_values import use_existing_files
from mpreg_lab.values.payload import Packed, Payload

from .step_history import StepHistory, drawn_here
from .untracked import may_outlive_kernel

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
_MESSAGE_BYTES = 1 << 20
"""A message has no further results beyond this size."""
_UNCONTESTED = Claimed("")
_FOR_REPLIES = "Let it expire with ttl=, or name a store"


class Answer(NamedTuple):
    """What other nodes have said about a call before its turn.

    Attributes:
        cache_key: That of its draw.
        is_known: Whether `kept` is all that their memory has. Otherwise, the call must ask again.
    """

    cache_key: str
    claimed: Claimed
    kept: Packed | None
    is_known: bool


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
        size_bytes = _size_of(packed)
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


def _size_of(packed: Packed) -> int:
    return len(packed[0]) + sum(map(len, packed[1]))


def keeper(key: str, nodes: Collection[NodeName]) -> NodeName:
    """Return the node that stores a result. Nodes that know the same members agree on it.

    This is rendezvous hashing (Thaler and Ravishankar, 1996).
    """
    if len(nodes) == 1:
        return next(iter(nodes))
    return max(nodes, key=lambda node: hashlib.blake2b(f"{key}/{node}".encode(errors="surrogatepass")).digest())


class Cache:
    """The cache of one node, with access to the caches of the others.

    `find_now`, `claim_now`, `ask_ahead`, `keep` and `send_kept` are for worker threads. Everything else must be called
    on the loop of the node.

    Args:
        folder: Keeps all results, even after the cluster has stopped. None: there is no such folder.

    Attributes:
        history: For the runs that this node coordinates.
        follows_default: Whether it uses the default store that a call names.
        serves_folder: Whether it reads and writes the folder for workers that have no access to it.
        limit_bytes: The size of the largest result that can be cached.
        answer_s: See ANSWER_S.
        kept_by: The node that keeps all results if there is no folder, provided that it is a member. Otherwise, their
            keys spread them over the nodes.
        sends_at_once: Whether another node keeps all results, and worker threads can send them to it.
        payload_for: Returns the payload of a result that was found. On Dask, it can be `Deferred`.
    """

    def __init__(
        self, name: NodeName, peers: ClusterPeers, background: Background, folder: CacheFolder | None = None
    ) -> None:
        self._name = name
        self._peers = peers
        self._background = background
        self._folder = folder
        self._default: tuple[str, int] | None = None
        self.follows_default = False
        self._loop = asyncio.get_running_loop()
        self._results = KeptResults()
        self._unsent: deque[tuple[str, Packed, RunId | None]] = deque()
        self._expiring: set[str] = set()
        """The keys in `_unsent` whose calls have `ttl=`, if the node that gets them may write them to its folder."""
        self.history = StepHistory(folder)
        self.serves_folder = self.sends_at_once = False
        self.limit_bytes = _LARGEST_BYTES
        self.answer_s = ANSWER_S
        self.payload_for: Callable[[Packed], Payload] = lambda packed: Payload.packed(*packed)
        self.kept_by: NodeName | None = None
        if folder is not None:
            self._open(folder)

    def _open(self, folder: CacheFolder) -> None:
        self.limit_bytes = max(_LARGEST_BYTES, folder.max_bytes)
        keep_digests_in(folder.folder)
        use_existing_files(folder.shared.find)

    def use_default(self, cache: tuple[str, int]) -> None:
        """Keep results in the folder of a default store from now on. Any thread can call it. See `Caching.folder`."""
        if cache == self._default:
            return
        from mpreg_lab.store import CacheFolder  # It imports SQLite, which nodes without the cache do not need.

        folder = CacheFolder(Path(cache[0]), cache[1])
        self._open(folder)
        self.history.use_default(folder)
        self._folder, self._default = folder, cache

    @property
    def problem(self) -> str:
        """Why the default store has not taken the last result. Empty: it has, or it is not in use."""
        return "" if self._folder is None or self._default is None else self._folder.problem

    def _read(self, key: str, ttl_s: float | None) -> Packed | None:
        """Return a result from the folder. One that is only there because of `ttl=` requires that option."""
        found = None if self._folder is None else self._folder.read(key, ttl_s)
        return found if found is not None and self._may_write(found, expires=ttl_s is not None) else None

    def _write(self, key: str, packed: Packed, *, expires: bool) -> bool:
        """Write a result to the folder. Return whether it is there."""
        if self._folder is None:
            return False
        if self._may_write(packed, expires=expires):
            return self._folder.put(key, packed, notes=1)
        self._folder.remove(key)  # An earlier result would hide the one in memory.
        return False

    def _may_write(self, packed: Packed, *, expires: bool) -> bool:
        return self._default is None or may_outlive_kernel(packed, expires=expires)

    @property
    def handlers(self) -> Mapping[type, Callable[[Peer, Any], None]]:
        """The handler of each message type."""
        return {
            Recall: self._on_recall,
            Keep: self._on_keep,
            Claim: self._on_claim,
            ClaimMany: self._on_claim_many,
            ClearCache: self._on_clear_cache,
        }

    async def find(self, key: str, ttl_s: float | None) -> Packed | None:
        """Return what is cached under a key. None if there is nothing, or its node does not reply."""
        found = None if self._folder is None else await asyncio.to_thread(self._read, key, ttl_s)
        return found or await self._recall(key, ttl_s)

    def find_now(self, key: str, ttl_s: float | None, answer: Answer | None = None) -> Packed | None:
        """Like `find`, for worker threads. With an answer about the key, other nodes need not be asked."""
        found = self._read(key, ttl_s)
        if found is None and answer is not None and answer.is_known:
            return answer.kept
        return found or self._on_loop(self._recall(key, ttl_s))

    def find_stored_now(self, key: str, ttl_s: float | None) -> Packed | None:
        """Like `find_now`, for a key that no running node uses. It only asks a node that may serve its folder."""
        if self._folder is not None:
            return self._read(key, ttl_s)
        return self.find_now(key, ttl_s) if self.sends_at_once else None

    def ask_ahead(self, entry: NodeName | None, claims: ClaimMany, caching: Caching) -> list[Answer | None]:
        """Ask once what each of these calls would ask. None for those that get no answer, or no draw yet."""
        reply = self._on_loop(self._claim_many(entry, claims))
        if reply is None or len(reply.cache_keys) != len(claims.keys):
            return [None] * len(claims.keys)
        # After the claims: an equal call that ends from now on is noticed, and one that has ended has left its result.
        wanted = [key for key in reply.cache_keys if key and not caching.fresh]
        if self._folder is not None:
            wanted = [key for key in wanted if not self._folder.has(key, caching.ttl_s)]
        kept = self._on_loop(self._recall_many(wanted, caching.ttl_s)) if wanted else None
        kept = kept or {}
        answers: list[Answer | None] = []
        for position, key in enumerate(reply.cache_keys):
            claimed = reply.others.get(position, _UNCONTESTED)
            is_known = key in kept and not claimed.other
            answers.append(Answer(key, claimed, kept.get(key), is_known) if key else None)
        return answers

    async def _recall(self, key: str, ttl_s: float | None) -> Packed | None:
        return (await self._recall_many([key], ttl_s)).get(key)

    async def _recall_many(self, keys: Iterable[str], ttl_s: float | None) -> dict[str, Packed | None]:
        """Return the results in the memory of all nodes, and None for those that are missing. Omit some large ones."""
        self._send_unsent()  # An earlier call of the same batch may have been equal.
        by_node: dict[NodeName, list[str]] = {}
        nodes = self._keepers()
        for key in keys:
            by_node.setdefault(keeper(key, nodes), []).append(key)
        now_s = runtime.monotonic()
        found = {key: self._results.get(key, now_s, ttl_s) for key in by_node.pop(self._name, ())}
        asked = [self._ask(node, Recall(runtime.token_hex(8), own[0], ttl_s, own[1:])) for node, own in by_node.items()]
        for own, reply in zip(by_node.values(), await asyncio.gather(*asked), strict=True):
            if isinstance(reply, Recalled):
                for key, value in zip(own, (reply.value, *reply.more), strict=False):
                    found[key] = None if value is None else value.pack()
            else:
                found.update(dict.fromkeys(own))
        return found

    async def _claim_many(self, entry: NodeName | None, claims: ClaimMany) -> ClaimedMany | None:
        if entry is None or entry == self._name:
            return self.history.claim_many(claims)
        reply = await self._ask(entry, claims)
        return reply if isinstance(reply, ClaimedMany) else None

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

    async def _ask(self, node: NodeName, message: Recall | Claim | ClaimMany) -> object:
        try:
            async with asyncio.timeout(self.answer_s):
                return await self._peers.ask(node, message)
        except MpregError, TimeoutError:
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

    def keep(self, key: str, packed: Packed, run: RunId | None = None, *, expires: bool = False) -> str | None:
        """Cache an encoded result, whose last buffer is a note about it. Return why that is not possible, or None.

        Args:
            expires: Whether its call has `ttl=`.
        """
        head, buffers = packed
        size_bytes, folder = _size_of(packed), self._folder
        limit_bytes = self.limit_bytes
        if size_bytes > limit_bytes:
            advice = (
                ". A cluster with a store has no such limit" if limit_bytes == _LARGEST_BYTES and folder is None else ""
            )
            return (
                f"its result has {size_bytes / (1 << 20):,.1f} MiB, and the limit is {limit_bytes >> 20:,} MiB{advice}"
            )
        if self._write(key, packed, expires=expires) and size_bytes > _FOLDER_ONLY_BYTES:
            return None
        if folder is not None and size_bytes > _LARGEST_BYTES:
            if self._may_write(packed, expires=expires):
                return "its result cannot be written to the store"
            return f"it uses the network, and its result is too large for the memory. {_FOR_REPLIES}"
        if expires and self.sends_at_once:
            self._expiring.add(key)
        # Copy the buffers: they can belong to arrays that are modified later.
        self._unsent.append((key, (bytes(head), tuple(map(bytes, buffers))), run))
        return None

    def send_kept(self, lock: StateLock) -> None:
        """Send the results that `keep` has received to their nodes, before the next messages under this lock."""
        if not self._unsent:
            return
        if self.sends_at_once:
            self._send_unsent()
        else:
            lock.send(self._send_unsent)

    async def clear(self) -> None:
        """Remove all results on all nodes."""
        self._clear()
        others = sorted({*self._only_keeper(), *[member.name for member in self._peers.own_members]} - {self._name})
        asked = (self._peers.ask(node, ClearCache(runtime.token_hex(8), everywhere=False)) for node in others)
        for reply in await asyncio.gather(*asked, return_exceptions=True):
            if isinstance(reply, BaseException) and not isinstance(reply, ConnectionError):
                raise reply

    def _send_unsent(self) -> None:
        while self._unsent:
            for (node, run), values in self._take_unsent().items():
                expiring = tuple(self._expiring.intersection(values))
                self._expiring.difference_update(expiring)
                key, value = values.popitem()
                self._peers.tell(node, Keep(key, value, values, run, expiring))

    def _take_unsent(self) -> dict[tuple[NodeName, RunId | None], dict[str, Payload]]:
        """Return results for one message for each other node and run. Store those that belong to this node."""
        by_node: dict[tuple[NodeName, RunId | None], dict[str, Payload]] = {}
        nodes = self._keepers()
        size_bytes = 0
        with contextlib.suppress(IndexError):  # It is empty. On Dask, several threads take from it.
            while size_bytes < _MESSAGE_BYTES:
                key, packed, run = self._unsent.popleft()
                if (node := keeper(key, nodes)) == self._name:
                    self._results.put(key, packed, runtime.monotonic())
                else:
                    by_node.setdefault((node, run), {})[key] = Payload.packed(*packed)
                    size_bytes += _size_of(packed)
        return by_node

    def _keepers(self) -> list[NodeName]:
        # A node that has left the cluster has no members, not even itself.
        return self._only_keeper() or [member.name for member in self._peers.own_members] or [self._name]

    def _only_keeper(self) -> list[NodeName]:
        if self.kept_by is None or (self._folder is not None and self._default is None):
            return []
        return [member.name for member in self._peers.members if member.name == self.kept_by]

    # --- messages ---

    def _on_recall(self, peer: Peer, message: Recall) -> None:
        now_s = runtime.monotonic()
        found = [self._results.get(key, now_s, message.ttl_s) for key in (message.key, *message.more)]
        if self.serves_folder:
            self._background.reply(peer, message.u, asyncio.to_thread(self._recalled, message, found, reads=True))
        else:
            peer.post(self._recalled(message, found, reads=False))

    def _recalled(self, message: Recall, found: list[Packed | None], *, reads: bool) -> Recalled:
        values: list[Payload | None] = []
        size_bytes = 0
        for key, in_memory in zip((message.key, *message.more), found, strict=True):
            packed = in_memory or (self._read(key, message.ttl_s) if reads else None)
            values.append(None if packed is None else Payload.packed(*packed))
            size_bytes += 0 if packed is None else _size_of(packed)
            if size_bytes >= _MESSAGE_BYTES:
                break
        return Recalled(message.u, values[0], values[1:])

    def _on_claim_many(self, peer: Peer, message: ClaimMany) -> None:
        peer.post(self.history.claim_many(message))

    def _on_claim(self, peer: Peer, message: Claim) -> None:
        peer.post(self.history.claim(message))

    def _on_keep(self, _: Peer, message: Keep) -> None:
        if self._name not in (nodes := [member.name for member in self._peers.own_members]):
            self._results.grow_to(CACHE_BYTES * len(nodes))  # It runs no steps, and keeps the shares of all nodes.
        for key, value in (*message.more.items(), (message.key, message.value)):
            self._results.put(key, value.pack(), runtime.monotonic())
            if self.serves_folder:
                # Now, so that it is written when its step has ended.
                self._write(key, value.pack(), expires=key in message.expiring)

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

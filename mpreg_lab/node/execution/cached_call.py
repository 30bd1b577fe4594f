"""One call that uses the cache: finds a current result, or observes the function and caches what it returns."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, suppress
from contextvars import Context
from types import FunctionType
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from mpreg_lab import runtime
from mpreg_lab.engine.calling.invoke import Arguments
from mpreg_lab.engine.calling.loop_batches import LoopBatch
from mpreg_lab.engine.figures import painter
from mpreg_lab.engine.output import Printed
from mpreg_lab.engine.tracking import FileWatch, file_changes
from mpreg_lab.engine.tracking.appends import end_of, was_rewritten
from mpreg_lab.engine.tracking.ledger import NETWORK
from mpreg_lab.engine.tracking.named import Named
from mpreg_lab.errors import MpregError, NotCachedError
from mpreg_lab.node.cache.about import INSTALLATION, UP_TO_1_4, About, AboutWithOutput
from mpreg_lab.node.cache.cache import Answer, Cache
from mpreg_lab.node.cache.cached_results import loading_for, pack_result, unpack_result
from mpreg_lab.node.cache.call_keys import (
    CallKey,
    NotComparableError,
    ReadArguments,
    key_of,
    read_arguments,
    shared_arguments_of,
)
from mpreg_lab.node.cache.draws import key_of_draw
from mpreg_lab.node.cache.earlier_keys import EarlierKey, KeyInputs, earlier_keys
from mpreg_lab.node.cache.earlier_results import may_be_wrong
from mpreg_lab.node.cache.earlier_writes import databases_after, missed_write, without_equal_rows, write_of
from mpreg_lab.node.cache.untracked import why_not_reused, why_seed_matters
from mpreg_lab.node.cache.whole_statements import joined, whole_output
from mpreg_lab.protocol.file_states import FileChange, Observed, readable, unescaped
from mpreg_lab.protocol.lookups import Lookup
from mpreg_lab.protocol.messages import Caching, Call, Claim, Claimed
from mpreg_lab.step_context import release_slot
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.comparing.http_clients import WITH_CERTIFICATES
from mpreg_lab.values.deferred import Deferred
from mpreg_lab.values.inspection.distributions import changed_library, installation_of, version_of
from mpreg_lab.values.payload import CannotTravelError, Packed, Payload
from mpreg_lab.workflow.cache_notes import CacheNote, Reason, ReasonKind
from mpreg_lab.workflow.plan import SENT_FUNCTION, is_expression
from mpreg_lab.workflow.review import WARNS
from mpreg_lab.workflow.steps.blocks import WHOLE
from mpreg_lab.workflow.steps.findings import Findings
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.output_codec import DISPLAY_KEY, as_error, encode, find, with_display_key, without_notices
from mpreg_lab.workflow.steps.text import whole
from mpreg_lab.workflow.steps.whole_calls import arguments_of

from .jobs import Job

_MOST_FILES = 100
"""The number of files that the record lists for a step, and that it names as reasons."""
_CHECKED_BYTES = 64 << 10
"""A larger result is loaded only when it is used, unless its libraries have changed."""
_KEEP_S = 0.02
"""How long the result of an equal call may still be on its way to the cache."""
_RERUN = Reason(ReasonKind.REQUESTED, "a rerun started from it")
_NO_OUTPUT = Notice(NoticeKind.NO_OUTPUT, (), "the result was cached with no output")
_ABOUT_ONE_RUN = (NoticeKind.COSTLY_COPIES, NoticeKind.IMPORTED_MODULES)
_ABOUT_STAGES = (NoticeKind.DECLINED_ITEMS, NoticeKind.NOT_CACHED)
_OLD_REPLY = Notice(
    NoticeKind.NOT_IN_KEY,
    (NETWORK,),
    "cached, with an input that is not tracked (the network): no request was sent again. For newer replies, use ttl=",
)
_CERTIFICATES = Notice(
    NoticeKind.NOT_IN_KEY,
    ("TLS certificates",),
    "the cache compares the base URL, headers, cookies and other settings of an httpx client, but not its TLS "
    "certificates. If the answers depend on a client certificate, pass its path as an argument",
)


class CachedCall:
    """A call with `Call.caching`. If `find` returns None, call the function between `watch` and `keep`, then `end`.

    Args:
        values: Those to which the arguments refer.
        settings: See `key_of`.
        shared: See `key_of`.

    Attributes:
        problem: Why the result is not cached. Empty: there is no reason so far, or another step of its fan-out has
            given the same one.
        output: The output that `keep` has taken from the step, or that a cached result has.
        asking_s: How long `find_now` has taken for questions of this call alone. In a batch, it would not need them.
    """

    def __init__(
        self,
        cache: Cache,
        job: Job,
        call: Call,
        function: Callable[..., Any],
        values: Mapping[StepName, Payload],
        settings: str,
        *,
        shared: bool,
    ) -> None:
        self._cache, self._job, self._call = cache, job, call
        self._values = values
        self._caching = call.caching or Caching()
        if self._caching.folder is not None and cache.follows_default:
            cache.use_default(self._caching.folder)
        self._reasons: tuple[Reason, ...] = (_RERUN,) if self._caching.fresh else ()
        self._about: About | None = None
        self._watch: FileWatch | None = None
        self._outputs: set[str] = set()  # those of an outdated result
        self._disturbed: tuple[str, ...] = ()
        self._began_s: float | None = None
        self._is_hit = False
        self._is_observed = False
        """Whether the key and `_about` have all on which the result depends."""
        self._whole: tuple[CallKey, Collection[str]] | None = None
        self.problem = ""
        self.output = ""
        self.asking_s = 0.0
        self._key: CallKey | None = None
        self._cache_key = ""
        """The key of the call, or of its draw if a fan-out has several equal calls."""
        self._function, self._settings, self._shared = function, settings, shared
        self._incomparable = ""
        read = None if job.ahead is None else job.ahead.take_arguments(call)
        self._of_loop = shared_arguments_of(job.run, self._caching.batch) if shared and call.loop is not None else None
        read = read or read_arguments(call, function, values, shared=shared, of_loop=self._of_loop)
        self._read = None if self._of_loop is None else read
        self._batch = next((value for value in read.values if LoopBatch in type(value).__mro__), None)
        self._is_narrowed = read.is_narrowed
        try:
            self._key = self._key_of(job.run, call, read)
            self._cache_key = self._key.key
        except NotComparableError as error:
            self._incomparable, self._reasons = str(error), (Reason(ReasonKind.INCOMPARABLE, error.reason),)

    @property
    def has_key(self) -> bool:
        """Whether the call can be compared with others."""
        return self._key is not None

    def _key_of(self, run: RunId, call: Call, read: ReadArguments | None = None, *, is_guess: bool = False) -> CallKey:
        function, results, settings = self._function, self._values, self._settings
        return key_of(run, call, function, results, settings, shared=self._shared, arguments=read, is_guess=is_guess)

    def _guess(self, later: Call) -> tuple[ReadArguments, CallKey]:
        """Return the key that a later call of the batch will probably have."""
        read = read_arguments(later, self._function, self._values, shared=self._shared, of_loop=self._of_loop)
        return read, self._key_of(self._job.run, later, read, is_guess=True)

    # --- before the function is called ---

    def find_now(self) -> Payload | None:
        """Return the current result, on a worker thread. If an equal call is computing it, wait for that.

        Raises:
            NotCachedError: If there is none, and the function must not be called.
        """
        answer = None
        if self._job.ahead is not None and self._key is not None:
            answer = self._job.ahead.take_answer(self._cache, self._call, self._key, self._guess)
        if answer is not None:
            self._cache_key = answer.cache_key
        elif self._draws():
            claimed, pauses = self._claim_now(self._claim_draw()), _pauses()
            while claimed.running:
                with release_slot():
                    runtime.sleep(next(pauses))
                claimed = self._claim_now(self._claim_draw())
            self._take_draw(claimed)
        if self._key is None or self._caching.fresh:
            return self._missing()
        key, cache, ttl_s = self._cache_key, self._cache, self._caching.ttl_s
        found = self._look_up_now(answer)
        for earlier in self._earlier_keys() if found is None else ():
            find = cache.find_stored_now if earlier.is_only_stored else cache.find_now
            if (found := self._current(find(earlier.key, ttl_s), earlier)) is not None:
                break
        if found is not None or self._caching.only:
            return found or self._missing()
        first = claimed = self._claim_now(self._claim(key)) if answer is None else answer.claimed
        if not first.other:
            if answer is None:  # An equal call and its run may have ended between the lookup and the claim.
                found = self._look_up_now(None)
            return found or self._missing()
        with ExitStack() as waiting:
            if claimed.running:
                waiting.enter_context(release_slot())  # The other call may need it for calls of its own.
            for pause_s in _pauses():
                if not self._waits(first, claimed):
                    break
                runtime.sleep(pause_s)
                claimed = self._claim_now(self._claim(key))
        if (found := self._current(cache.find_now(key, ttl_s))) is None:
            runtime.sleep(_KEEP_S)
            found = self._current(cache.find_now(key, ttl_s))
        return found or self._missing()

    def _look_up_now(self, answer: Answer | None) -> Payload | None:
        began_s = runtime.monotonic()
        packed = self._cache.find_now(self._cache_key, self._caching.ttl_s, answer)
        if answer is None:
            self.asking_s += runtime.monotonic() - began_s
        return self._current(packed)

    def _claim_now(self, claim: Claim) -> Claimed:
        began_s = runtime.monotonic()
        claimed = self._cache.claim_now(self._job.origin, claim)
        self.asking_s += runtime.monotonic() - began_s
        return claimed

    async def find(self) -> Payload | None:
        """Like `find_now`, on the loop."""
        if self._draws():
            pauses = _pauses()
            while (claimed := await self._cache.claim(self._job.origin, self._claim_draw())).running:  # noqa: ASYNC110
                await asyncio.sleep(next(pauses))
            self._take_draw(claimed)
        if self._key is None or self._caching.fresh:
            return self._missing()
        key, cache, ttl_s = self._cache_key, self._cache, self._caching.ttl_s
        found = self._current(await cache.find(key, ttl_s))
        for earlier in self._earlier_keys() if found is None else ():
            if (found := self._current(await cache.find(earlier.key, ttl_s), earlier)) is not None:
                break
        if found is not None or self._caching.only:
            return found or self._missing()
        first = claimed = await cache.claim(self._job.origin, self._claim(key))
        for pause_s in _pauses():
            if not self._waits(first, claimed):
                break
            await asyncio.sleep(pause_s)
            claimed = await cache.claim(self._job.origin, self._claim(key))
        found = self._current(await cache.find(key, ttl_s))
        if found is None and first.other:
            await asyncio.sleep(_KEEP_S)
            found = self._current(await cache.find(key, ttl_s))
        return found or self._missing()

    def _earlier_keys(self) -> Iterator[EarlierKey]:
        assert self._key is not None
        inputs = KeyInputs(self._job.run, self._call, self._function, self._values, self._settings, self._shared)
        return earlier_keys(inputs, self._key, self._cache_key, batch=self._batch, is_narrowed=self._is_narrowed)

    def _may_have_drawn(self, result: Payload) -> bool:
        return self._batch is None or self._batch.may_have_drawn(result.value())

    def _draws(self) -> bool:
        return bool(self._caching.fan_out) and self._key is not None and not self._key.is_pending

    def _claim_draw(self) -> Claim:
        call = self._call
        return Claim(
            runtime.token_hex(8),
            self._job.run,
            call.key,
            call.attempt,
            self._cache_key,
            self._caching.fan_out,
            call.step,
        )

    def _take_draw(self, claimed: Claimed) -> None:
        # Without an answer, another step may have the key of the call.
        self._cache_key = claimed.cache_key or key_of_draw(self._cache_key, self._call.step)

    def _claim(self, key: str) -> Claim:
        return Claim(runtime.token_hex(8), self._job.run, self._call.key, self._call.attempt, key)

    def _waits(self, first: Claimed, latest: Claimed) -> bool:
        # For one call only. Otherwise, equal calls that fail would run one after the other.
        return latest.running and latest.other == first.other and self._call.key not in self._job.dropped

    def _missing(self) -> Payload | None:
        step = self._call.step
        if self._caching.only:
            raise NotCachedError(f"step {step!r} has no current result in the cache. Run it without `only`", step=step)
        if self._call.key in self._job.dropped:
            raise NotCachedError(f"step {step!r} was cancelled before its function was called", step=step)
        return None

    def _current(self, packed: Packed | None, earlier: EarlierKey | None = None) -> Payload | None:
        """Return a cached result, unless its files have changed or it cannot be loaded here.

        Args:
            earlier: The key under which it was found. None: that of the call.
        """
        if packed is None or not packed[1] or self._key is None:
            return None
        head, (*buffers, text) = packed
        try:
            about = About.decoded(text)
        except ValueError, msgspec.ValidationError:
            return None
        if changes := file_changes(about.files) or self._rewritten_files(about):
            self._outputs = {unescaped(each.path) for each in about.files if each.is_output}
            self._reasons = tuple([Reason(ReasonKind.FILE, whole(str(change))) for change in changes[:_MOST_FILES]])
            return None
        if awaited := self._run_since(about):
            self._outputs = {unescaped(each.path) for each in about.files if each.is_output}
            self._reasons = (Reason(ReasonKind.INPUT, f"it waits for `{awaited}`, which has run again"),)
            return None
        if why := self._why_not_reused(about.untracked):
            self._outputs = {unescaped(each.path) for each in about.files if each.is_output}
            self._reasons = (Reason(ReasonKind.MISSING, whole(f"not cached: {why}")),)
            return None
        versions = about.libraries.copy()
        if library := changed_library(versions.pop(INSTALLATION, "")):
            self._outputs = {unescaped(each.path) for each in about.files if each.is_output}
            self._reasons = (Reason(ReasonKind.ENVIRONMENT, f"the version of {library} changed"),)
            return None
        if isinstance(about, UP_TO_1_4) and may_be_wrong(
            about, self._call, self._function, self._values, parts=self._key.parts, batch=self._batch
        ):
            self._reasons = (Reason(ReasonKind.FILE, "an earlier release has not noted its files"),)
            return None
        found = self._cache.payload_for((head, tuple(buffers)))
        is_checked = found.size_bytes < _CHECKED_BYTES and type(found) is not Deferred
        try:
            with loading_for(self._key.references):
                if is_checked or any(version_of(n) != v for n, v in versions.items()):
                    found.value()
                found = unpack_result(found)
                if earlier is not None and earlier.has_other_seed and self._may_have_drawn(found):
                    return None
        except MpregError:  # The class of the result has been changed or removed.
            return None
        if earlier is not None and not earlier.is_only_stored:
            self._cache_key = earlier.key
        self._about, self._reasons, self._is_hit = about, (), True
        if self._caching.with_output and isinstance(about, AboutWithOutput):
            self.output = with_display_key(about.output, about.display_key, _display_key())
        elif self._caching.with_output:
            self.output = encode(_NO_OUTPUT)
        elif self._call.watched and isinstance(about, AboutWithOutput):
            self.output = encode(*find(about.output, Findings))
        if about.files and self._is_line():
            self.output += encode(*map(_not_appended, Observed(about.files).appended))
        if NETWORK in about.untracked and not self._is_line() and not self._caching.only:  # A cell has a header.
            is_first = _first_to_say(self._job.run, self._caching.batch, _OLD_REPLY).pop("first", False)
            self.output += as_error(encode(_OLD_REPLY)) if is_first else ""  # Scripts pipe their standard output.
        return found

    def _why_not_reused(self, untracked: Collection[str]) -> str:
        assert self._key is not None
        why = why_not_reused(untracked, self._caching, self._key.parts)
        has_own_seed = self._call.seed is not None or self._batch is not None or self._is_line()
        return why if why or has_own_seed else why_seed_matters(self._key.parts)

    def _is_line(self) -> bool:
        """Whether the call belongs to a line of a cell or a job, which stands for a statement of plain Python."""
        return self._caching.with_output or WARNS in self._call.watched

    def _rewritten_files(self, about: About) -> list[FileChange]:
        """Return the files in which another call has written what looks like the appended bytes of this one."""
        run = self._job.run if self._is_line() else ""  # Two equal lines both append.
        return [
            FileChange(readable(each.path), "has lost what the step appended", is_output=True)
            for each in about.files
            if each.aspect == "appended" and was_rewritten(unescaped(each.path), end_of(each), about.computed_at, run)
        ]

    def _run_since(self, about: About) -> str:
        """Return an earlier step that has outdated a result by running again. Empty: there is none."""
        caching = self._caching
        if about.computed_at < caching.not_before:
            return caching.awaited
        if caching.writes is None or not about.untracked:
            return ""
        seen = Observed(about.files, about.untracked)
        writes = without_equal_rows(caching.writes + self._job.writes, about.databases)
        return missed_write(seen, about.computed_at, writes, is_item=bool(caching.fan_out))

    # --- around the call ---

    def watch(self, arguments: Arguments, variables: Context) -> Arguments:
        """Begin to observe the variables and the files of the function. Return the arguments."""
        if self._key is not None:
            args, kwargs = arguments
            if self._call.function == SENT_FUNCTION:
                args = () if _only_lists(args[0]) else args[type(args[0]) is FunctionType :]
            if self._batch is not None:
                args = tuple(self._batch.arguments())
            run = self._job.run, self._caching.batch
            files = self._caching.files
            named = Named if self._of_loop is None else self._of_loop.named
            parts = self._key.parts
            self._watch = FileWatch(parts, args, kwargs, files, run, self._outputs, are_current=True, named=named)
            self._whole = self._whole_statement()
            self._key.begin()
            variables.run(self._watch.start)
        self._began_s = runtime.monotonic()
        return arguments

    def keep(self, result: Payload, printed: Printed) -> None:
        """Cache the result of the function, or set `problem`. It is encoded in the calling thread."""
        if self._incomparable:
            said = self._job.run, self._caching.batch, line_of(self._call.step), self._incomparable
            self.problem = self._incomparable if _first_to_say(*said).pop("first", False) else ""
        if self._key is None or self._watch is None or self._began_s is None:
            return
        ran_s = runtime.monotonic() - self._began_s
        self._watch.stop()
        changed = self._key.end() or self._changed_argument()
        seen, made = self._watch.result(self._key.filled, self._key.reused), result.fingerprint()
        libraries = {name: version_of(name) for name in made.libraries}
        if installation := installation_of(self._key.parts.libraries):
            libraries[INSTALLATION] = installation
        self._about = About(runtime.time(), ran_s, made.digest.hex(), libraries, seen.files, seen.untracked)
        self._disturbed = seen.disturbed
        self.problem = changed or seen.problem or self._why_not_reused(seen.untracked)
        if self.problem:
            return
        self._is_observed = True
        if seen.untracked and self._caching.writes is not None:
            self._about = replace(self._about, databases=databases_after(self._caching.writes + self._job.writes))
        try:
            head, buffers = pack_result(result, self._key.references)
        except CannotTravelError as exc:
            self.problem = f"{exc.culprit} at {exc.path} cannot be stored"
            return
        # The hits of a job are quiet, but a cell shows what the job has printed. A job draws no images for it.
        if self._caching.with_output or (WARNS in self._call.watched and not printed.has_figures):
            self.output = printed.take()  # Only now, because drawing the figures reads files of fonts.
            lasting = without_notices(self.output, lambda notice: notice.kind in _ABOUT_ONE_RUN)
            self._about = AboutWithOutput(**asdict(self._about), output=lasting, display_key=_display_key())
        elif findings := printed.findings:
            # Even without the output, the warnings about a result must return with it.
            lasting = encode(_NO_OUTPUT, *findings)
            self._about = AboutWithOutput(**asdict(self._about), output=lasting, display_key=_display_key())
        text = self._about.encoded()
        self.problem = self._put(self._cache_key, (head, (*buffers, text)))
        if not self.problem:
            self._keep_whole(result)
        if (why := self._cache.problem) and _first_to_say(self._job.run, why).pop("first", False):
            self._job.printed.add_notice(_not_saved(whole(why)))
        if not self.problem and not WITH_CERTIFICATES.isdisjoint(self._key.parts.libraries):
            is_first = _first_to_say(self._job.run, _CERTIFICATES).pop("first", False)
            if is_first:
                self._job.printed.add_notice(_CERTIFICATES)

    def _whole_statement(self) -> tuple[CallKey, Collection[str]] | None:
        """Return the key and the keywords of the call that a rest replaces. None: it is no rest, or that has no key."""
        kwargs = {} if self._caching.stages is None else self._call.arguments.value()[1]
        if WHOLE not in kwargs:
            return None
        arguments = arguments_of(kwargs[WHOLE], kwargs)
        try:
            return self._key_of(self._job.run, replace(self._call, arguments=Payload(arguments))), arguments[1].keys()
        except NotComparableError:
            return None

    def _keep_whole(self, result: Payload) -> None:
        """Cache the result of a rest once more, as that of its whole statement."""
        stages, about = self._caching.stages, self._about
        if self._whole is None or stages is None or not isinstance(about, AboutWithOutput):
            return
        key, keywords = self._whole
        if (output := whole_output(about.output, stages, keywords)) is None:
            return
        output = without_notices(output, lambda notice: notice.kind in (*_ABOUT_ONE_RUN, *_ABOUT_STAGES))
        seen = joined([stages.observed, Observed(about.files, about.untracked)])
        ran_s = about.ran_s + stages.ran_s
        about = replace(about, files=seen.files, untracked=seen.untracked, output=output, ran_s=ran_s)
        with suppress(CannotTravelError):
            head, buffers = pack_result(result, key.references)
            self._put(key.key, (head, (*buffers, about.encoded())))

    def _put(self, key: str, packed: Packed) -> str:
        """Give a result to the cache. Return why it has not taken it."""
        return self._cache.keep(key, packed, self._job.run, expires=self._caching.ttl_s is not None) or ""

    def _changed_argument(self) -> str:
        """Return why the result is not cached if the call has changed an object of the caller. A hit would not."""
        read, self._read = self._read, None
        if read is None or self._of_loop is None:
            return ""
        changes = list(map(self._of_loop.has_changed, read.values, read.found.values()))
        if self._job.pack or not any(changes):
            return ""
        return "the call has changed an argument or `self`, which a cached result would not do. Return what you need"

    def end(self) -> None:
        """Stop observing, whatever the outcome."""
        if self._watch is not None:
            self._watch.stop()
        if self._key is not None:
            self._key.end()

    # --- the report ---

    def lookup(self) -> Lookup:
        """Return what the entry node needs for the record."""
        key, about = self._key, self._about
        note = CacheNote(reasons=self._reasons, key=self._cache_key, problem=whole(self._incomparable or self.problem))
        if about is not None:
            note = msgspec.structs.replace(note, result=about.result, computed_at=about.computed_at, ran_s=about.ran_s)
        if about is not None and (about.files or about.untracked):
            seen = Observed(about.files)
            read, written = seen.read, seen.written
            note = msgspec.structs.replace(
                note,
                read=tuple(map(whole, read[:_MOST_FILES])),
                written=tuple(map(whole, written[:_MOST_FILES])),
                appended=tuple(map(whole, seen.appended[:_MOST_FILES])),
                removed=tuple(map(whole, seen.removed[:_MOST_FILES])),
                more_files=len(read[_MOST_FILES:]) + len(written[_MOST_FILES:]),
                untracked=tuple(map(whole, about.untracked)),
            )
        if isinstance(self._job.calls, tuple | list):  # The entry node sends a chain before it knows this note.
            own = write_of(self._call.step, note, self._disturbed)
            self._job.writes = (own,) if own else self._job.writes + (self._caching.writes or ())
        if key is None:
            return Lookup(note)
        observed = None
        if self._caching.is_stage and about is not None and (self._is_hit or self._is_observed):
            observed = Observed(about.files, about.untracked)
        parts = key.described(line_of(self._call.step), again=not self._is_hit)
        return Lookup(note, key.arguments, parts, observed, self._disturbed)


def _not_saved(why: str) -> Notice:
    text = f"the cache ends with the kernel, because {why}. Repair that, or name another folder in MPREG_CACHE_HOME"
    return Notice(NoticeKind.NOT_CACHED, (why,), text)


def _not_appended(path: str) -> Notice:
    text = f"cached, so nothing was appended to {whole(path)}. To append in each run, give the line `| cache(False)`"
    return Notice(NoticeKind.NOT_APPENDED, (), text)


def _display_key() -> str:
    """Return the `DISPLAY_KEY` of the program, which may be another process."""
    return painter.display_key or DISPLAY_KEY


@functools.lru_cache(256)
def _first_to_say(*_message: object) -> dict[str, bool]:
    """Return a dict from which only one step can take an item."""
    return {"first": True}


def _only_lists(function: Any) -> bool:
    """Whether a function lists the items of a fan-out without a call. If they are paths, it does not read the files."""
    if type(function) is not FunctionType or not is_expression(function.__code__):
        return False
    return function.__name__.startswith("for ") and "(" not in function.__name__


def _pauses() -> Iterator[float]:
    pause_s = 0.002
    while True:
        yield pause_s
        pause_s = min(0.1, pause_s * 1.5)

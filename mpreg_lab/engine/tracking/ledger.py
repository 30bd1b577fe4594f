"""The observer of a cached call, which also notes the states in which the call finds and leaves its files.

An input is recorded before the call reads it, and checked when the call has ended. An output is recorded at the end.
"""

from __future__ import annotations

import glob
import os
import re
import sys
import traceback
from collections.abc import Callable, Collection, Iterable
from itertools import islice
from pathlib import PurePath
from types import CodeType

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.effects import POLICY, Effect, Hit, net_effect
from mpreg_lab.protocol.file_states import Aspect, FileState, Observed, Stamp, escaped, readable
from mpreg_lab.system.paths import SEPARATORS, from_url, has_separator

from .appends import appended_state, begin_append, is_export_of_statement, note_start
from .companions import companions_of
from .digests import databases, is_output, known_digest, note_output, stamp_of
from .observer import Observer
from .path_tests import PathTests
from .remote import FAILED, can_check_urls
from .states import (
    FILE,
    FOLDER,
    OTHER,
    PATTERN,
    changes_of,
    files_below,
    kind_of,
    matches_of,
    state_of,
    status_of,
    working_directory,
)

NETWORK, SUBPROCESS = "the network", "a subprocess"
_SOURCES = {Effect.SERVICE: NETWORK, Effect.PROGRAM: SUBPROCESS}
Inputs = dict[tuple[str, Aspect], FileState]

_MOST_FILES, _MOST_BYTES = 10_000, 4 << 30
"""The limits for a folder or pattern that a step names, but is not seen to read."""
_NO_NAME = ".~*? " + SEPARATORS
_URL = re.compile(r"(?:[a-zA-Z][\w+.-]+::)*[a-zA-Z][\w+.-]+://")
"""It can be a chain of fsspec, such as `simplecache::s3://bucket`."""

_MOST_OUTPUTS = 100_000
_written: set[str] = set()
"""The outputs of the calls in this process."""


class Ledger(Observer):
    """What a cached call has done with files so far. Its paths stay relative, so that a project can be moved.

    Args:
        writer: Returns what identifies the call as the writer of a path, also after its code or its inputs change.
        outputs: The paths that an equal call has written.
        run: The run of the call.

    Attributes:
        native_readers: The libraries with which the call opens files unseen. They are marked unless it names a file.
        path_tests: What its code would have done with the paths that it creates, if they had existed.
        memoized: Receives the inputs that are added while one of these functions is running. None: at any time.
    """

    sees_shared_caches = True

    def __init__(self, writer: Callable[[str], str], outputs: Collection[str] = (), run: str = "") -> None:
        super().__init__()
        self._writer, self._earlier_outputs, self._run = writer, outputs, run
        self._declared: dict[str, str] = {}  # the declared paths, and what stands for them
        self.native_readers: list[str] = []
        self.path_tests = PathTests()
        self.memoized: dict[CodeType | None, list[Inputs]] = {}
        self._inputs: Inputs = {}
        self._named: dict[str, FileState] = {}  # files that the call may read or write unseen
        self._certain: set[str] = set()  # those that it does
        self._probed: set[str] = set()  # paths whose existence only libraries have tested
        self._beyond_headers: set[str] = set()  # paths whose existence decides more than a header
        self._resettable: set[str] = set()  # paths that the call may empty if they exist
        self._containers: list[Collection[str]] = []
        self._broad: dict[str, bool] = {}  # texts that can be folders or patterns, and whether they count in any case
        self._stamps: dict[str, dict[str, Stamp] | None] = {}  # the files of these; None: too many
        self._trees: dict[str, dict[str, Stamp]] = {}  # the files in folders that are written, before that
        self._starts: dict[str, int] = {}  # the sizes of files before the first append
        self._exported: set[str] = set()
        self._created: set[str] = set()
        self._removed: set[str | None] = set()
        self._cleared: set[str] = set()  # paths that the call only removes, and that can exist in the next run
        self._words: list[str] = []  # arguments such as "site", which are paths only if the call creates them
        self._disturbed: dict[str, None] = {}  # inputs that have changed during the call
        self._is_opaque = False
        self._lock = runtime.RLock()

    # --- what the call is seen to do ---

    def read(self, path: str, *, own: bool = False) -> None:
        if (name := self._name(path, own=own)) is None:
            return
        if self._changed.get(name) is Effect.REPLACED:
            self._rereads = True
        elif self._add(name, "content").value == OTHER:
            self.untracked[f"the pipe or device {name}"] = None

    def knows_all_about(self, path: str) -> bool:
        return False

    def reach(self, effect: Effect) -> None:
        super().reach(effect)
        if POLICY[effect].hit in (Hit.MARKED, Hit.IF_DECLARED):
            self.untracked[_SOURCES[effect]] = None

    def read_all(self, path: str, *, own: bool = False) -> None:
        if _URL.match(path) and not path.startswith("file:"):
            self.reach(Effect.SERVICE)
        elif (name := self._name(path := from_url(path[7:]) if path.startswith("file://") else path, own=own)) is None:
            return
        elif (kind := kind_of(status_of(path))) == FOLDER:
            for inner in self._add(name, "tree").names:
                self.read(os.path.join(path, inner), own=own)
        elif not kind and glob.has_magic(path):
            for match in self._add(name, "all matches").names:
                self.read_all(self._place(match), own=own)
        else:
            self.read(path, own=own)

    def connect(self, path: str) -> None:
        if (status := status_of(path)) is not None:
            databases.add(status.st_ino)
        self.read(path, own=True)
        for log in (f"{path}-wal", f"{path}.wal"):
            self.read(log, own=True)

    def look(self, path: str, aspect: Aspect, *, own: bool = False) -> tuple[str, ...]:
        if (name := self._name(path, own=own)) is None or (name in self._changed and aspect != "names"):
            return ()
        tests = self.path_tests
        if own and (tests.beyond_headers or tests.before_resets):
            callers = [(frame.f_code, line) for frame, line in traceback.walk_stack(sys._getframe())]
            if not tests.beyond_headers.isdisjoint(callers):
                self._beyond_headers.add(name)
            if not tests.before_resets.isdisjoint(callers):
                self._resettable.add(name)
        if aspect == "kind" and own:
            self._probed.discard(name)
        elif aspect == "kind" and (name, aspect) not in self._inputs:
            self._probed.add(name)
            self.name(path, own=False)  # Libraries test a file before their native code opens it.
        return self._add(name, aspect).names

    def change(self, path: str, effect: Effect = Effect.REPLACED, *, own: bool = False) -> None:
        self.forget_readings()
        if _URL.match(path):
            self.reach(Effect.SERVICE)
        elif (name := self._name(path, own=own)) is not None:
            with self._lock:
                status = status_of(path)
                if name not in self._changed and status is None and not os.path.lexists(path):
                    self._created.add(name)
                self._cleared.discard(name)
                if effect is Effect.APPENDED and name not in self._starts:
                    self._starts[name] = begin_append(path, self._run)
                elif effect is Effect.REPLACED and name not in self._changed and kind_of(status) == FILE:
                    note_start(path, 0, self._run)
                self._changed[name] = net_effect(self._changed.get(name), effect)
            if effect is Effect.APPENDED and is_export_of_statement():
                self._exported.add(name)

    def write_all(self, path: str, *, own: bool = False) -> None:
        if not _URL.match(path) and (name := self._name(path, own=own)) is not None:
            with self._lock:
                if name not in self._trees:
                    self._trees[name] = self._stamps_of(os.path.join(name, each) for each in files_below(path))
        self.change(path, own=own)

    def remove(self, path: str, *, own: bool = False) -> None:
        name = self._name(path, own=own)
        was_created = name in self._created
        super().remove(path, own=own)
        self._removed.add(name)
        if own and name is not None and not was_created:
            self._cleared.add(name)

    def move(self, source: str, target: str, *, own: bool = False) -> None:
        if self._name(source, own=True) not in self._created:
            self.read_all(source)
        self.change(source, Effect.REMOVED)
        self.write_all(target)

    def use(self, path: str) -> None:
        kind = kind_of(status_of(path))
        is_one_file = kind == FILE or not (kind or glob.has_magic(path) or _URL.match(path))
        if is_one_file and (name := self._name(path, own=True)) is not None:
            self._certain.add(name)
            self._named.setdefault(name, self._state(name, "content"))
            self._certain.update(self._name_companions(name))
        else:
            self.read_all(path, own=True)

    def declare(self, text: str) -> None:
        """Note a file, a folder, a pattern or a URL that counts in any case."""
        if not _URL.match(text) or text.startswith("file:"):
            path = from_url(text[7:]) if text.startswith("file://") else os.path.expanduser(text)
            self._declared[text] = path = _with_literal_folders(path)
            self.use(path)
        elif not can_check_urls():
            self.untracked[f"{text}, because fsspec is not installed"] = None
        elif not (value := self._add(text, "remote").value):
            self.untracked[_matches_nothing(text)] = None
        elif value.startswith(FAILED):
            self.problem = f"{text} cannot be checked: {value.split(' ', 2)[2]}"

    # --- what earlier calls have read and left in memory ---

    @property
    def counts_each_reading(self) -> bool:  # type: ignore[override]
        """Each function with a cache needs the inputs of its own call."""
        return bool(self.memoized)

    def seen(self) -> Inputs:
        """Return the inputs so far, without the outputs of the call and the paths that only libraries have tested."""
        found = self._inputs.copy().items()
        return {key: each for key, each in found if each.path not in self._changed and self._is_input(each)}

    def unread(self) -> Inputs:
        """Return the files that the call names, but was not seen to use."""
        named = {(name, state.aspect): state for name, state in self._named.copy().items() if name not in self._changed}
        return {key: state for key, state in named.items() if key not in self._inputs}

    def inherit(self, inputs: Inputs, remedy: str = "Run it again") -> None:
        """Add inputs that an earlier call has read. If they have changed since, the result must not be cached."""
        for key, state in inputs.copy().items():
            if key not in self._inputs and (changes := changes_of(state)):
                self.problem = self.problem or f"{changes[0]} since an earlier call has kept it in memory. {remedy}"
            self._inputs.setdefault(key, self._state(*key))

    def inherit_unread(self, inputs: Inputs) -> None:
        """Add those inputs of earlier calls that this one only names. Add all if it names none and reads no file."""
        named = {key: inputs[key] for key in self.unread() if key in inputs}
        has_read = any(aspect == "content" for _, aspect in [*self._inputs])
        self.inherit(named if named or has_read else inputs, "Load it in a step of its own, or restart")

    # --- what the call names ---

    def name(self, text: str, *, own: bool = True, is_argument: bool = False) -> None:
        """Note a text that can be a path. A file counts in any case, and so does a folder or pattern that is given."""
        kind = kind_of(status_of(text))
        if kind == FILE:
            if (name := self._name(text, own=own)) is not None and name not in self._named:
                self._named[name] = self._state(name, "content")
                if self._is_opaque:
                    self._name_companions(name)
        elif own and text.strip(_NO_NAME) and (kind or has_separator(text) or "." in text) and not _URL.match(text):
            self._broad[text] = self._broad.get(text) or (is_argument and bool(kind or glob.has_magic(text)))
            if self._is_opaque:
                self._expand(text)
        elif is_argument and not kind:
            self._words.append(text)

    def name_among(self, texts: Collection[str]) -> None:
        """Note the texts in a container. Its files count unless the call is seen to choose among them."""
        if self._is_opaque:
            for text in texts:
                self.name(text)
        else:
            self._containers.append(texts)

    def lose_sight(self) -> None:
        """Note that the call can open files unseen, in a subprocess or a native library. All that it names counts."""
        with self._lock:
            if not self._is_opaque:
                self._is_opaque = True
                for name in [*self._named]:
                    self._name_companions(name)
                for text in [*self._broad]:
                    self._expand(text)
                while self._containers:
                    self.name_among(self._containers.pop())
                for state in [*self._inputs.values()]:
                    self._expand_listing(state)

    def _name_companions(self, name: str) -> list[str]:
        """Note the files that native code opens along with a file, and return them."""
        found = companions_of(name)
        for each in found:
            if each not in self._named:
                self._named[each] = self._state(each, "content")
        return found

    def _expand(self, text: str) -> None:
        """Note the files that a text can stand for, without reading them yet."""
        if (name := self._name(text, own=True)) is None or name in self._stamps:
            return
        files: Iterable[str]
        if os.path.isdir(text):
            files = (os.path.join(name, each) for each in files_below(text))
        elif glob.has_magic(text):
            files = matches_of(text, hidden=True) if "**" not in text or has_separator(text.partition("*")[0]) else ()
        else:
            self._named.setdefault(name, FileState(name, "content", kind_of(status_of(text))))
            self._name_companions(name)
            if has_separator(text) and "." not in os.path.basename(text):  # It can be the start of an f-string.
                self._expand(glob.escape(text) + "*")
            return
        stamps = self._stamps_of(islice(files, _MOST_FILES + 1))
        is_large = len(stamps) > _MOST_FILES or sum(stamp[0] for stamp in stamps.values()) > _MOST_BYTES
        self._stamps[name] = None if is_large else stamps

    def _expand_listing(self, state: FileState) -> None:
        if state.aspect in ("names", "matches", "all matches"):
            self._expand(self._place(state.path))

    # --- the result ---

    def close(self) -> Observed:
        """Return the inputs and outputs of the call, which has ended."""
        with self._lock:
            self.is_open = False
            seen = self._used_files()
            self._settle_containers()
            self._settle_broad()
            self._settle_named()
            self._settle_logs()
            self._settle_resets()
            if self.native_readers and self._used_files() == seen:
                self.untracked[f"the files that {' or '.join(self.native_readers)} opens"] = None
            for text, path in self._declared.items():
                if not os.path.lexists(self._place(path)) and not self._has_matches(path):
                    self.untracked[_matches_nothing(text)] = None
            gone = {name for name in self._created - self._cleared if not os.path.lexists(self._place(name))}
            inside = tuple(name + os.sep for name in gone)
            states = [each for each in [*self._inputs.values()] if self._is_input(each)] + self._output_states()
            states = [each for each in states if each.path not in gone and not each.path.startswith(inside)]
            written = {self._absolute(name) for name in [*self._changed]}
            if len(_written) > _MOST_OUTPUTS:
                _written.clear()
            _written.update(written)
            for state in states:
                if not state.is_output:
                    self._check_input(state, written)
            if self.asked_directory and any(os.path.isabs(each.path) for each in states):
                states.append(FileState(self._directory, "directory", "here"))
            files = tuple([state.converted(escaped) for state in states])
            untracked = tuple(map(readable, [*self.untracked]))
            disturbed = tuple(map(readable, self._disturbed))
            return Observed(files, untracked, self.problem and readable(self.problem), disturbed)

    def _used_files(self) -> set[str]:
        inputs = [each.path for each in [*self._inputs.values()] if each.aspect == "content" and each.value]
        return {*inputs, *self._changed} if self.native_readers else set()

    def _has_matches(self, pattern: str) -> bool:
        name = self._name(pattern, own=True)
        state = None if name is None else self._inputs.get((name, "all matches"))
        return name is None or (state is not None and bool(state.names or self._state(name, "all matches").names))

    def _is_own_output(self, name: str) -> bool:
        """Whether an earlier call of this step has created a path. A change of it is then the work of this call."""
        return name in self._earlier_outputs or is_output(self._writer(name), self._place(name))

    def _add_unseen_output(self, name: str) -> None:
        self._changed[name], self._trees[name] = Effect.REPLACED, {}
        note_output(self._writer(name), self._place(name))

    def _settle_containers(self) -> None:
        opened = {self._absolute(name) for name, aspect in [*self._inputs] if aspect == "content"}
        for texts in self._containers:
            if not opened or opened.isdisjoint(map(self._absolute, texts)):
                # Settings that all steps share often name the output of the last one.
                for text in [text for text in texts if os.access(text, os.F_OK)]:
                    if self._absolute(text) not in _written:
                        self.name(text)

    def _settle_broad(self) -> None:
        """Count all files of a named folder or pattern, unless the call was seen to choose among them."""
        if not self._stamps and not any(self._broad.values()):
            return
        used = [name for name, aspect in [*self._inputs] if aspect == "content" or not self._is_opaque]
        seen = {self._absolute(name) + os.sep for name in (*used, *self._changed, *self._certain)}

        def is_entered(name: str) -> bool:
            folder = self._absolute(name) + os.sep
            return any(each.startswith(folder) for each in seen)

        for text in [text for text, counts in self._broad.items() if counts and not is_entered(text)]:
            self._expand(text)
        for name, before in self._stamps.items():
            if is_entered(name) or not seen.isdisjoint(self._absolute(each) + os.sep for each in before or ()):
                continue
            if before is None:
                self.untracked[f"the files in {name}"] = None
                continue
            is_folder = os.path.isdir(self._place(name))
            if is_folder and self._is_opaque and self._is_own_output(name) and self._stamps_of(before) != before:
                self._add_unseen_output(name)
                continue
            listing = self._add(name, "tree" if is_folder else "all matches")
            paths = [os.path.join(name, each) for each in listing.names] if is_folder else listing.names
            for path in sorted({*self._stamps_of(paths), *before}):
                state = self._add(path, "content")
                stamp = before.get(path)
                if stamp is None or stamp != self._stamps_of([path]).get(path):
                    was = stamp and known_digest(self._place(path), stamp)
                    if was != state.value:
                        self._note_disturbed(path)

    def _settle_named(self) -> None:
        """Decide for each named file whether it is an input or an output."""
        for text in self._words if self._is_opaque else ():
            if status_of(self._place(text)) is not None and (name := self._name(text, own=True)) is not None:
                self._named.setdefault(name, FileState(name, "content", ""))
        known = {self._absolute(name) for name, aspect in [*self._inputs] if aspect == "content"}
        known.update(map(self._absolute, self._changed))
        for name, before in self._named.copy().items():
            if self._absolute(name) in known:
                continue
            is_used = self._is_opaque or name in self._certain
            now = self._state(name, "content")
            is_touched = (now.value, now.stamp) != (before.value, before.stamp)
            if is_used and is_touched and (not before.value or self._is_own_output(name)):
                self._add_unseen_output(name)
            elif now.value == before.value:
                self._inputs[name, "content"] = now
            elif before.value:
                remedy = ". If the step only writes this file, delete it once" if is_used else ""
                self._note_disturbed(name, remedy)

    def _settle_logs(self) -> None:
        """Take `if not exists(path): write(header)` for a part of the append that follows it.

        If that test counted, the first item of a batch would append again.
        """
        for name, effect in self._changed.copy().items() if self.path_tests.may_begin_logs else ():
            was_empty = name in self._created or self._starts.get(name) == 0
            if was_empty and name in self._beyond_headers:
                continue
            is_begun = name in self._created and self._was_tested(name)
            if effect is Effect.REPLACED and is_begun and not self._rereads:
                self._changed[name] = Effect.APPENDED
                self._starts[name] = 0
            if self._changed[name] is Effect.APPENDED:
                for aspect in ("kind", "size", "time"):
                    self._inputs.pop((name, aspect), None)

    def _settle_resets(self) -> None:
        """Take `if exists(folder): rmtree(folder)` for a removal, also if the call has found no folder."""
        for name in self._created.copy() if self.path_tests.may_reset_folders else ():
            if (name in self._resettable or self.path_tests.tries_to_create) and os.path.isdir(self._place(name)):
                self._removed.add(name)

    def _was_tested(self, name: str) -> bool:
        return (name, "kind") in self._inputs and name not in self._probed

    def _is_input(self, state: FileState) -> bool:
        if state.aspect != "kind":
            return True
        if state.path in self._probed:
            return state.value not in (FOLDER, FILE) and state.path not in self._changed
        # Otherwise, a step that creates its folder if it is missing would run twice.
        return state.path not in self._changed or not os.path.isdir(self._place(state.path))

    def _output_states(self) -> list[FileState]:
        """Return what must still be true for a hit."""
        found: dict[str, FileState] = {}
        for name, effect in self._changed.copy().items():
            place = self._place(name)
            kind = kind_of(status_of(place))
            if kind == FOLDER and name in self._trees:
                now = self._stamps_of(os.path.join(name, each) for each in files_below(place))
                for path in [path for path, stamp in now.items() if self._trees[name].get(path) != stamp]:
                    found[path] = self._state(path, "content", wait=False)
            is_new = self._was_removed(name)  # Then all that the path has now is the work of this call.
            is_export = effect is Effect.APPENDED and name in self._exported
            hit = POLICY[Effect.REPLACED if is_new else Effect.EXPORTED if is_export else effect].hit
            if kind == FILE and hit is Hit.NEVER:
                self.problem = self.problem or f"the step appends to {name}, which a cached result would not do"
            if kind == FILE and hit in (Hit.WHILE_CONTAINED, Hit.NEVER):
                found[name] = replace(appended_state(place, self._starts[name]), path=name)
            elif kind == FILE and hit is Hit.WHILE_UNCHANGED:
                found[name] = self._state(name, "content", wait=False)
            elif kind == FOLDER and is_new:
                found[name] = self._state(name, "names")
            elif kind != OTHER:
                found[name] = self._state(name, "kind")
        return [replace(state, is_output=True) for state in found.values()]

    def _was_removed(self, name: str) -> bool:
        """Whether the call has removed a file, or a folder above it."""
        return not self._removed.isdisjoint((name, *map(str, PurePath(name).parents)))

    def _check_input(self, state: FileState, written: set[str]) -> None:
        """Note how an input has changed while the call ran, unless a later check is sure to notice it."""
        place = self._place(state.path)
        is_written = self._absolute(state.path) in written
        if state.stamp is not None and not is_written:
            # Not by its content: the file may have been changed and restored.
            if (status := status_of(place)) is None or stamp_of(status) != state.stamp:
                self._note_disturbed(state.path)
            return
        if state.aspect in ("matches", "all matches") and place != state.path:
            return
        changes = changes_of(state, place)
        if is_written and state.aspect == "content" and (changes or self._changed.get(state.path) is Effect.APPENDED):
            self.problem = self.problem or f"the step changes {state.path}, which it also reads"
            self._disturbed[state.path] = None
        for change in changes:
            if self._absolute(change.path) not in written:
                self._note_disturbed(change.path)

    def _note_disturbed(self, name: str, remedy: str = "") -> None:
        self.problem = self.problem or f"{name} changed while the step ran{remedy}"
        self._disturbed[name] = None

    # --- paths ---

    def _add(self, name: str, aspect: Aspect) -> FileState:
        state = self._inputs.get((name, aspect))
        if state is None:
            state = self._inputs.setdefault((name, aspect), self._state(name, aspect))
            if self._is_opaque and self.is_open:
                self._expand_listing(state)
        if self.memoized and self.is_open and not (aspect == "kind" and name in self._probed):
            for code in (None, *[frame.f_code for frame, _ in traceback.walk_stack(sys._getframe())]):
                for inputs in self.memoized.get(code, ()):
                    inputs[name, aspect] = state
        return state

    def _state(self, name: str, aspect: Aspect, *, wait: bool = True) -> FileState:
        place = self._place(name)
        if place != name and aspect in ("matches", "all matches"):
            names = matches_of(name, hidden=aspect == "all matches", root=self._directory)
            return FileState(name, aspect, PATTERN, names=names)
        state = state_of(place, aspect, wait=wait)
        return state if state.path == name else replace(state, path=name)

    def _stamps_of(self, names: Iterable[str]) -> dict[str, Stamp]:
        found = [(name, status_of(self._place(name))) for name in names]
        return {name: stamp_of(status) for name, status in found if status is not None and kind_of(status) == FILE}

    def _place(self, name: str) -> str:
        """Return the path that leads to a recorded file now."""
        is_same = working_directory() == self._directory or _URL.match(name)
        return name if is_same else os.path.join(self._directory, name)


def _with_literal_folders(pattern: str) -> str:
    """Escape the leading folders of a pattern that exist under their names, such as `Sales [2024]`."""
    if not glob.has_magic(pattern) or os.path.lexists(pattern):
        return pattern
    folder = os.path.dirname(pattern)
    while glob.has_magic(folder) and not os.path.isdir(folder) and folder != os.path.dirname(folder):
        folder = os.path.dirname(folder)
    return glob.escape(folder) + pattern[len(folder) :]


def _matches_nothing(text: str) -> str:
    return f"{text}, which matches no file"

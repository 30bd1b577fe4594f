"""The record of what one call does with files, and the rules that make inputs and outputs of it.

An input is recorded before the call reads it, and checked when the call has ended. An output is recorded at the end.
"""

from __future__ import annotations

import glob
import os
import re
import sys
import traceback
from collections.abc import Callable, Collection, Hashable, Iterable
from contextlib import suppress
from itertools import islice
from pathlib import PurePath
from types import CodeType
from typing import Literal

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.protocol.file_states import Aspect, FileState, Observed, Stamp, escaped, readable
from mpreg_lab.system.paths import SEPARATORS, from_url, has_separator, is_never_data, is_of_system

from .appends import Filled, is_export_of_statement
from .companions import companions_of
from .digests import databases, is_in_store, is_output, known_digest, note_output, stamp_of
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
CHANGED = " changed while the step ran"
"""It follows a path in `Observed.problem`."""
Inputs = dict[tuple[str, Aspect], FileState]
Writing = Literal["content", "kind", "log", "tree"]
"""What counts of an output: its content; only that it exists, also for a log that grows; or the new files below it."""
_EXISTS = ("kind", "log")

_MOST_FILES, _MOST_BYTES = 10_000, 4 << 30
"""The limits for a folder or pattern that a step names, but is not seen to read."""
_NO_NAME = ".~*? " + SEPARATORS
_URL = re.compile(r"(?:[a-zA-Z][\w+.-]+::)*[a-zA-Z][\w+.-]+://")
"""It can be a chain of fsspec, such as `simplecache::s3://bucket`."""

_MOST_OUTPUTS = 100_000
_written: set[str] = set()
"""The outputs of the calls in this process."""


class Ledger:
    """What a call has done with files so far. Any thread can add to it.

    Methods take paths as the call has given them. `own` says that the code of the user has done so, and no library.

    Args:
        writer: Returns what identifies the call as the writer of a path, also after its code or its inputs change.
        outputs: The paths that an equal call has written.

    Attributes:
        is_open: Whether the call is still running.
        untracked: See `Observed`.
        problem: See `Observed`.
        asked_directory: Whether the call has asked for the working directory, for example to make a path absolute.
        native_readers: The libraries with which the call opens files unseen. They are marked unless it names a file.
        memoized: Receives the inputs that are added while one of these functions is running. None: at any time.
        readings: The paths and the ways of looking at them that would add nothing, until something else happens.
        filled: Receives the files that the call has created by appending. None: other calls may have added to them.
    """

    sees_shared_caches = True
    """Whether it receives the operations of `joblib.Memory` on its files."""

    def __init__(self, writer: Callable[[str], str], outputs: Collection[str] = ()) -> None:
        self._writer, self._earlier_outputs = writer, outputs
        self._declared: dict[str, str] = {}  # the declared paths, and what stands for them
        self.is_open = True
        self.untracked: dict[str, None] = {}
        self.problem: str | None = None
        self.asked_directory = False
        self.native_readers: list[str] = []
        self.memoized: dict[CodeType | None, list[Inputs]] = {}
        self.readings: set[Hashable] = set()
        self.filled: list[Filled] | None = None
        self._directory = working_directory()
        self._inputs: Inputs = {}
        self._outputs: dict[str, Writing] = {}
        self._named: dict[str, FileState] = {}  # files that the call may read or write unseen
        self._certain: set[str] = set()  # those that it does
        self._probed: set[str] = set()  # paths whose existence only libraries have tested
        self._containers: list[Collection[str]] = []
        self._broad: dict[str, bool] = {}  # texts that can be folders or patterns, and whether they count in any case
        self._stamps: dict[str, dict[str, Stamp] | None] = {}  # the files of these; None: too many
        self._trees: dict[str, dict[str, Stamp]] = {}  # the files in folders that are written, before that
        self._created: set[str] = set()
        self._exports: set[str] = set()  # files to which statements append data
        self._removed: set[str | None] = set()
        self._cleared: set[str] = set()  # paths that the call only removes, and that can exist in the next run
        self._words: list[str] = []  # arguments such as "site", which are paths only if the call creates them
        self._is_opaque = False
        self._lock = runtime.RLock()

    # --- what the call is seen to do ---

    def read(self, path: str, *, own: bool = False) -> None:
        """Note that a file is about to be read."""
        if (name := self._name(path, own=own)) is not None and self._outputs.get(name, "kind") in _EXISTS:
            state = self._add(name, "content")
            if state.value == OTHER:
                self.untracked[f"the pipe or device {name}"] = None

    def knows_all_about(self, path: str) -> bool:
        """Whether no further way of looking at a path adds anything, so that its origin does not matter."""
        return False

    def forget_readings(self) -> None:
        """Let the next look at each path count. Call it if files may have changed."""
        self.readings = set()

    def read_all(self, path: str, *, own: bool = False) -> None:
        """Note that a file, all files below a folder or all matches of a pattern are about to be read."""
        if _URL.match(path) and not path.startswith("file:"):
            self.untracked[NETWORK] = None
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
        """Note that a database is about to be opened."""
        if (status := status_of(path)) is not None:
            databases.add(status.st_ino)
        self.read(path, own=True)
        for log in (f"{path}-wal", f"{path}.wal"):
            self.read(log, own=True)

    def look(self, path: str, aspect: Aspect, *, own: bool = False) -> tuple[str, ...]:
        """Note that a folder is listed, a pattern is expanded, or a status is read. Return the names that it has."""
        if (name := self._name(path, own=own)) is None or (name in self._outputs and aspect != "names"):
            return ()
        if aspect == "kind" and own:
            self._probed.discard(name)
        elif aspect == "kind" and (name, aspect) not in self._inputs:
            self._probed.add(name)
            self.name(path, own=False)  # Libraries test a file before their native code opens it.
        return self._add(name, aspect).names

    def write(self, path: str, what: Writing = "content", *, own: bool = False) -> None:
        """Note that a path is about to be written, created or removed."""
        self.forget_readings()
        if _URL.match(path):
            self.untracked[NETWORK] = None
        elif (name := self._name(path, own=own)) is not None:
            with self._lock:
                if name not in self._outputs and not os.path.lexists(path):
                    self._created.add(name)
                self._cleared.discard(name)
                if what == "tree" and name not in self._trees:
                    self._trees[name] = self._stamps_of(os.path.join(name, each) for each in files_below(path))
                if what == "tree" or self._outputs.get(name, "kind") in (_EXISTS if what == "content" else ("kind",)):
                    self._outputs[name] = what
            if what == "log" and self._outputs[name] == "log" and is_export_of_statement():
                self._exports.add(name)

    def remove(self, path: str, *, own: bool = False) -> None:
        """Note that a file or a folder is about to be removed."""
        name = self._name(path, own=own)
        was_created = name in self._created
        self.write(path, "kind", own=own)
        self._removed.add(name)
        if own and name is not None and not was_created:
            self._cleared.add(name)

    def run_program(self, words: list[str]) -> None:
        """Note that a program is about to start, with the words of its command."""
        self.lose_sight()
        for word in words:
            self.name(word, own=not os.path.isabs(word) or not os.access(word, os.X_OK) or os.path.isdir(word))
        self.untracked[SUBPROCESS] = None

    def move(self, source: str, target: str) -> None:
        """Note that a file or a folder is about to be renamed."""
        if self._name(source, own=True) not in self._created:
            self.read_all(source)
        self.write(source, "kind")
        self.write(target, "tree")

    def use(self, path: str) -> None:
        """Note that a path is about to be read or written in a way that cannot be seen."""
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

    def seen(self) -> Inputs:
        """Return the inputs so far, without the outputs of the call and the paths that only libraries have tested."""
        found = self._inputs.copy().items()
        return {key: each for key, each in found if each.path not in self._outputs and self._is_input(each)}

    def unread(self) -> Inputs:
        """Return the files that the call names, but was not seen to use."""
        named = {(name, state.aspect): state for name, state in self._named.copy().items() if name not in self._outputs}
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
            if self.native_readers and self._used_files() == seen:
                self.untracked[f"the files that {' or '.join(self.native_readers)} opens"] = None
            for text, path in self._declared.items():
                if not os.path.lexists(self._place(path)) and not self._has_matches(path):
                    self.untracked[_matches_nothing(text)] = None
            gone = {name for name in self._created - self._cleared if not os.path.lexists(self._place(name))}
            inside = tuple(name + os.sep for name in gone)
            states = [each for each in [*self._inputs.values()] if self._is_input(each)] + self._output_states()
            states = [each for each in states if each.path not in gone and not each.path.startswith(inside)]
            written = {self._absolute(name) for name in [*self._outputs]}
            if len(_written) > _MOST_OUTPUTS:
                _written.clear()
            _written.update(written)
            for state in states:
                if not state.is_output and self.problem is None:
                    self.problem = self._disturbed(state, written)
            self._settle_appends(gone)
            if self.asked_directory and any(os.path.isabs(each.path) for each in states):
                states.append(FileState(self._directory, "directory", "here"))
            files = tuple([state.converted(escaped) for state in states])
            return Observed(files, tuple(map(readable, [*self.untracked])), self.problem and readable(self.problem))

    def _settle_appends(self, gone: Collection[str]) -> None:
        for name, what in self._outputs.copy().items():
            if what != "log" or name in gone or self._was_removed(name):
                continue
            if self.filled is not None and name in self._created:
                state = self._state(name, "content", wait=False).converted(escaped)
                self.filled.append(Filled(state, is_export=name in self._exports))
            elif name in self._exports:
                self.problem = self.problem or f"the step appends to {name}, which a cached result would not do"

    def _used_files(self) -> set[str]:
        inputs = [each.path for each in [*self._inputs.values()] if each.aspect == "content" and each.value]
        return {*inputs, *self._outputs} if self.native_readers else set()

    def _has_matches(self, pattern: str) -> bool:
        name = self._name(pattern, own=True)
        state = None if name is None else self._inputs.get((name, "all matches"))
        return name is None or (state is not None and bool(state.names or self._state(name, "all matches").names))

    def _is_own_output(self, name: str) -> bool:
        """Whether an earlier call of this step has created a path. A change of it is then the work of this call."""
        return name in self._earlier_outputs or is_output(self._writer(name), self._place(name))

    def _add_unseen_output(self, name: str) -> None:
        self._outputs[name], self._trees[name] = "tree", {}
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
        seen = {self._absolute(name) + os.sep for name in (*used, *self._outputs, *self._certain)}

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
                    self.problem = self.problem or (None if was == state.value else _changed(path))

    def _settle_named(self) -> None:
        """Decide for each named file whether it is an input or an output."""
        for text in self._words if self._is_opaque else ():
            if status_of(self._place(text)) is not None and (name := self._name(text, own=True)) is not None:
                self._named.setdefault(name, FileState(name, "content", ""))
        known = {self._absolute(name) for name, aspect in [*self._inputs] if aspect == "content"}
        known.update(map(self._absolute, self._outputs))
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
                self.problem = self.problem or _changed(name) + remedy

    def _is_input(self, state: FileState) -> bool:
        if state.aspect != "kind":
            return True
        if state.path in self._probed:
            return state.value not in (FOLDER, FILE) and state.path not in self._outputs
        # Otherwise, a step that creates its folder if it is missing would run twice.
        return state.path not in self._outputs or not os.path.isdir(self._place(state.path))

    def _output_states(self) -> list[FileState]:
        found: dict[str, FileState] = {}
        for name, what in self._outputs.copy().items():
            status = status_of(self._place(name))
            kind = kind_of(status)
            if kind == FOLDER and what == "tree":
                now = self._stamps_of(os.path.join(name, each) for each in files_below(self._place(name)))
                for path in [path for path, stamp in now.items() if self._trees[name].get(path) != stamp]:
                    found[path] = self._state(path, "content", wait=False)
            if kind != OTHER:
                # A call that removes a file before it appends to it has written all of it.
                is_whole = what not in _EXISTS or (name in self._exports and self._was_removed(name))
                found[name] = self._state(name, "content" if kind == FILE and is_whole else "kind", wait=False)
                if status is not None and what == "log" and not is_whole and self._was_removed(name):
                    # Other steps may add to it, so its content must not outdate the call. See `appended_data`.
                    found[name] = replace(found[name], stamp=stamp_of(status))
        return [replace(state, is_output=True) for state in found.values()]

    def removed_paths(self) -> list[str]:
        """Return the files and folders that the call has removed, even if it has created them again."""
        return sorted(map(readable, filter(None, self._removed.copy())))

    def _was_removed(self, name: str) -> bool:
        """Whether the call has removed a file, or a folder above it."""
        return not self._removed.isdisjoint((name, *map(str, PurePath(name).parents)))

    def _disturbed(self, state: FileState, written: set[str]) -> str | None:
        """Return how an input has changed while the call ran, unless a later check is sure to notice it."""
        place = self._place(state.path)
        is_written = self._absolute(state.path) in written
        if state.stamp is not None and not is_written:
            # Not by its content: the file may have been changed and restored.
            status = status_of(place)
            return None if status is not None and stamp_of(status) == state.stamp else _changed(state.path)
        if state.aspect in ("matches", "all matches") and place != state.path:
            return None
        changes = changes_of(state, place)
        is_changed = bool(changes) or self._outputs.get(state.path) == "log"
        if is_changed and is_written and state.aspect == "content":
            return f"the step changes {state.path}, which it also reads"
        others = [change.path for change in changes if self._absolute(change.path) not in written]
        return _changed(others[0]) if others else None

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

    def _name(self, path: str, *, own: bool) -> str | None:
        """Return the path under which a file is recorded. None if it is no data of the user."""
        if not path or "\0" in path:
            return None
        # Not `normpath`: "link/.." is not the folder that contains the link.
        name = os.path.normpath(path) if ".." not in path else path
        if not os.path.isabs(name) and (directory := working_directory()) != self._directory:
            name = os.path.join(directory, name)
            with suppress(ValueError):  # It is on another drive.
                name = os.path.relpath(name, self._directory)
        absolute = self._absolute(name) + os.sep
        if is_never_data(absolute) or is_in_store(absolute):
            return None
        is_near = not os.path.isabs(name) or is_of_system(os.path.normcase(self._directory + os.sep))
        return name if own or is_near or not is_of_system(absolute) else None

    def _absolute(self, name: str) -> str:
        """Return the form in which paths are compared."""
        return os.path.normcase(os.path.normpath(os.path.join(self._directory, name)))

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


def _changed(path: str) -> str:
    return path + CHANGED

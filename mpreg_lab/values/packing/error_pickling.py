"""Pickle exceptions with their notes, tracebacks and causes.

An exception is pickled in three parts: the exception alone, which is loaded once for verification before it is sent;
the text for a RemoteError in case loading fails; and the notes, traceback, cause and context, which are set afterwards.
"""

from __future__ import annotations

import functools
import io
import pickle
from collections.abc import Callable, Generator
from types import CodeType, TracebackType
from typing import Any

from mpreg_lab.errors import RemoteError
from mpreg_lab.values.copies.reducers import set_chain, set_exception_state
from mpreg_lab.values.unpickling import Packed, loads

from .code_pickling import code_pickler
from .http_errors import sendable_parts


def message_of(error: BaseException) -> str:
    """Return the message of an exception, even if its class raises an error."""
    if isinstance(error, BaseExceptionGroup):
        return error.message
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - runs code of the exception's class
        return "(its message cannot be read)"


def notes_of(error: BaseException) -> list[str]:
    """Return the notes of an exception. Notes that are not strings are omitted."""
    notes = getattr(error, "__notes__", None)
    return [note for note in notes if isinstance(note, str)] if isinstance(notes, list) else []


def add_note(error: BaseException, note: str) -> None:
    """Add a note unless it exists already. Also works for classes that forbid changes (frozen dataclasses)."""
    notes = notes_of(error)
    if note not in notes:
        BaseException.__setattr__(error, "__notes__", [*notes, note])


def pack_error(error: BaseException) -> Packed:
    """Pickle an exception. One that cannot be pickled becomes a RemoteError."""
    try:
        return (_dump_error(error, set()), ())
    except Exception:  # noqa: BLE001 - for example, too many causes; an error must always be sent
        return (_dump_error(_stand_in(error), set()), ())


def _dump_error(value: Any, under_way: set[int]) -> bytes:
    out = io.BytesIO()
    _error_pickler()(out, under_way).dump(value)
    return out.getvalue()


@functools.cache
def _error_pickler() -> Callable[[io.BytesIO, set[int]], pickle.Pickler]:
    class ErrorPickler(code_pickler()):  # type: ignore[misc]
        """Pickles exceptions at any depth in the form described above."""

        def __init__(self, out: io.BytesIO, under_way: set[int]) -> None:
            super().__init__(out, 5)
            self._under_way = under_way
            """Exceptions that are currently being pickled, because an exception can contain itself."""

        def reducer_override(self, obj: Any) -> Any:
            if isinstance(obj, BaseException):
                return _reduce_error(obj, self._under_way)
            if obj is _load_error or obj is _set_state:
                return NotImplemented  # Finding out that they can be imported takes longer than pickling them.
            return super().reducer_override(obj)

    return ErrorPickler


def _reduce_error(error: BaseException, under_way: set[int]) -> tuple[Any, ...]:
    text = message_of(error)
    blob = b"" if id(error) in under_way else _blob(error, under_way)
    state = (
        notes_of(error),
        _frames(error.__traceback__),
        error.__cause__,
        error.__context__,
        error.__suppress_context__,
    )
    return _load_error, (blob, type(error).__name__, text), state, None, None, _set_state


def _blob(error: BaseException, under_way: set[int]) -> bytes:
    """Pickle the exception without the attributes that are set afterwards. Empty if it cannot be restored."""
    under_way.add(id(error))
    try:
        blob = _dump_error(sendable_parts(error), under_way)
        return blob if type(_from_parts(*loads((blob, ())))) is type(error) else b""
    except Exception:  # noqa: BLE001 - runs code of the exception's class
        return b""
    finally:
        under_way.discard(id(error))


def _from_parts(make: Any, args: Any, state: Any) -> BaseException:
    error: BaseException = make(*args)
    set_exception_state(error, state)
    return error


def _load_error(blob: bytes, type_name: str, text: str) -> BaseException:
    try:
        return _from_parts(*loads((blob, ()))) if blob else RemoteError(text, type_name=type_name)
    except Exception:  # noqa: BLE001 - the class cannot be imported here, or its code fails
        return RemoteError(text, type_name=type_name)


def _set_state(error: BaseException, state: tuple[list[str], Any, Any, Any, bool]) -> None:
    notes, frames, cause, context, suppress_context = state
    set_chain(error, cause, context, suppress_context, _traceback(frames))
    if notes:
        BaseException.__setattr__(error, "__notes__", notes)


def reduce_contained_error(error: BaseException) -> tuple[Any, ...]:
    """Take apart an exception that is a part of a value. Its causes become RemoteErrors if they cannot be pickled."""
    make, args, state = sendable_parts(error)
    causes = error.__cause__, error.__context__
    blob = b"" if causes == (None, None) else _dump_error(causes, {id(error)})
    chain = blob, error.__suppress_context__, _frames(error.__traceback__)
    return make, args, (state, *chain), None, None, _set_contained_state


def _set_contained_state(error: BaseException, state: tuple[Any, bytes, bool, list[_FrameText]]) -> None:
    attributes, blob, suppress_context, frames = state
    set_exception_state(error, attributes)
    cause, context = loads((blob, ())) if blob else (None, None)
    set_chain(error, cause, context, suppress_context, _traceback(frames))


def _stand_in(error: BaseException) -> RemoteError:
    remote = RemoteError(message_of(error), type_name=type(error).__name__)
    for note in notes_of(error):
        remote.add_note(note)
    return remote.with_traceback(error.__traceback__)


_MOST_FRAMES = 100
_FrameText = tuple[str, str, int, int, str]
"""File name, function, its first line, line, module."""


def _frames(traceback: TracebackType | None) -> list[_FrameText]:
    frames: list[_FrameText] = []
    while traceback is not None:
        code = traceback.tb_frame.f_code
        module = str(traceback.tb_frame.f_globals.get("__name__", "?"))
        frames.append((code.co_filename, code.co_name, code.co_firstlineno, traceback.tb_lineno, module))
        traceback = traceback.tb_next
    # For infinite recursion, the first and last frames are sufficient.
    return frames if len(frames) <= _MOST_FRAMES else frames[: _MOST_FRAMES // 2] + frames[-_MOST_FRAMES // 2 :]


_STUB = compile("raise NotImplementedError", "", "exec")


def _stub(file_name: str, function: str, first_line: int, line: int) -> CodeType:
    """Return code that raises NotImplementedError in this line, at an unknown position."""
    # One entry for each instruction: no columns, and the distance to the line of the previous one. See
    # InternalDocs/code_objects.md of CPython.
    start, distance = 0x80 | 13 << 3, abs(line - first_line) << 1 | (line < first_line)
    table = bytearray([start])
    while distance > 63:
        table.append(distance & 63 | 64)
        distance >>= 6
    table.append(distance)
    table += bytes([start, 0]) * (len(_STUB.co_code) // 2 - 1)
    return _STUB.replace(
        co_filename=file_name,
        co_name=function,
        co_qualname=function,
        co_firstlineno=first_line,
        co_linetable=bytes(table),
    )


def _traceback(frames: list[_FrameText]) -> TracebackType | None:
    """Create a traceback with these frames.

    Python links each frame to its caller, and the exception would keep all variables of our callers alive. The frames
    are created by a generator, as the link from a suspended generator to its caller is removed. They must keep the
    generator, whose end would restore the link.
    """
    if not frames:
        return None
    builder = _build_traceback(frames)
    next(builder)
    return builder.send(builder)


def _build_traceback(frames: list[_FrameText]) -> Generator[TracebackType | None, Any]:
    builder = yield None
    built: list[TracebackType | None] = [None]
    for file_name, function, *lines, module in reversed(frames):
        first_line, line = lines[0], lines[-1]  # Early stores lack the first line.
        names = {"__file__": file_name, "__name__": module, "__builder__": builder}
        try:
            exec(_stub(file_name, function, first_line, line), names)  # noqa: S102
        except NotImplementedError as error:
            traceback = error.__traceback__
            assert traceback is not None
            assert traceback.tb_next is not None
            # IPython hangs on an instruction offset that does not exist, such as -1.
            built.append(TracebackType(built.pop(), traceback.tb_next.tb_frame, traceback.tb_next.tb_lasti, line))
            del traceback
    del builder, names
    yield built.pop()

"""Encode messages as JSON or binary frames, and split large frames into chunks. See docs/internals/protocol.md."""

from __future__ import annotations

import math
import mmap
import re
import struct
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Any, Literal, NamedTuple, TypeVar

import msgspec
from msgspec.structs import force_setattr

from mpreg_lab.errors import ProtocolError, RemoteError, UnserialisableResultError
from mpreg_lab.types import Frame
from mpreg_lab.values.payload import CannotTravelError, Payload, message_of, notes_of
from mpreg_lab.values.shared_memory import pieces
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.steps.output_codec import unmarked_json
from mpreg_lab.workflow.steps.text import whole

from .messages import Calls, Message, Submit

_T = TypeVar("_T")


def encode(message: Message, *, text: bool) -> Frame:
    """Encode a message as JSON if `text` is true, otherwise as a binary frame. Raises UnserialisableResultError if a
    value cannot be encoded. The message names it.
    """
    if text:
        return _encoded(_text, message)
    found = _encoded(_binary, message)
    return bytes(found[0]) if len(found) == 1 else b"".join(found)


def parts(message: Message) -> list[bytes | memoryview]:
    """Encode a message as the parts of a binary frame, without copying large values. Raises UnserialisableResultError
    if a value cannot be encoded. The message names it.
    """
    return _encoded(_binary, message)


def _text(message: Message) -> str:
    text = _json_encoder.encode(message).decode()
    # Clients that use JSON receive the output of a step as one text.
    return unmarked_json(text) if '"printed"' in text else text


def _binary(message: Message) -> list[bytes | memoryview]:
    writer = _writers.pop() if _writers else _Writer()
    try:
        return writer.parts(message)
    finally:
        _writers.append(writer)


def _encoded(write: Callable[[Message], _T], message: Message) -> _T:
    try:
        return write(message)
    except CannotTravelError as exc:
        raise UnserialisableResultError(str(exc)) from exc
    except OverflowError as exc:
        raise UnserialisableResultError(f"an integer of more than 64 bits cannot be sent: {exc}") from exc
    except UnicodeEncodeError as exc:
        raise UnserialisableResultError(f"a string with surrogates cannot be sent: {exc.object!r:.80}") from exc
    except RecursionError as exc:
        raise UnserialisableResultError("a value is nested too deeply to be sent") from exc


def buffers_in(parts: list[bytes | memoryview]) -> list[bytes | memoryview]:
    """Return the buffers among the parts of a frame."""
    return parts[_FIRST_BUFFER::2]


def without_buffers(parts: list[bytes | memoryview], numbers: Container[int]) -> list[bytes | memoryview]:
    """Return the parts of a frame without the buffers at these positions, and without their padding."""
    return [part for i, part in enumerate(parts, -_FIRST_BUFFER) if i < 0 or i // 2 not in numbers]


class Truncated(NamedTuple):
    """The beginning of a binary frame for which there was no memory."""

    beginning: bytes
    size_bytes: int


def head_bytes(beginning: bytes | bytearray | memoryview) -> int:
    """Return the length of a binary frame without its buffers. Only its first 16 bytes are needed."""
    if len(beginning) < _PREFIX.size:
        return _PREFIX.size
    _, size_bytes, count, _ = _PREFIX.unpack_from(beginning)
    return int(_PREFIX.size + 8 * count + size_bytes)


def decode(frame: Frame | memoryview | Truncated, outside: Mapping[int, memoryview] | None = None) -> Message:
    """Decode a frame. The values of a binary frame are views of it, and are unpickled on access. Raises ProtocolError
    if the frame is invalid.

    Args:
        frame: If it is truncated, its large values are `Payload.missing`.
        outside: The buffers that were left out, by position. They may be longer than necessary.
    """
    try:
        if isinstance(frame, str):
            return _with_arguments(_json_decoder.decode(frame))
        reader = _readers.pop() if _readers else _Reader()
        try:
            return reader.message(frame, outside)
        finally:
            _readers.append(reader)
    except msgspec.ValidationError as exc:
        raise ProtocolError(f"invalid message: {exc}") from exc
    except (msgspec.DecodeError, ValueError) as exc:
        raise ProtocolError(f"invalid frame: {exc}") from exc
    except RecursionError as exc:
        raise ProtocolError("the frame is nested too deeply") from exc


def readable_u(frame: Frame | memoryview) -> str:
    """Return the `u` of a frame that could not be decoded, or an empty string."""
    try:
        if isinstance(frame, str):
            return msgspec.json.decode(frame, type=_OnlyU).u
        return msgspec.msgpack.decode(_head(frame), type=_OnlyU).u
    except msgspec.ValidationError:
        return ""
    except msgspec.DecodeError, ValueError, RecursionError:
        found = _U.search(frame) if isinstance(frame, str) else None
        return found[1] if found else ""


def is_binary(frame: bytes | memoryview) -> bool:
    """Whether a frame is in the binary format of any version. Clients of MPREG also send JSON as bytes."""
    return frame[:1] == _MAGIC[:1]


def read_head(frame: bytes | memoryview, fields: type[_T]) -> _T | None:
    """Return some fields of a binary frame, whose other fields may be invalid. None if they cannot be read."""
    try:
        return msgspec.msgpack.decode(_head(frame), type=fields)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None


class _OnlyU(msgspec.Struct):
    u: str = ""


_U = re.compile(r'"u"\s*:\s*"([^"\\\x00-\x1f]{1,200})"')
"""Finds the `u` in text that is not valid JSON, because the sender waits for a reply."""


# --- binary -------------------------------------------------------------------------------------------------------

_MAGIC = b"\xc1\x01\x00\x00"  # Neither JSON nor msgpack starts with C1. 01 is the version.
_PREFIX = struct.Struct("<4sIII")
"""The magic, the length of the head, the number of buffers, and 0. The lengths of the buffers follow, 8 bytes each,
then the head in msgpack, then the buffers. Zeros pad their starts and the end of the frame to the alignment."""
_ALIGNMENT = 64
_FIRST_BUFFER = 4
"""The position of the first buffer among the parts of a frame. Its padding follows each buffer."""
_INLINE_BYTES = 1024
"""Shorter values are stored in the head, so that thousands of small values need no buffers."""


class _Writer:
    """Encodes one message at a time. Instances are reused, because creating an encoder takes longer than using it."""

    def __init__(self) -> None:
        self._encoder = msgspec.msgpack.Encoder(enc_hook=self._payload)
        self._buffers: list[bytes | memoryview] = []

    def parts(self, message: Message) -> list[bytes | memoryview]:
        buffers = self._buffers = []
        head = self._encoder.encode(message)
        if not buffers:
            return [_PREFIX.pack(_MAGIC, len(head), 0, 0) + head]
        lengths = [len(buffer) for buffer in buffers]
        parts: list[bytes | memoryview] = [
            _PREFIX.pack(_MAGIC, len(head), len(buffers), 0),
            struct.pack(f"<{len(buffers)}Q", *lengths),
            head,
        ]
        parts.append(bytes(-sum(map(len, parts)) % _ALIGNMENT))
        for buffer, length in zip(buffers, lengths, strict=True):
            parts += (buffer, bytes(-length % _ALIGNMENT))
        self._buffers = []
        return parts

    def _payload(self, value: Any) -> Any:
        if type(value) is not Payload:
            raise TypeError(f"a message cannot hold {type(value).__name__}")
        head, buffers = value.pack()
        if not buffers and len(head) <= _INLINE_BYTES:
            return head
        return [self._place(part) for part in (head, *buffers)]

    def _place(self, part: bytes | memoryview) -> bytes | memoryview | int:
        if len(part) <= _INLINE_BYTES:
            return part
        self._buffers.append(part)
        return len(self._buffers) - 1


class _Reader:
    """Decodes one frame at a time. Instances are reused, like those of the writer."""

    def __init__(self) -> None:
        self._decoder = msgspec.msgpack.Decoder(Message, dec_hook=self._payload)
        self._buffers: list[memoryview] = []
        self._missing_bytes = 0

    def message(self, frame: bytes | memoryview | Truncated, outside: Mapping[int, memoryview] | None) -> Message:
        if type(frame) is Truncated:
            head, self._missing_bytes = _head(frame.beginning), frame.size_bytes
        else:
            (head, self._buffers), self._missing_bytes = _split(frame, outside), 0  # type: ignore[arg-type]
        try:
            message: Message = self._decoder.decode(head)
        finally:
            self._buffers = []  # Otherwise the frame would stay in memory until the next one arrives.
        return message

    def _payload(self, _: type, value: Any) -> Payload:
        if type(value) is bytes:
            return Payload.packed(value)
        if type(value) is not list or not value:
            raise ValueError(f"a value must be a pickle or a list of its parts, not {value!r:.40}")
        if self._missing_bytes and int in map(type, value):
            return Payload.missing(self._missing_bytes)
        head, *buffers = map(self._part, value)
        return Payload.packed(head, tuple(buffers))

    def _part(self, part: Any) -> bytes | memoryview:
        if type(part) is bytes:
            return part
        if type(part) is not int or not 0 <= part < len(self._buffers):
            raise ValueError(f"unknown buffer {part!r:.40}")
        return self._buffers[part]


_writers: list[_Writer] = []
_readers: list[_Reader] = []


def _head(frame: bytes | memoryview) -> memoryview:
    """Return the head of a binary frame whose other parts may be invalid."""
    if len(frame) < _PREFIX.size:
        raise ValueError("it is too short")
    _, _, count, _ = _PREFIX.unpack_from(frame)
    return memoryview(frame)[_PREFIX.size + 8 * count : head_bytes(frame)]


def _split(frame: bytes | memoryview, outside: Mapping[int, memoryview] | None) -> tuple[memoryview, list[memoryview]]:
    """Split a binary frame into its head and its buffers."""
    if len(frame) < _PREFIX.size:
        raise ValueError("it is too short")
    magic, size_bytes, count, _ = _PREFIX.unpack_from(frame)
    if magic != _MAGIC:
        raise ValueError("unknown format or version")
    view = memoryview(frame)
    head_at = _PREFIX.size + 8 * count
    at = head_at + size_bytes
    buffers: list[memoryview] = []
    if count and at <= len(frame):
        for length in struct.unpack_from(f"<{count}Q", frame, _PREFIX.size):
            at += -at % _ALIGNMENT
            if outside and len(buffers) in outside:
                buffers.append(outside[len(buffers)][:length])
                continue
            buffers.append(view[at : at + length])
            at += length
        at += -at % _ALIGNMENT
    if at != len(frame):
        raise ValueError(f"it has {len(frame)} bytes instead of {at}")
    return view[head_at : head_at + size_bytes], buffers


# --- text ---------------------------------------------------------------------------------------------------------


def _json_payload(value: Any) -> Any:
    if type(value) is not Payload:
        raise TypeError(f"a message cannot hold {type(value).__name__}")
    return to_json(value.value(), _to_object)


def to_json(value: Any, other: Callable[[Any], Any]) -> Any:
    """Convert a value to JSON types. Raises UnserialisableResultError if it contains an integer of more than 64 bits.

    Args:
        other: Converts all values except lists, strings and finite numbers, also inside lists.
    """
    kind = type(value)
    if kind is str or kind is bool or value is None:
        return value
    if isinstance(value, (list, tuple)):
        return [to_json(item, other) for item in value]
    if isinstance(value, int):
        if not -(1 << 63) <= value < 1 << 64:
            raise _not_json("an integer of more than 64 bits")
        return int(value)
    if isinstance(value, float) and math.isfinite(value):
        return float(value)
    if isinstance(value, str):
        return str.__str__(value)
    if kind.__module__ == "numpy" and getattr(value, "shape", None) == ():
        return to_json(value.item(), other)
    return other(value)


def items_to_json(value: Mapping[Any, Any], other: Callable[[Any], Any]) -> dict[str, Any]:
    """Convert a dict. See `to_json`. Raises UnserialisableResultError if a key is not a string."""
    for key in value:
        if not isinstance(key, str):
            raise _not_json(f"a key of type {type(key).__qualname__}", ": keys are strings")
    return {str.__str__(key): to_json(item, other) for key, item in value.items()}


def no_json_type(value: Any) -> UnserialisableResultError:
    """Return the error for a value that has no JSON form."""
    hint = ": call .tolist()" if hasattr(type(value), "tolist") else ""
    return _not_json(f"a value of type {type(value).__qualname__}", hint)


def _not_json(what: str, hint: str = "") -> UnserialisableResultError:
    return UnserialisableResultError(f"{what} cannot be converted to JSON{hint}")


def _to_object(value: Any) -> dict[str, Any]:
    """Convert a value to an object. Those of types that JSON does not have contain the key "$"."""
    if isinstance(value, dict):
        plain = items_to_json(value, _to_object)
        return {"$": "dict", "items": plain} if "$" in plain else plain
    if isinstance(value, float):
        return {"$": "float", "value": str(float(value))}
    if type(value) is Ref:
        plain = {"$": "ref", "step": value.step, "path": msgspec.to_builtins(value.path)}
        return plain if value.otherwise is None else plain | {"otherwise": value.otherwise}
    if isinstance(value, BaseException):
        return _error_to_plain(value)
    raise no_json_type(value)


def _error_to_plain(error: BaseException) -> dict[str, Any]:
    plain: dict[str, Any] = {
        "$": "error",
        "type": error.type_name if isinstance(error, RemoteError) else type(error).__name__,
        "message": whole(message_of(error)),
    }
    if notes := notes_of(error):
        plain["notes"] = [whole(note) for note in notes]
    if isinstance(error, BaseExceptionGroup):
        plain["errors"] = [_error_to_plain(member) for member in error.exceptions]
    return plain


class _Float(msgspec.Struct, tag_field="$", tag="float"):
    value: Literal["nan", "inf", "-inf"]


class _Dict(msgspec.Struct, tag_field="$", tag="dict"):
    items: dict[str, Any]


class _Error(msgspec.Struct, tag_field="$", tag="error"):
    type: str
    message: str
    notes: list[str] = []
    errors: list[_Error] = []


def _payload_of_json(_: type, value: Any) -> Payload:
    return Payload(_from_plain(value))


def _from_plain(value: Any) -> Any:
    kind = type(value)
    if kind is list:
        return [_from_plain(item) for item in value]
    if kind is not dict:
        return value
    if "$" not in value:
        return {key: _from_plain(item) for key, item in value.items()}
    special = msgspec.convert(value, Ref | _Float | _Dict | _Error)
    match special:
        case _Float():
            return float(special.value)
        case _Dict():
            return {key: _from_plain(item) for key, item in special.items.items()}
        case _Error():
            return _error_from_plain(special)
    return special


def _error_from_plain(plain: _Error) -> Exception:
    error: Exception
    if plain.errors:
        error = ExceptionGroup(plain.message, [_error_from_plain(member) for member in plain.errors])
    else:
        error = RemoteError(plain.message, type_name=plain.type)
    for note in plain.notes:
        error.add_note(note)
    return error


def _with_arguments(message: Message) -> Message:
    """Convert the JSON form of arguments, [[...], {...}], to a tuple and a dict."""
    if type(message) is Submit:
        force_setattr(message, "arguments", tuple(map(_arguments, message.arguments)))
    elif type(message) is Calls:
        for chain in message.chains:
            for call in chain.calls:
                force_setattr(call, "arguments", _arguments(call.arguments))
    return message


def _arguments(payload: Payload) -> Payload:
    match payload.value():
        case [list() as args, dict() as kwargs]:
            return Payload((tuple(args), kwargs))
    raise ProtocolError("invalid message: arguments must have the form [[...], {...}]")


_json_encoder = msgspec.json.Encoder(enc_hook=_json_payload)
_json_decoder: msgspec.json.Decoder[Message] = msgspec.json.Decoder(Message, dec_hook=_payload_of_json)


CHUNK_BYTES = 4 << 20
"""The maximum size of a chunk. A small message waits for at most one chunk. Shorter chunks would add overhead."""
MAX_STREAMS = 64
"""The maximum number of open streams per connection, because each of them uses resources."""

_CHUNK_MAGIC = b"\xc1\x02\x00\x00"
_CHUNK_PREFIX = struct.Struct("<4sIQQ")  # The magic, the stream, the length of the frame, and the offset of the data.


def is_chunk(frame: Frame) -> bool:
    """Return whether a frame is a chunk of another frame."""
    return isinstance(frame, bytes) and frame.startswith(_CHUNK_MAGIC)


def chunks(parts: Sequence[bytes | memoryview], stream: int) -> Iterator[bytes]:
    """Yield the chunks of a frame that is given in parts. Each chunk is copied when it is needed."""
    size_bytes, begin = sum(map(len, parts)), 0
    for piece in pieces(parts, CHUNK_BYTES):
        yield b"".join((_CHUNK_PREFIX.pack(_CHUNK_MAGIC, stream, size_bytes, begin), *piece))
        begin += sum(map(len, piece))


class Assembly:
    """Reassembles the chunks that arrive on a connection.

    Args:
        max_bytes: The maximum announced size of all open streams together.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._open: dict[int, tuple[int, bytearray]] = {}
        self._truncated: dict[int, int] = {}
        """For streams that do not fit into memory, how many bytes have arrived. Only their heads are kept."""

    @property
    def begun(self) -> bool:
        """Whether a frame has arrived partially."""
        return bool(self._open)

    def take(self, chunk: bytes) -> memoryview | Truncated | None:
        """Add a chunk. Return the complete, read-only frame if this was its last chunk. Raises ProtocolError if the
        chunk does not continue its stream. Only that stream is discarded.
        """
        if len(chunk) <= _CHUNK_PREFIX.size:
            raise ProtocolError("a chunk contains no data")
        _, stream, size_bytes, at = _CHUNK_PREFIX.unpack_from(chunk)
        known, frame = self._open.pop(stream, (size_bytes, bytearray()))
        data, is_truncated = memoryview(chunk)[_CHUNK_PREFIX.size :], stream in self._truncated
        self._check(stream, known, size_bytes, at, self._truncated.pop(stream, len(frame)), len(data))
        is_truncated = is_truncated or (not at and not _has_room(size_bytes))
        try:
            # Grow the buffer as chunks arrive, so that a sender cannot allocate memory by announcing a large frame.
            # Large blocks of memory grow without being copied (mremap).
            if not is_truncated or len(frame) < head_bytes(frame):
                frame += data
        except MemoryError:
            if len(frame) < head_bytes(frame):
                raise
            is_truncated = True
        if is_truncated:
            del frame[head_bytes(frame) :]
        if at + len(data) == size_bytes:
            return Truncated(bytes(frame), size_bytes) if is_truncated else memoryview(frame).toreadonly()
        self._open[stream] = (size_bytes, frame)
        if is_truncated:
            self._truncated[stream] = at + len(data)
        return None

    def _check(self, stream: int, known_bytes: int, size_bytes: int, at: int, have_bytes: int, more_bytes: int) -> None:
        if at != have_bytes:
            raise ProtocolError(f"a chunk of stream {stream} has offset {at} instead of {have_bytes}")
        if size_bytes != known_bytes:
            raise ProtocolError(f"the length of stream {stream} changed from {known_bytes} to {size_bytes} bytes")
        if more_bytes > CHUNK_BYTES:
            raise ProtocolError(f"a chunk has {more_bytes} bytes. The limit is {CHUNK_BYTES}")
        if at + more_bytes > size_bytes:
            raise ProtocolError(f"stream {stream} exceeds its announced length of {size_bytes} bytes")
        if not at and len(self._open) >= MAX_STREAMS:
            raise ProtocolError(f"{MAX_STREAMS} streams are already open. Finish one of them first")
        if not at and sum(size for size, _ in self._open.values()) + size_bytes > self._max_bytes:
            raise ProtocolError(
                f"a stream of {size_bytes} bytes exceeds the limit of {self._max_bytes} bytes for all open streams"
            )


def _has_room(size_bytes: int) -> bool:
    """Whether the system would grant the memory for a frame. Without this check, other allocations could fail first."""
    if size_bytes > 4 * CHUNK_BYTES:
        try:
            mmap.mmap(-1, size_bytes + size_bytes // 8 + 4 * CHUNK_BYTES, access=mmap.ACCESS_COPY).close()
        except OSError, OverflowError:
            return False
    return True

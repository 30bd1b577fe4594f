"""Read and write the files that users name: `~` in paths, byte order marks, line ends, and size limits."""

from __future__ import annotations

import codecs
import errno
import os
import sys
from contextlib import suppress
from importlib.util import decode_source
from pathlib import Path

from mpreg_lab.system.whole_files import write_whole

AnyPath = str | os.PathLike[str]

MAX_FILE_BYTES = 64 << 20
_HEAD_BYTES = 4096
# UTF-32 first, because its little-endian mark begins with that of UTF-16.
_MARKS = {
    codecs.BOM_UTF32_LE: "UTF-32",
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
    codecs.BOM_UTF8: "UTF-8",
}


class NotTextError(ValueError):
    """Data is not text in a known encoding. The message contains none of the data, which may be a secret."""


def user_path(path: AnyPath) -> Path:
    """Return a path with `~` replaced by the home folder. A name such as `~draft.json` is unchanged."""
    try:
        return Path(path).expanduser()
    except RuntimeError:  # There is no such user.
        return Path(path)


def read_bytes(path: AnyPath, limit_bytes: int = MAX_FILE_BYTES, *, signature: str | None = None) -> bytes:
    """Return the content of a file, which can also be a pipe.

    Args:
        signature: An ASCII text that identifies a format. Files with it near their beginning can have any size.

    Raises:
        OSError: If the file cannot be read, or is larger than the limit.
    """
    with user_path(path).open("rb") as file:
        head = file.read(min(_HEAD_BYTES, limit_bytes))
        if signature is not None and signature.encode() in head.replace(b"\0", b""):  # Also finds it in UTF-16.
            return head + file.read()
        if os.fstat(file.fileno()).st_size > limit_bytes:
            raise _too_large(limit_bytes, path)
        data = head + file.read(limit_bytes + 1 - len(head))
    if len(data) > limit_bytes:
        raise _too_large(limit_bytes, path)
    return data


def read_text(path: AnyPath, limit_bytes: int = MAX_FILE_BYTES) -> str:
    """Return the text of a file. See `read_bytes` and `decode`."""
    return decode(read_bytes(path, limit_bytes))


def read_stdin() -> str:
    """Return the text on standard input. It is read like a file, whatever the locale is."""
    if sys.stdin is None:
        return ""
    data = getattr(sys.stdin, "buffer", sys.stdin).read(MAX_FILE_BYTES + 1)
    if len(data) > MAX_FILE_BYTES:
        raise _too_large(MAX_FILE_BYTES, "-")
    return decode(data)


def read_python(path: AnyPath) -> str:
    """Return the text of a Python file, which can also declare its encoding in a comment. See `read_text`."""
    data = read_bytes(path)
    if marked_encoding(data) is None and b"\0" not in data:
        with suppress(SyntaxError, UnicodeDecodeError):  # `decode` names the line.
            return decode_source(data)
    return decode(data)


def marked_encoding(data: bytes) -> str | None:
    """Return the encoding that the byte order mark names. None if there is no such mark."""
    return next((encoding for mark, encoding in _MARKS.items() if data.startswith(mark)), None)


def decode(data: str | bytes) -> str:
    """Return a text without its byte order mark, and with line feeds as line ends.

    Bytes are UTF-8, unless their byte order mark names UTF-16 or UTF-32. Other encodings are never guessed.

    Raises:
        NotTextError: If the bytes are not valid in this encoding, or the text contains null characters.
    """
    if isinstance(data, os.PathLike):
        raise TypeError("expected the content of a file, not its path. Pass path.read_bytes()")
    if not isinstance(data, str):
        encoding = marked_encoding(bytes(data[:4])) or "UTF-8"
        try:
            data = str(data, encoding)
        except UnicodeDecodeError as exc:
            line = decode(exc.object[: exc.start].decode(encoding, "replace").replace("\0", "")).count("\n") + 1
            raise NotTextError(f"line {line} is not valid {encoding}. Save the text as UTF-8") from None
    if "\0" in data:
        raise NotTextError("it is binary data, or UTF-16 without a byte order mark. Save the text as UTF-8")
    return data.lstrip("\ufeff").replace("\r\n", "\n").replace("\r", "\n")


def write_text(path: AnyPath, text: str, *, private: bool = False) -> None:
    """Write a text as UTF-8, with the same line ends on all systems. Lone surrogates are written as their codes."""
    write_whole(user_path(path), text.encode(errors="backslashreplace"), private=private)


def _too_large(limit_bytes: int, path: AnyPath) -> OSError:
    size = f"{limit_bytes >> 20} MiB" if limit_bytes >> 20 else f"{limit_bytes >> 10} KiB"
    return OSError(errno.EFBIG, f"it is larger than {size}. Check that it is the right file", os.fspath(path))

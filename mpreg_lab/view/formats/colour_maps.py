"""Numbers as colours, for heat maps and for pictures of arrays."""

from __future__ import annotations

import struct
import zlib
from typing import Any

from .values import data_uri

_STOPS = ((40, 22, 84), (52, 74, 142), (36, 130, 142), (62, 180, 122), (166, 216, 72), (250, 232, 70))
"""From dark to light, so that the order survives in grey and for colour-blind readers."""
_LONGEST_PX = 480
_LEAST_SIDE = 16
_MOST_STRETCHED = 4


def _channels(share: float) -> list[int]:
    place = min(max(share, 0.0), 1.0) * (len(_STOPS) - 1)
    below = min(int(place), len(_STOPS) - 2)
    pairs = zip(_STOPS[below], _STOPS[below + 1], strict=True)
    return [round(low + (high - low) * (place - below)) for low, high in pairs]


def colour_at(share: float) -> str:
    """Return the #rrggbb colour of a number from 0 to 1."""
    return "#" + bytes(_channels(share)).hex()


def scale_colours() -> list[str]:
    """Return the evenly spaced colours of a gradient that shows the whole scale."""
    return ["#" + bytes(stop).hex() for stop in _STOPS]


def has_picture(array: Any) -> bool:
    """Return whether a NumPy array is an image, or a matrix that is large and square enough for a picture."""
    if array.dtype.kind not in "biuf" or not (array.ndim == 2 or (array.ndim == 3 and array.shape[2] in (3, 4))):
        return False
    shorter, longer = sorted(array.shape[:2])
    return bool(shorter >= _LEAST_SIDE and longer <= _MOST_STRETCHED * shorter)


def array_picture(array: Any) -> str:
    """Return a small picture of an array that has one, as a data URI. Empty if it has no finite number."""
    import numpy as np

    is_image = array.ndim == 3
    stride = -(-max(array.shape[:2]) // _LONGEST_PX)
    with np.errstate(all="ignore"):
        values = array[::stride, ::stride].astype(float)
        is_known = np.isfinite(values)
        if not is_known.any():
            return ""
        least, most = values[is_known].min(), values[is_known].max()
        if is_image and least >= 0 and most <= 255:
            least, most = 0, (1 if most <= 1 and array.dtype.kind in "bf" else 255)
        levels = np.nan_to_num((values - least) / ((most - least) or 1) * 255).clip(0, 255).round().astype(np.uint8)
    if is_image:
        return data_uri(_png(levels), "image/png")
    pixels = np.array([[*_channels(level / 255), 255] for level in range(256)], np.uint8)[levels]
    pixels[~is_known] = 0  # Transparent.
    return data_uri(_png(pixels), "image/png")


def _png(pixels: Any) -> bytes:
    """Encode rows of RGB or RGBA bytes. A node need not have a library for images."""
    height, width, channels = pixels.shape
    header = struct.pack(">IIBBBBB", width, height, 8, 2 if channels == 3 else 6, 0, 0, 0)
    rows = b"".join(b"\0" + row.tobytes() for row in pixels)
    chunks = (b"IHDR" + header, b"IDAT" + zlib.compress(rows), b"IEND")
    framed = (struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk)) for chunk in chunks)
    return b"\x89PNG\r\n\x1a\n" + b"".join(framed)

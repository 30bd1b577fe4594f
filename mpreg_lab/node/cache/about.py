"""What is cached with a result, in each of its formats."""

from __future__ import annotations

import json

import msgspec

from mpreg_lab.protocol.file_states import FileState

INSTALLATION = "<installation>"
"""The entry of `About.libraries` with the `installation_of` the libraries that the call uses."""


class About(msgspec.Struct, frozen=True, tag="result 7"):
    """JSON in a further part after the buffers of a result. Formats that are not known count as missing.

    Attributes:
        result: The digest of the result.
        libraries: The versions of the libraries whose objects it contains.
        databases: See `databases_after`, if the call has untracked inputs.
    """

    computed_at: float
    ran_s: float
    result: str
    libraries: dict[str, str]
    files: tuple[FileState, ...]
    untracked: tuple[str, ...]
    databases: dict[str, str] = {}

    def encoded(self) -> bytes:
        """Return the JSON."""
        try:
            return msgspec.json.encode(self)
        except UnicodeError:  # msgspec is much faster, but cannot encode every file name.
            return json.dumps(msgspec.to_builtins(self)).encode()

    @staticmethod
    def decoded(text: bytes | memoryview) -> About:
        """Read any format. Raises ValueError or `msgspec.ValidationError` if it is none."""
        found: About
        try:
            found = _DECODER.decode(text)
        except msgspec.DecodeError:  # msgspec cannot read the file names for which `encoded` uses `json`.
            found = msgspec.convert(json.loads(bytes(text)), _DECODER.type)
        return found


class AboutWithOutput(About, frozen=True, kw_only=True, tag="result 8"):
    """What is cached with the result of a line. Loops keep no output, because their hits are quiet.

    Attributes:
        output: What the step has printed, displayed and drawn, with the marks of `workflow/steps/text.py`.
        display_key: The key in its marks of displayed values.
    """

    output: str
    display_key: str


class _Result1(About, frozen=True, tag="result 1"): ...


class _Result2(AboutWithOutput, frozen=True, kw_only=True, tag="result 2"): ...


class _Result3(About, frozen=True, tag="result 3"): ...


class _Result4(AboutWithOutput, frozen=True, kw_only=True, tag="result 4"): ...


class _Result5(About, frozen=True, tag="result 5"): ...


class _Result6(AboutWithOutput, frozen=True, kw_only=True, tag="result 6"): ...


UP_TO_1_2 = (_Result1, _Result2)
"""Their files can lack those that libraries have opened, and the paths at which a removal has found nothing."""
UP_TO_1_3 = (*UP_TO_1_2, _Result3, _Result4)
"""Of an appended file and of an emptied folder, they have noted only that it exists."""
UP_TO_1_4 = (*UP_TO_1_3, _Result5, _Result6)
"""They can lack a test that has found a path missing, if the call has then created that path."""

_DECODER: msgspec.json.Decoder[About] = msgspec.json.Decoder(
    About | AboutWithOutput | _Result1 | _Result2 | _Result3 | _Result4 | _Result5 | _Result6
)

"""Access control lists: create files that only this user can use, and find out who can use a file."""

from __future__ import annotations

import ctypes
import functools
import os
import sys
from collections.abc import Iterator
from ctypes import byref
from ctypes.wintypes import BOOL, BYTE, DWORD, HANDLE, LPCWSTR, LPVOID, LPWSTR, WORD
from pathlib import Path

assert sys.platform == "win32"

from .api import advapi32, close_handle, declare, kernel32

_ALL = 0x10000000 | 0x40000 | 0x80000  # GENERIC_ALL, WRITE_DAC, WRITE_OWNER
READ = _ALL | 0x80000000 | 0x1  # GENERIC_READ, FILE_READ_DATA
WRITE = _ALL | 0x40000000 | 0x2 | 0x4 | 0x40 | 0x10000  # GENERIC_WRITE, FILE_{WRITE,APPEND}_DATA, two rights to delete

_TRUSTED = ("S-1-5-18", "S-1-5-32-544", "S-1-3-0", "S-1-3-4")
"""The system and the administrators, which can take any file anyway, and two names for the owner."""
_APP_CONTAINERS = "S-1-15-"
"""These only restrict programs: the user of such a program needs the access too."""
_ALLOWING_ENTRIES = (0, 9)  # ACCESS_ALLOWED_ACE_TYPE, ACCESS_ALLOWED_CALLBACK_ACE_TYPE
_TOKEN_QUERY, _TOKEN_USER = 8, 1
_FILE_OBJECT, _OWNER_AND_LIST = 1, 1 | 4


class Attributes(ctypes.Structure):
    """SECURITY_ATTRIBUTES."""

    _fields_ = (("size", DWORD), ("descriptor", LPVOID), ("inherit", BOOL))


class _List(ctypes.Structure):
    """ACL."""

    _fields_ = (("revision", WORD), ("size", WORD), ("count", WORD))


class _Entry(ctypes.Structure):
    """ACCESS_ALLOWED_ACE."""

    _fields_ = (("kind", BYTE), ("flags", BYTE), ("size", WORD), ("rights", DWORD), ("account", DWORD))


_open_token = declare(advapi32.OpenProcessToken, BOOL, HANDLE, DWORD, LPVOID)
_read_token = declare(advapi32.GetTokenInformation, BOOL, HANDLE, ctypes.c_int, LPVOID, DWORD, LPVOID)
_account_to_text = declare(advapi32.ConvertSidToStringSidW, BOOL, LPVOID, LPVOID)
_parse = declare(advapi32.ConvertStringSecurityDescriptorToSecurityDescriptorW, BOOL, LPCWSTR, DWORD, LPVOID, LPVOID)
_get_entry = declare(advapi32.GetAce, BOOL, LPVOID, DWORD, LPVOID)
_create_directory = declare(kernel32.CreateDirectoryW, BOOL, LPCWSTR, LPVOID)
_get_security = advapi32.GetNamedSecurityInfoW
_get_security.restype, _get_security.argtypes = DWORD, (LPCWSTR, ctypes.c_int, DWORD, *[LPVOID] * 5)
_free = kernel32.LocalFree
_free.restype, _free.argtypes = LPVOID, (LPVOID,)


@functools.cache
def user() -> str:
    """Return the security identifier of the user of this process."""
    token, found = HANDLE(), (LPVOID * 32)()  # a pointer to the identifier, flags, and at most 68 bytes
    _open_token(HANDLE(-1), _TOKEN_QUERY, byref(token))  # -1: this process
    try:
        _read_token(token, _TOKEN_USER, found, ctypes.sizeof(found), byref(DWORD()))
    finally:
        close_handle(token)
    return _text_of(found[0] or 0)


@functools.cache
def private(*, is_folder: bool = False) -> Attributes:
    """Return the attributes for an object that inherits no access, and that only this user and the system can use."""
    flags, descriptor = "OICI" if is_folder else "", LPVOID()
    entries = "".join(f"(A;{flags};FA;;;{account})" for account in (user(), "SY", "BA"))
    _parse(f"D:P{entries}", 1, byref(descriptor), None)
    return Attributes(ctypes.sizeof(Attributes), descriptor, False)


def make_folder(folder: Path) -> None:
    """Create a private folder. Raises the errors of `os.mkdir`."""
    try:
        _create_directory(os.fspath(folder), byref(private(is_folder=True)))
    except OSError as error:
        error.filename = os.fspath(folder)
        raise


def others_have(rights: int, path: Path) -> bool:
    """Whether another user owns a file or folder, or is granted one of the rights to it or to new files in it."""
    owner, entries, descriptor = LPVOID(), LPVOID(), LPVOID()
    results = byref(owner), None, byref(entries), None, byref(descriptor)
    if code := _get_security(os.fspath(path), _FILE_OBJECT, _OWNER_AND_LIST, *results):
        raise OSError(None, ctypes.FormatError(code), os.fspath(path), code)
    try:
        if not owner.value or not entries.value:
            return True  # All users have all rights, as on FAT.
        accounts = {_text_of(owner.value), *_granted(rights, entries.value)} - {user(), *_TRUSTED}
        return any(not account.startswith(_APP_CONTAINERS) for account in accounts)
    finally:
        _free(descriptor)


def _granted(rights: int, entries: int) -> Iterator[str]:
    """Yield the accounts that an access control list grants one of the rights."""
    for number in range(_List.from_address(entries).count):
        found = ctypes.POINTER(_Entry)()
        _get_entry(entries, number, byref(found))
        if found.contents.kind in _ALLOWING_ENTRIES and found.contents.rights & rights:
            yield _text_of(ctypes.addressof(found.contents) + _Entry.account.offset)


def _text_of(account: int) -> str:
    text = LPWSTR()
    _account_to_text(account, byref(text))
    try:
        return text.value or ""
    finally:
        _free(text)

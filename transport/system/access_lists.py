"""Access control lists of Windows, where the mode of a file protects nothing. Users are named by their SIDs."""

import ctypes
import functools
import msvcrt
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import byref
from ctypes.wintypes import DWORD, HANDLE, LPVOID, LPWSTR
from pathlib import Path
from typing import NamedTuple

from gossamer.transport.system import win32

assert sys.platform == "win32"

EVERYONE = "S-1-1-0"
# The system and the administrators can read any file, like root. The last two stand for the owner.
_TRUSTED = ("S-1-5-18", "S-1-5-32-544", "S-1-3-0", "S-1-3-4")

# Constants of the Windows API.
_READ_DATA = 0x1
_WRITE_DAC = 0x4_0000
_WRITE_OWNER = 0x8_0000
_GENERIC_ALL = 0x1000_0000
_PROCESS_QUERY_LIMITED_INFORMATION = 0x1000
_TOKEN_QUERY = 0x8
_TOKEN_USER = 1
_FILE_OBJECT = 1
_OWNER = 0x1
_DACL = 0x4
_PROTECTED_DACL = 0x8000_0000
_ALLOWED = 0
_INHERIT_ONLY = 0x8
_SHARE_ALL = 0x7
_CREATE_NEW = 1

# A user who may change the list or the owner can grant itself the right to read.
_MAY_READ = _READ_DATA | _WRITE_DAC | _WRITE_OWNER | _GENERIC_ALL | win32.GENERIC_READ
_DESCRIPTOR_BYTES_MAX = 1 << 16


class Strangers(NamedTuple):
    """The other users with access to a file."""

    owner: str | None
    readers: list[str]


@functools.cache
def current_user() -> str:
    return _user_of(win32.THIS_PROCESS)


def user_of_process(pid: int) -> str:
    """Raises ``OSError`` if the process has ended, and usually if it is another user's."""
    process = win32.OpenProcess(_PROCESS_QUERY_LIMITED_INFORMATION, False, pid)
    try:
        return _user_of(process)
    finally:
        win32.CloseHandle(process)


def _user_of(process: HANDLE) -> str:
    token = HANDLE()
    win32.OpenProcessToken(process, _TOKEN_QUERY, byref(token))
    try:
        user = (ctypes.c_size_t * 32)()  # a pointer to the SID, and then the SID of at most 68 bytes
        win32.GetTokenInformation(token, _TOKEN_USER, user, ctypes.sizeof(user), byref(DWORD()))
        return _sid_text(user[0])
    finally:
        win32.CloseHandle(token)


def create_file(path: Path) -> int:
    with _owner_only(path) as attributes:
        access = win32.GENERIC_READ | win32.GENERIC_WRITE
        handle = win32.CreateFile(str(path), access, _SHARE_ALL, byref(attributes), _CREATE_NEW, 0, None)
    return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)


def create_folder(path: Path) -> None:
    with _owner_only(path, inheritance="OICI") as attributes:
        win32.CreateDirectory(str(path), byref(attributes))


def restrict(path: Path) -> None:
    with _owner_only(path) as attributes:
        win32.SetFileSecurity(str(path), _DACL | _PROTECTED_DACL, attributes.descriptor)


def copy(source: Path, target: Path) -> None:
    descriptor = ctypes.create_string_buffer(_DESCRIPTOR_BYTES_MAX)
    win32.GetFileSecurity(str(source), _DACL, descriptor, len(descriptor), byref(DWORD()))
    win32.SetFileSecurity(str(target), _DACL, descriptor)


def strangers(descriptor: int) -> Strangers:
    owner = LPVOID()
    entries = LPVOID()
    memory = LPVOID()
    handle = msvcrt.get_osfhandle(descriptor)
    try:
        win32.GetSecurityInfo(
            handle, _FILE_OBJECT, _OWNER | _DACL, byref(owner), None, byref(entries), None, byref(memory)
        )
    except OSError:  # a file system without access lists
        return Strangers(None, [EVERYONE])
    try:
        trusted = {current_user(), *_TRUSTED}
        owner_sid = _sid_text(owner.value) if owner.value else None
        readers = set(_readers(entries)) if entries else {EVERYONE}
        return Strangers(None if owner_sid in trusted else owner_sid, sorted(readers - trusted))
    finally:
        win32.LocalFree(memory)


def _readers(entries: LPVOID) -> Iterator[str]:
    (count,) = struct.unpack("<4xH", ctypes.string_at(entries, 6))
    for index in range(count):
        entry = ctypes.c_size_t()
        win32.GetAce(entries, index, byref(entry))
        kind, flags, rights = struct.unpack("<BB2xI", ctypes.string_at(entry.value, 8))
        if kind == _ALLOWED and rights & _MAY_READ and not flags & _INHERIT_ONLY:
            yield _sid_text(entry.value + 8)


def _sid_text(address: int) -> str:
    text = LPWSTR()
    win32.ConvertSidToString(address, byref(text))
    try:
        return str(text.value)
    finally:
        win32.LocalFree(text)


@contextmanager
def _owner_only(path: Path, inheritance: str = "") -> Iterator[win32.SecurityAttributes]:
    """Full access for this user and the system, and nothing inherited from the folder. Errors name ``path``.

    A file server may know this user by another SID. So the file system chooses the owner, who has access too (OW).
    """
    descriptor = LPVOID()
    # In SDDL, "D:P" is a list that inherits nothing, and each entry allows (A) full access (FA). The flags "OICI" pass
    # an entry on to the files and folders inside.
    text = "D:P" + "".join(f"(A;{inheritance};FA;;;{user})" for user in (current_user(), "OW", "SY"))
    win32.ConvertStringToDescriptor(text, 1, byref(descriptor), None)
    try:
        yield win32.SecurityAttributes(ctypes.sizeof(win32.SecurityAttributes), descriptor, False)
    except OSError as error:
        error.filename = str(path)
        raise
    finally:
        win32.LocalFree(descriptor)

"""The functions of Windows that Python does not wrap. Imported on Windows only."""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Callable
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID
from typing import Any

assert sys.platform == "win32"

GENERIC_READ = 0x8000_0000
GENERIC_WRITE = 0x4000_0000
INVALID_HANDLE = HANDLE(-1).value

# Not ``ctypes.windll``: the program shares that, and may declare other types.
_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_security = ctypes.WinDLL("advapi32", use_last_error=True)


def _declare(function: Any, returns: type, *parameters: type) -> Callable[..., Any]:
    """``function`` with its types. It raises ``OSError`` if it returns a false BOOL, no HANDLE, or an error number."""
    function.restype = returns
    function.argtypes = parameters

    def call(*arguments: object) -> Any:
        result = function(*arguments)
        if returns is DWORD and result:
            raise ctypes.WinError(result)
        if returns in (BOOL, HANDLE) and result in (0, None, INVALID_HANDLE):
            raise ctypes.WinError(ctypes.get_last_error())
        return result

    return call


class SecurityAttributes(ctypes.Structure):
    _fields_ = (("size", DWORD), ("descriptor", LPVOID), ("is_inherited", BOOL))


class Overlapped(ctypes.Structure):
    _fields_ = (("internal", LPVOID * 2), ("offset", ctypes.c_uint64), ("event", HANDLE))


class MemoryCounters(ctypes.Structure):
    _fields_ = (
        ("size", DWORD),
        ("page_faults", DWORD),
        ("peak_working_set", ctypes.c_size_t),
        ("working_set", ctypes.c_size_t),
        ("others", ctypes.c_size_t * 6),
    )


THIS_PROCESS = HANDLE(-1)

CloseHandle = _declare(_kernel.CloseHandle, BOOL, HANDLE)
CreateDirectory = _declare(_kernel.CreateDirectoryW, BOOL, LPCWSTR, LPVOID)
CreateFile = _declare(_kernel.CreateFileW, HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE)
GetProcessMemoryInfo = _declare(_kernel.K32GetProcessMemoryInfo, BOOL, HANDLE, LPVOID, DWORD)
LocalFree = _declare(_kernel.LocalFree, ctypes.c_uint64, LPVOID)
LockFile = _declare(_kernel.LockFileEx, BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
MoveFile = _declare(_kernel.MoveFileExW, BOOL, LPCWSTR, LPCWSTR, DWORD)
UnlockFile = _declare(_kernel.UnlockFileEx, BOOL, HANDLE, DWORD, DWORD, DWORD, LPVOID)

ConvertSidToString = _declare(_security.ConvertSidToStringSidW, BOOL, LPVOID, LPVOID)
ConvertStringToDescriptor = _declare(
    _security.ConvertStringSecurityDescriptorToSecurityDescriptorW, BOOL, LPCWSTR, DWORD, LPVOID, LPVOID
)
GetAce = _declare(_security.GetAce, BOOL, LPVOID, DWORD, LPVOID)
GetSecurityInfo = _declare(_security.GetSecurityInfo, DWORD, HANDLE, DWORD, DWORD, *[LPVOID] * 5)
GetTokenInformation = _declare(_security.GetTokenInformation, BOOL, HANDLE, DWORD, LPVOID, DWORD, LPVOID)
OpenProcessToken = _declare(_security.OpenProcessToken, BOOL, HANDLE, DWORD, LPVOID)
SetFileSecurity = _declare(_security.SetFileSecurityW, BOOL, LPCWSTR, DWORD, LPVOID)

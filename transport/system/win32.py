"""The functions of Windows that Python does not wrap. Imported on Windows only."""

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
_native = ctypes.WinDLL("ntdll")
_sockets = ctypes.WinDLL("ws2_32")
_network = ctypes.WinDLL("iphlpapi")


def _declare(function: Any, returns: type | None, *parameters: type) -> Callable[..., Any]:
    """``function`` with its types. It raises ``OSError`` for a false BOOL, no HANDLE, or an error number as DWORD.

    If ``returns`` is None, the result is an integer that is not checked.
    """
    function.restype = returns or ctypes.c_int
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


class JobLimits(ctypes.Structure):
    _fields_ = (
        ("times", ctypes.c_int64 * 2),
        ("flags", DWORD),
        ("sizes", ctypes.c_size_t * 4),
        ("classes", DWORD * 2),
        ("io_counters", ctypes.c_uint64 * 6),
        ("memory", ctypes.c_size_t * 4),
    )


class JobProcesses(ctypes.Structure):
    _fields_ = (("assigned", DWORD), ("count", DWORD), ("ids", ctypes.c_size_t * 256))


ConsoleHandler = ctypes.WINFUNCTYPE(BOOL, DWORD)
THIS_PROCESS = HANDLE(-1)

CloseHandle = _declare(_kernel.CloseHandle, BOOL, HANDLE)
CreateDirectory = _declare(_kernel.CreateDirectoryW, BOOL, LPCWSTR, LPVOID)
CreateFile = _declare(_kernel.CreateFileW, HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE)
GetProcessMemoryInfo = _declare(_kernel.K32GetProcessMemoryInfo, BOOL, HANDLE, LPVOID, DWORD)
LocalFree = _declare(_kernel.LocalFree, None, LPVOID)
LockFile = _declare(_kernel.LockFileEx, BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
MoveFile = _declare(_kernel.MoveFileExW, BOOL, LPCWSTR, LPCWSTR, DWORD)
UnlockFile = _declare(_kernel.UnlockFileEx, BOOL, HANDLE, DWORD, DWORD, DWORD, LPVOID)

GetConsoleMode = _declare(_kernel.GetConsoleMode, BOOL, HANDLE, LPVOID)
GetFinalPathName = _declare(_kernel.GetFinalPathNameByHandleW, BOOL, HANDLE, LPVOID, DWORD, DWORD)
SetConsoleCtrlHandler = _declare(_kernel.SetConsoleCtrlHandler, BOOL, ConsoleHandler, BOOL)
SetConsoleMode = _declare(_kernel.SetConsoleMode, BOOL, HANDLE, DWORD)

AssignProcessToJobObject = _declare(_kernel.AssignProcessToJobObject, BOOL, HANDLE, HANDLE)
CreateEvent = _declare(_kernel.CreateEventW, HANDLE, LPVOID, BOOL, BOOL, LPCWSTR)
CreateJobObject = _declare(_kernel.CreateJobObjectW, HANDLE, LPVOID, LPCWSTR)
OpenProcess = _declare(_kernel.OpenProcess, HANDLE, DWORD, BOOL, DWORD)
QueryInformationJobObject = _declare(_kernel.QueryInformationJobObject, BOOL, HANDLE, DWORD, LPVOID, DWORD, LPVOID)
ResumeProcess = _declare(_native.NtResumeProcess, None, HANDLE)
SetEvent = _declare(_kernel.SetEvent, BOOL, HANDLE)
SetInformationJobObject = _declare(_kernel.SetInformationJobObject, BOOL, HANDLE, DWORD, LPVOID, DWORD)
SetPriorityClass = _declare(_kernel.SetPriorityClass, BOOL, HANDLE, DWORD)
SuspendProcess = _declare(_native.NtSuspendProcess, None, HANDLE)
TerminateJobObject = _declare(_kernel.TerminateJobObject, BOOL, HANDLE, DWORD)
WaitForSingleObject = _declare(_kernel.WaitForSingleObject, None, HANDLE, DWORD)

GetExtendedTcpTable = _declare(_network.GetExtendedTcpTable, None, LPVOID, LPVOID, BOOL, DWORD, DWORD, DWORD)
WSAIoctl = _declare(_sockets.WSAIoctl, None, HANDLE, DWORD, LPVOID, DWORD, LPVOID, DWORD, LPVOID, LPVOID, LPVOID)

ConvertSidToString = _declare(_security.ConvertSidToStringSidW, BOOL, LPVOID, LPVOID)
ConvertStringToDescriptor = _declare(
    _security.ConvertStringSecurityDescriptorToSecurityDescriptorW, BOOL, LPCWSTR, DWORD, LPVOID, LPVOID
)
GetAce = _declare(_security.GetAce, BOOL, LPVOID, DWORD, LPVOID)
GetFileSecurity = _declare(_security.GetFileSecurityW, BOOL, LPCWSTR, DWORD, LPVOID, DWORD, LPVOID)
GetSecurityInfo = _declare(_security.GetSecurityInfo, DWORD, HANDLE, DWORD, DWORD, *[LPVOID] * 5)
GetTokenInformation = _declare(_security.GetTokenInformation, BOOL, HANDLE, DWORD, LPVOID, DWORD, LPVOID)
OpenProcessToken = _declare(_security.OpenProcessToken, BOOL, HANDLE, DWORD, LPVOID)
SetFileSecurity = _declare(_security.SetFileSecurityW, BOOL, LPCWSTR, DWORD, LPVOID)

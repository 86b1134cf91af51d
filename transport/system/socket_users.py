"""Finds the user at the other end of a TCP connection within this machine, as identd does (RFC 1413).

This needs nothing of the peer, and no file that the processes of a user share. Linux publishes the owners. macOS shows
a user only that user's own sockets, which is enough to tell whether the peer is one of them. Windows publishes
the process of each socket, whose token has its user.
"""

import ipaddress
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from gossamer.transport.system.user_ids import UNKNOWN_USER

READS_MAX = 3  # the kernel's table may skip a row while other sockets open and close

LSOF = "/usr/sbin/lsof"  # a part of macOS, whose own interfaces for this have private structures
LSOF_WAIT_S = 5.0

_TABLES = (Path("/proc/net/tcp"), Path("/proc/net/tcp6"))
_ESTABLISHED = "01"  # in other states, a socket that its process has closed is listed as root's
_MAPPED = bytes(10) + b"\xff\xff"  # the prefix of an IPv4 address in an IPv6 socket


def other_user(own: tuple[Any, ...] | None, peer: tuple[Any, ...] | None) -> int | None:
    """Return the owner of the socket at ``peer`` that is connected to ``own``, unless that is this process's user.

    Returns ``UNKNOWN_USER`` if the system lists its sockets, but not that one, and on macOS and Windows for each other
    user. Returns None for a peer on another machine, and if the system has no such list.
    """
    if sys.platform not in ("linux", "darwin", "win32"):
        return None
    if own is None or peer is None:
        return UNKNOWN_USER
    own_host = _packed(own[0])
    peer_host = _packed(peer[0])
    if peer_host != own_host and not ipaddress.ip_address(peer_host).is_loopback:
        return None
    if sys.platform == "win32":
        return _other_user_on_windows((own_host, own[1]), (peer_host, peer[1]))
    if sys.platform == "darwin":
        return None if _has_socket((peer_host, peer[1]), (own_host, own[1])) else UNKNOWN_USER
    local = _spellings(peer_host, peer[1])
    remote = _spellings(own_host, own[1])
    has_rows = False
    for table in _TABLES * READS_MAX:
        try:
            with table.open(encoding="ascii") as rows:
                next(rows, None)  # the header
                for row in rows:
                    has_rows = True
                    _, row_local, row_remote, state, _, _, _, user, *_ = row.split()
                    if row_local in local and row_remote in remote and state == _ESTABLISHED:
                        return None if int(user) == os.geteuid() else int(user)
        except FileNotFoundError, PermissionError:  # without IPv6, or in a sandbox that hides /proc
            continue
        except OSError:  # as when no file descriptor is free, which must not admit anyone
            return UNKNOWN_USER
    return UNKNOWN_USER if has_rows else None


def _has_socket(local: tuple[bytes, int], remote: tuple[bytes, int]) -> bool:
    """Whether a process of this user has a connection with these ends. False if ``lsof`` fails."""
    _, port = local
    # No names are looked up, no call may block on a mount, and the output has only lines such as "nLOCAL->REMOTE".
    command = [LSOF, "-n", "-P", "-b", "-w", "-Fn", "-a", f"-u{os.geteuid()}", f"-iTCP:{port}"]
    try:
        listed = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=LSOF_WAIT_S, check=False
        )
        names = (line[1:] for line in listed.stdout.decode("ascii").splitlines() if line.startswith("n"))
        return any([*map(_end, name.split("->"))] == [local, remote] for name in names if "->" in name)
    except OSError, ValueError, subprocess.TimeoutExpired:
        return False


def _other_user_on_windows(own: tuple[bytes, int], peer: tuple[bytes, int]) -> int | None:
    if sys.platform == "win32":
        from gossamer.transport.system import access_lists, tcp_table

        with suppress(OSError):  # another user's process cannot be opened, unless this one is an administrator's
            pids = {
                tuple((host.removeprefix(_MAPPED), port) for host, port in (row.local, row.remote)): row.pid
                for row in tcp_table.connections()
            }
            if pids.get((own, peer)) == 0:  # Wine may name no process, even for this one's sockets. Windows always does
                return None
            if (peer, own) in pids and access_lists.user_of_process(pids[peer, own]) == access_lists.current_user():
                return None
    return UNKNOWN_USER


def _end(address: str) -> tuple[bytes, int]:
    host, _, port = address.rpartition(":")
    return _packed(host.strip("[]")), int(port)


def _packed(host: str) -> bytes:
    return ipaddress.ip_address(host.partition("%")[0]).packed.removeprefix(_MAPPED)


def _spellings(host: bytes, port: int) -> list[str]:
    """Return the forms in which the tables may list this address: 32-bit words in the machine's byte order, in hex."""
    spellings = []
    for form in (host, _MAPPED + host) if len(host) == 4 else (host,):
        words = (int.from_bytes(form[at : at + 4], sys.byteorder) for at in range(0, len(form), 4))
        spellings.append("".join(f"{word:08X}" for word in words) + f":{port:04X}")
    return spellings

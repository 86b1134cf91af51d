"""A private network namespace of Linux, in which real sockets reach nothing, and each attempt is seen.

A namespace belongs to a thread, and to the threads that it starts. So the test's thread is inside only while time
passes. That needs ``CAP_SYS_ADMIN``. A forked child gets it from a user namespace, but its thread cannot return.
"""

import ctypes
import os
import socket
import struct
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final, NamedTuple

from gossamer.sim.base import forks

_CLONE_NEWUSER: Final = 0x1000_0000
_CLONE_NEWNET: Final = 0x4000_0000
_SIOCSIFFLAGS: Final = 0x8914
_SIOCGSKNS: Final = 0x894C
_SO_ATTACH_FILTER: Final = 26
_CAPABILITY_VERSION: Final = 0x2008_0522
# NET_BIND_SERVICE, NET_ADMIN, NET_RAW and SYS_ADMIN, and SYS_CHROOT for the read-only view of the files.
_CAPABILITIES: Final = 1 << 10 | 1 << 12 | 1 << 13 | 1 << 21 | 1 << 18
_OWN_NAMESPACE: Final = Path("/proc/thread-self/ns/net")
_IPV4_HEADER_BYTES: Final = 20
_REAL_THREAD: Final = "gossamer: real network"

_open_networks: dict[int, PrivateNetwork] = {}  # by the inode of the namespace
# By pid, the calls for the thread that has stayed in the real network of a process that cannot return.
_errands: dict[int, SimpleQueue[Callable[[], None]]] = {}


class Attempt(NamedTuple):
    """The first packet of a connection, or a datagram."""

    host: str
    port: int
    is_tcp: bool


@cache
def _libc() -> Any:
    return ctypes.PyDLL(None, use_errno=True)


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _socket_here(family: int, kind: int, protocol: int = 0) -> socket.socket:
    """Return a real socket in the namespace of the calling thread."""
    return socket.socket(fileno=_checked(_libc().socket(family, kind | socket.SOCK_CLOEXEC, protocol)))


class PrivateNetwork:
    """A namespace in which every address is local. Raises ``OSError`` if the system allows none."""

    def __init__(self) -> None:
        self.is_permanent = False  # whether the calling thread cannot leave it
        with ExitStack() as resources:
            self._home = os.open(_OWN_NAMESPACE, os.O_RDONLY)
            resources.callback(os.close, self._home)
            if _libc().setns(self._home, _CLONE_NEWNET) < 0:  # so the thread could not return
                _gain_privileges(ends_with_run=forks.is_child())
                self.is_permanent = True
            _checked(_libc().unshare(_CLONE_NEWNET))
            try:
                self._own = os.open(_OWN_NAMESPACE, os.O_RDONLY)
                resources.callback(os.close, self._own)
                _make_all_addresses_local()
                self.taps = [resources.enter_context(tap) for tap in _open_taps()]
            finally:
                self.leave()
            self._inode = os.fstat(self._own).st_ino
            _open_networks[self._inode] = self
            self._resources = resources.pop_all()

    def enter(self) -> None:
        _checked(_libc().setns(self._own, _CLONE_NEWNET))

    def leave(self) -> None:
        if not self.is_permanent:
            _checked(_libc().setns(self._home, _CLONE_NEWNET))

    def has(self, number: int) -> bool:
        """Whether the socket with this descriptor was made inside."""
        namespace = _libc().ioctl(number, _SIOCGSKNS)
        if namespace < 0:
            return False
        try:
            return os.fstat(namespace).st_ino == self._inode
        finally:
            os.close(namespace)

    def listen(self, family: int, address: tuple[Any, ...]) -> socket.socket:
        """Return a listener for the sockets inside. The calling thread must be there."""
        with ExitStack() as on_error:
            listener = on_error.enter_context(_socket_here(family, socket.SOCK_STREAM))
            listener.setsockopt(socket.IPPROTO_IP, getattr(socket, "IP_FREEBIND", 15), True)
            listener.bind(address)
            listener.listen()
            on_error.pop_all()
        return listener

    def attempts(self) -> Iterator[Attempt]:
        """Yield what was sent since the last call."""
        for tap in self.taps:
            with suppress(BlockingIOError):
                while True:
                    packet, sender = tap.recvfrom(64)
                    host = sender[0]  # a local address of IPv6 is reached from itself
                    if tap.family == socket.AF_INET:
                        host = socket.inet_ntoa(packet[16:_IPV4_HEADER_BYTES])
                        packet = packet[_IPV4_HEADER_BYTES:]
                    yield Attempt(host, int.from_bytes(packet[2:4]), tap.proto == socket.IPPROTO_TCP)

    def close(self) -> None:
        del _open_networks[self._inode]
        self._resources.close()


def _make_all_addresses_local() -> None:
    """Do what ``ip link set lo up`` and ``ip route add local default dev lo`` do; see rtnetlink(7)."""
    with _socket_here(socket.AF_NETLINK, socket.SOCK_RAW) as kernel:
        _checked(_libc().ioctl(kernel.fileno(), _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", 1)))
        for family in (socket.AF_INET, socket.AF_INET6):
            # The table "local", the origin "boot", the scope "host" and the type "local"; then the interface 1.
            route = struct.pack("B3xBBBB4x", family, 255, 3, 254, 2) + struct.pack("HHi", 8, 4, 1)
            kernel.send(struct.pack("IHH8x", 16 + len(route), 24, 0x401) + route)  # RTM_NEWROUTE, as a creating request


def _open_taps() -> Iterator[socket.socket]:
    """Yield raw sockets, which get a copy of each datagram and of each SYN."""
    for family, header_bytes in ((socket.AF_INET, _IPV4_HEADER_BYTES), (socket.AF_INET6, 0)):
        for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
            try:
                tap = _socket_here(family, socket.SOCK_RAW, protocol)
            except OSError:
                if family == socket.AF_INET:
                    raise
                return  # the kernel has no IPv6
            tap.setblocking(False)
            if protocol == socket.IPPROTO_TCP:
                _keep_only_syns(tap, flags_at=header_bytes + 13)
            yield tap


def _keep_only_syns(tap: socket.socket, flags_at: int) -> None:
    """Attach a filter in classic BPF. Otherwise the traffic of a shared server would fill the buffer."""
    instructions = [
        (0x30, 0, 0, flags_at),  # load the flags of TCP
        (0x54, 0, 0, 0x12),  # keep SYN and ACK
        (0x15, 0, 1, 0x02),  # if that leaves only SYN,
        (0x06, 0, 0, 64),  # take the headers,
        (0x06, 0, 0, 0),  # or else nothing
    ]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *fields) for fields in instructions))
    tap.setsockopt(
        socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(instructions), ctypes.addressof(program))
    )


def _enter_user_namespace() -> None:
    """Become the owner of new namespaces, with the same ids, and with no further rights on files."""
    user = os.geteuid()
    group = os.getegid()
    _checked(_libc().unshare(_CLONE_NEWUSER))
    for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
        Path("/proc/self", name).write_bytes(text.encode())
    header = ctypes.create_string_buffer(struct.pack("Ii", _CAPABILITY_VERSION, 0))
    _checked(_libc().capset(header, struct.pack("II16x", _CAPABILITIES, _CAPABILITIES)))


@cache
def _allows_user_namespaces() -> bool:
    """Try one in a process of its own. AppArmor may grant it without rights, and no process can leave it again."""

    def attempt() -> bool:
        try:
            _enter_user_namespace()
        except OSError:
            return False
        return bool(_libc().unshare(_CLONE_NEWNET) == 0)

    return forks.run_forked(attempt, repeats_calls=False)


def gain_privileges_for_good() -> None:
    """Let a process that ends with its run have the guards of a forked child. Call it before any thread starts."""
    if sys.platform == "linux":
        with suppress(OSError):
            _gain_privileges(ends_with_run=True)


def _gain_privileges(*, ends_with_run: bool) -> None:
    if os.getpid() in _errands:
        return
    # In a user namespace, root could no longer start a server as another user.
    if not ends_with_run or os.geteuid() == 0:
        raise PermissionError("a network namespace needs CAP_SYS_ADMIN")
    forks.repeat_in_parent(_allows_user_namespaces)
    if not _allows_user_namespaces():
        raise PermissionError("the system allows no user namespace")
    _enter_user_namespace()
    errands: SimpleQueue[Callable[[], None]] = SimpleQueue()
    threading.Thread(target=_run_errands, args=[errands], name=_REAL_THREAD, daemon=True).start()
    _errands[os.getpid()] = errands


def _run_errands(errands: SimpleQueue[Callable[[], None]]) -> None:
    while True:
        errands.get()()


def _as_errand[T](errands: SimpleQueue[Callable[[], None]], call: Callable[[], T]) -> T:
    outcomes: SimpleQueue[tuple[Any, BaseException | None]] = SimpleQueue()

    def errand() -> None:
        try:
            outcomes.put((call(), None))
        except BaseException as error:  # noqa: BLE001 - raised in the calling thread
            outcomes.put((None, error))

    errands.put(errand)
    result: T
    result, error = outcomes.get()
    if error is not None:
        raise error
    return result


def in_real_network[T](call: Callable[[], T]) -> T:
    """Make a call that opens sockets or starts a process, in the real network. The caller must not be simulated."""
    if sys.platform != "linux":
        return call()
    errands = _errands.get(os.getpid())
    if errands is not None and threading.current_thread().name != _REAL_THREAD:
        return _as_errand(errands, call)
    network = _open_networks.get(_OWN_NAMESPACE.stat().st_ino) if _open_networks else None
    if network is None or network.is_permanent:
        return call()
    network.leave()
    try:
        return in_real_network(call)
    finally:
        network.enter()

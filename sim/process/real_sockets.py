"""Fails a run in which native code, such as pyzmq or a database driver, uses a real socket.

Where the system allows it, the world runs in a private network, which stops and reports each attempt. Besides, the
sockets of the process are compared after each turn of a thread. That also finds listeners and Unix sockets, but only
those that are still open, so ``database_drivers.py`` asks before it connects. Windows offers none of this.
"""

import _socket
import ipaddress
import os
import select
import socket
import stat
import subprocess
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial, wraps
from pathlib import Path
from typing import Any, Final, NamedTuple

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.base.sharing import Shared
from gossamer.sim.machine.machine import Process
from gossamer.sim.process.scheduler import DEBUGGERS, Scheduler
from gossamer.sim.process.stand_ins import STAND_INS, Function
from gossamer.sim.sockets.names import find_server
from gossamer.sim.sockets.namespace import PrivateNetwork, in_real_network
from gossamer.sim.sockets.system_calls import LOOK_UPS
from gossamer.sim.sockets.tunnel import Tunnel

SETTLE_S: Final = 1.0  # the real time that a native thread may take to act on its last request
SPARE_NUMBERS: Final = 8  # watched above the highest descriptor, since a new one gets the lowest free number
# A check after every turn would slow simulated HTTP by a seventh. A late one misses only what is closed by then.
FIRST_CHECKS: Final = 32  # each process is checked after this many turns,
CHECK_INTERVAL: Final = 32  # and later after one in so many
DNS_PORT: Final = 53
IN_NATIVE_CODE: Final = "in native code"  # the place of such a failure
_DESCRIPTORS: Final = "/proc/self/fd" if sys.platform == "linux" else "/dev/fd"
_THREADS: Final = "/proc/self/task"
_INTERNET: Final = (socket.AF_INET, socket.AF_INET6)
# The C library itself asks these for users and names.
_SYSTEM_SERVICES: Final = (
    "/var/lib/sss/", "/run/nscd/", "/var/run/nscd/", "/run/systemd/", "/var/run/mDNSResponder", "/dev/log",
    "/var/run/syslog",
)  # fmt: skip
_open_socket: Final = _socket.socket.__init__

_opened_by_python: dict[int, int] = {}  # the inodes of the real sockets of the test and the simulator, by descriptor


class _Found(NamedTuple):
    """A real socket. An address is a host and a port, a path, or ``None``."""

    local: Any
    peer: Any
    is_listening: bool
    is_stream: bool


class RealSockets:
    """Watches the real sockets of this process while the time of one world passes: use it as a context manager."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._loop = scheduler.loop
        self._has_begun = False
        self._network: PrivateNetwork | None = None
        # What is shared with any machine counts, since a native thread does not tell its own.
        self.shared_paths: list[str] = []
        self._new_servers: list[tuple[str, int]] = []  # shared since time last passed
        self._servers: set[tuple[str, int]] = set()  # the earlier ones, by their numeric addresses
        self._tunnels: list[Tunnel] = []
        self._is_private = False  # whether time passes inside of ``_network``
        self._threads: set[str] = set()  # at the beginning
        self._known: dict[int, _Found | None] = {}  # the sockets that are allowed, by inode
        self._undecided: set[int] = set()  # new ones that are not connected yet
        self._poller: Any = None  # reports the closed descriptors, and the packets in the private network
        self._last_poll: object = None
        self._has_verdict = False
        self._occasions: Counter[str] = Counter()  # for a check so far, by the name of the process
        scheduler.after_turn = self._check_sometimes
        scheduler.admit_unix_socket = self._admit_unix_socket

    def __enter__(self) -> None:
        if os.name != "posix":
            return
        if not self._has_begun:
            self._begin()
        while self._new_servers:
            self._open_way_to(*self._new_servers.pop())
        if self._is_private and self._network is not None:
            self._network.enter()
        elif self._has_changed():
            self._allow_those_of_test()

    def __exit__(self, *_: object) -> None:
        if self._network is not None:
            self._network.leave()
        if self._is_private and not self._loop.failures:
            self._check_sometimes(None)
        else:
            self.check(None)

    def _check_sometimes(self, process: Process | None) -> None:
        name = "" if process is None else process.name
        count = self._occasions[name] = self._occasions[name] + 1
        if count % CHECK_INTERVAL == 0 or (process is not None and (count <= FIRST_CHECKS or self._loop.failures)):
            self.check(process)

    @contextmanager
    def cut_off(self) -> Iterator[None]:
        """Run the ``finally`` blocks of a world that ends in its private network. They can no longer fail the run."""
        self._has_verdict = True
        network = self._network if self._is_private else None
        if network is not None:
            network.enter()
        try:
            yield
        finally:
            if network is not None:
                network.leave()

    def _begin(self) -> None:
        self._has_begun = True
        if sys.platform == "linux":
            with suppress(OSError):
                self._network = PrivateNetwork()
                self._is_private = True
                if self._network.is_permanent:
                    _keep_test_in_real_network()
        self._threads = _all_threads()

    def share(self, shared: Shared) -> None:
        """Let native code reach these servers and Unix sockets from now on."""
        self.shared_paths += shared.paths
        self._new_servers += shared.servers

    def _open_way_to(self, host: str, port: int) -> None:
        addresses = {address: family for family, _, _, _, address in socket.getaddrinfo(host, port)}
        self._servers.update((str(address[0]), port) for address in addresses)
        network = self._network
        if network is None:
            return
        if host != "localhost" and not _is_numeric(host) and not network.is_permanent:
            self._is_private = False  # a driver has to ask the real DNS for that name
        network.enter()
        try:
            for address, family in addresses.items():
                with suppress(OSError):  # the address has a tunnel already, or the kernel lacks its family
                    self._tunnels.append(Tunnel(network.listen(family, address)))
        finally:
            network.leave()

    def _has_changed(self) -> bool:
        """Whether descriptors or packets may have come or gone. On Linux this takes one system call."""
        return self._poller is None or self._poller.poll(0) != self._last_poll

    def _list_sockets(self) -> dict[int, int]:
        """Return the descriptors of all real sockets by their inodes, and let ``_has_changed`` compare with now."""
        if sys.platform == "linux":
            self._poller = select.poll()
            for number in range(max(all_descriptors(), default=0) + SPARE_NUMBERS):
                self._poller.register(number, 0)
            for tap in () if self._network is None else self._network.taps:
                self._poller.register(tap, select.POLLIN)
            # Before the listing, so that nothing is missed in between. A waiting packet always counts as a change.
            self._last_poll = [found for found in self._poller.poll(0) if not found[1] & select.POLLIN]
        sockets = {}
        for number in all_descriptors():
            with suppress(OSError):
                status = os.fstat(number)
                if stat.S_ISSOCK(status.st_mode):
                    sockets[status.st_ino] = number
        return sockets

    def _allow_those_of_test(self) -> None:
        """Allow the sockets that were opened while no time passed. A private network needs no such comparison."""
        _settle(_native_threads())
        self._known = {
            inode: self._known.get(inode) or _inspect(number)
            for inode, number in self._list_sockets().items()
            if inode not in self._undecided
        }

    def _is_foreign(self, inode: int, number: int) -> bool:
        """Whether a new socket is a tap, or outside of the private network, where only the test's threads are."""
        assert self._network is not None
        is_tap = any(tap.fileno() == number for tap in self._network.taps)
        return inode not in self._known and (is_tap or not self._network.has(number))

    def check(self, process: Process | None) -> None:
        """Fail the run if a real socket has been used. ``process`` has had the last turn."""
        if not self._has_begun or self._has_verdict or not (self._undecided or self._has_changed()):
            return
        with self._loop.outside():
            if not self._is_private:  # a socket that is opened after time has stopped would count as the test's
                _settle(_native_threads() - self._threads)
            use = self._first_attempt() or self._first_new_socket()
            if use is not None:
                self._fail(process, use)

    def _admit_unix_socket(self, path: str) -> bool:
        """Return whether the calling driver may connect to this path. If not, the run fails."""
        process = self._scheduler.process
        with self._loop.outside():
            is_allowed = self._is_allowed(_Found(None, path, is_listening=False, is_stream=True))
            if not is_allowed and not self._has_verdict:
                self._fail(process, describe_connection("has tried to connect", path))
        return is_allowed

    def _fail(self, process: Process | None, use: str) -> None:
        self._has_verdict = True
        # It comes first, since a driver's own error is only its consequence.
        self._loop.failures.insert(0, (process, IN_NATIVE_CODE, NotSimulated(use)))

    def _first_attempt(self) -> str | None:
        for host, port, is_tcp in () if self._network is None else self._network.attempts():
            if not is_tcp:
                return _describe_datagram(host, port)
            if (host, port) not in self._servers:
                return describe_connection("has tried to connect", (host, port))
        return None

    def _first_new_socket(self) -> str | None:
        sockets = self._list_sockets()
        self._known = {inode: found for inode, found in self._known.items() if inode in sockets}
        self._undecided.clear()
        if self._is_private:
            self._known |= {inode: None for inode, number in sockets.items() if self._is_foreign(inode, number)}
        new = {inode: _inspect(number) for inode, number in sockets.items() if inode not in self._known}
        of_python = set(_opened_by_python.copy().values())  # after the inspection: they are listed before any use
        self._known |= {inode: found for inode, found in new.items() if inode in of_python}
        for inode, found in new.items():
            if inode in self._known:
                continue
            if found is None or self._is_allowed(found):
                self._known[inode] = found
            elif found.is_listening:
                return f"a real socket listens at {_format(found.local)}. {_REMEDY}"
            elif found.peer is not None:
                return describe_connection("has connected", found.peer)
            elif found.local is not None and not found.is_stream:
                return f"a real socket takes datagrams at {_format(found.local)}. {_REMEDY}"
            else:
                self._undecided.add(inode)
        return None

    def _is_allowed(self, found: _Found) -> bool:
        if isinstance(found.peer, str):
            path = Path(os.path.realpath(found.peer)) if found.peer.startswith("/") else Path()
            if not found.peer or found.peer.startswith(_SYSTEM_SERVICES):
                return True  # a pair of sockets, by which native threads wake each other
            return any(path.is_relative_to(shared) for shared in self.shared_paths)
        if found.peer is None:
            return False
        if found.peer in self._servers or found.peer[1] == DNS_PORT:  # a look-up in a thread of the test may be seen
            return True
        ports = {it.local[1] for it in self._known.values() if it and isinstance(it.local, tuple) and it.peer is None}
        return found.local is not None and found.local[1] in ports  # a server of the test has accepted it

    def check_at_end(self) -> None:
        """Like ``check``, after the native threads of the world have done what they were last asked for."""
        if self._is_private and not self._has_verdict:
            _settle(_native_threads() - self._threads)
            self.check(None)

    def cause_of_failure(self) -> str | None:
        """Describe a real socket that no check has found yet. A driver's error may have reached the test first."""
        if not self._is_private or self._has_verdict:
            return None
        return self._first_attempt() or self._first_new_socket()

    def close(self) -> None:
        for tunnel in self._tunnels:
            tunnel.close()
        if self._network is not None:
            self._network.close()
        self._network = None
        self._is_private = False


_REMEDY: Final = "The network of native code is not simulated: use a client in pure Python, or replace it in the test"


def describe_connection(verb: str, peer: Any) -> str:
    shared = f"Path({peer!r})" if isinstance(peer, str) else repr(peer)
    return f"a real socket {verb} to {_format(peer)}. {_REMEDY}. To use that real server, pass share=[{shared}]"


def _describe_datagram(host: str, port: int) -> str:
    if port == DNS_PORT:
        return f"a real socket has tried to look up a name in the DNS. {_REMEDY}"
    return f"a real socket has tried to send a datagram to {_format((host, port))}. {_REMEDY}"


def _format(address: Any) -> str:
    return repr(address) if isinstance(address, str) else f"{address[0]}:{address[1]}"


def _is_numeric(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def all_descriptors() -> list[int]:
    try:
        return [*map(int, os.listdir(_DESCRIPTORS))]  # noqa: PTH208 - twice as fast
    except OSError:
        return []  # /proc is not mounted


def _inspect(number: int) -> _Found | None:
    """Return the addresses of a socket, or ``None`` if it is closed or leads only to the kernel."""
    sock = _socket.socket.__new__(_socket.socket)
    try:
        is_blocking = os.get_blocking(number)
        _open_socket(sock, fileno=number)
        if sock.gettimeout() is not None:  # Python has applied the default timeout
            os.set_blocking(number, is_blocking)
        if sock.family not in (*_INTERNET, socket.AF_UNIX):
            return None
        local = _plain(sock.getsockname())
        is_stream = sock.type == socket.SOCK_STREAM
        try:
            peer = _plain(sock.getpeername())
        except OSError:
            peer = None
        is_bound = bool(local[1] if isinstance(local, tuple) else local)
        is_listening = peer is None and is_stream and is_bound and _is_listening(sock)
        return _Found(local if is_bound else None, peer, is_listening, is_stream)
    except OSError:
        return None
    finally:
        sock.detach()


def _is_listening(sock: _socket.socket) -> bool:
    try:
        return bool(sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
    except OSError:
        return False  # macOS does not tell


def _plain(address: Any) -> Any:
    return (address[0].removeprefix("::ffff:"), address[1]) if isinstance(address, tuple) else os.fsdecode(address)


def _all_threads() -> set[str]:
    try:
        return {thread.name for thread in Path(_THREADS).iterdir()}
    except OSError:
        return set()


def _native_threads() -> set[str]:
    return _all_threads() - {str(thread.native_id) for thread in threading.enumerate()}


def _settle(threads: Iterable[str]) -> None:
    """Wait until none of these threads is running. That may only let a check come too early, and never fails a run."""
    for thread in threads:
        for _ in range(round(SETTLE_S * 1000)):
            try:
                state = Path(_THREADS, thread, "stat").read_bytes().rpartition(b")")[2].split()[0]
            except OSError, IndexError:
                break
            if state not in (b"R", b"D"):
                break
            time.sleep(0.001)
        else:
            return


# -- the real sockets of Python ----------------------------------------------------------------------------------------


def _outside_of_private_network(original: Function) -> Function:
    """Keep the real network for the test's threads, debuggers, imports and the simulator's own servers."""

    @wraps(original)
    def call(*args: Any, **options: Any) -> Any:
        __tracebackhide__ = True
        if Scheduler.here() is not None:
            return original(*args, **options)
        return in_real_network(partial(original, *args, **options))

    return call


def _recording(original: Function) -> Function:
    def open_socket(sock: socket.socket, /, *args: Any, **options: Any) -> None:
        if Scheduler.here() is not None:
            original(sock, *args, **options)
            return
        in_real_network(partial(original, sock, *args, **options))
        if os.name == "posix":
            _opened_by_python[sock.fileno()] = os.fstat(sock.fileno()).st_ino

    return open_socket


def _keep_test_in_real_network() -> None:
    """Patch a forked child for good, since its thread stays in the private network after the world has ended."""
    for owner, name in ((socket.socket, "__init__"), (_socket, "getaddrinfo"), (subprocess.Popen, "_execute_child")):
        setattr(owner, name, _outside_of_private_network(getattr(owner, name)))


def refusing_programs(original: Function) -> Function:
    """Wrap a method by which a real socket of the test, such as one in a shared pool, would reach a real server."""

    def use(sock: socket.socket, /, *args: Any, **options: Any) -> Any:
        __tracebackhide__ = True
        scheduler = Scheduler.here()
        process = None if scheduler is None else scheduler.process
        if process is not None and sock.family in _INTERNET and sock.fileno() >= 0 and not _is_called_by_debugger():
            peer = _destination(sock, args)
            if peer is not None and find_server(process.machine, *peer[:2]) is None:
                raise NotSimulated(
                    f"a real socket of the test was used for {_format(peer)}: create it inside the program. To use "
                    f"that real server, pass share=[{tuple(peer[:2])!r}]"
                )
        return original(sock, *args, **options)

    return use


def _destination(sock: socket.socket, args: tuple[Any, ...]) -> Any:
    if args and isinstance(args[-1], tuple) and len(args[-1]) >= 2 and isinstance(args[-1][0], str):
        return args[-1]
    try:
        return sock.getpeername()
    except OSError:
        return None  # the call itself will fail


def _is_called_by_debugger() -> bool:
    modules = (str(frame.f_globals.get("__name__")) for frame, _ in traceback.walk_stack(sys._getframe()))
    return any(module.partition(".")[0] in DEBUGGERS for module in modules)


STAND_INS.append((_socket.socket, "__init__", _recording))
STAND_INS.append((subprocess.Popen, "__init__", _outside_of_private_network))
STAND_INS += [(socket, name, _outside_of_private_network) for name in LOOK_UPS]

"""Runs the node of ``Client(data=…, node=True)`` in the first process that needs it, which is called the host.

The node runs in a thread, and not in a background process. That would be a daemon: it would outlive tests and upgrades,
and a frozen program could not start it.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import weakref
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack
from functools import partial
from importlib import import_module
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.errors import DataOfAnotherMesh
from gossamer.mesh.base.secret_file import given_secret
from gossamer.mesh.base.simulated_process import own_directories
from gossamer.mesh.control.client import folder_locks
from gossamer.mesh.control.client.background import IMPORTING, PerProcess, SharedThread
from gossamer.mesh.control.client.errors import MeshUnreachable
from gossamer.mesh.control.client.failover import Memory
from gossamer.mesh.control.client.folder_connection import FolderConnection
from gossamer.mesh.control.client.local_node import Admission, ask_directory
from gossamer.mesh.control.machine.data_directories import START_LOCK
from gossamer.mesh.control.turns.turn_lock import pinned
from gossamer.mesh.core.blocking import Blocking
from gossamer.transport.base import Env, StorageInUse
from gossamer.transport.mesh_keys import admission, spelled
from gossamer.transport.offload import offloaded
from gossamer.transport.runtime.process_forks import keep
from gossamer.transport.system.program_end import is_exit_delayed

if TYPE_CHECKING:
    from gossamer.mesh.hosted_node import HostedNode

# A client that lives this long imports the node, so that a takeover need not. A short command has ended by then.
STANDBY_AFTER_S = 0.5


class _Host:
    """The node that this process may run for one directory. Its coroutines run on the thread of ``_Hosts``."""

    def __init__(self) -> None:
        self.clients = 0  # the node stops when the last one leaves
        self.connections: weakref.WeakSet[FolderConnection] = weakref.WeakSet()
        self.has_ended = False  # with the program
        self._turn = asyncio.Lock()  # for one start or stop at a time
        self._node: HostedNode | None = None
        self._running = AsyncExitStack()

    async def admission(self) -> Admission | None:
        """Return how to connect to the node, or None if this process does not run it."""
        async with self._turn:
            if self._node is None:
                return None
            if self._node._context is None:  # the program has stopped it through ``Node.running``
                await self._stop()
                return None
            return await self._node._admission_for_clients()

    async def start(self, node: HostedNode, directory: Path) -> bool:
        async with self._turn, AsyncExitStack() as running:
            if self._node is not None:
                return True
            if self.has_ended or not self.clients:
                return False
            try:
                running.enter_context(folder_locks.hosting(directory))
                with folder_locks.starting(directory):
                    await running.enter_async_context(node)
                running.push_async_callback(node._finish_commands)
            except BlockingIOError, StorageInUse:
                return False
            running.enter_context(own_directories().announcing(directory, await node._admission_for_clients()))
            self._node = node
            self._running = running.pop_all()
            return True

    async def stop_if_unused(self) -> None:
        async with self._turn:
            if self.has_ended or not self.clients:
                await self._stop()

    async def _stop(self) -> None:
        self._node = None
        await self._running.aclose()


class _Hosts(SharedThread):
    """The hosts of this process, by directory. Their thread is not that of the clients, which runs validators."""

    def __init__(self) -> None:
        super().__init__()
        self._by_directory: dict[str, _Host] = {}
        keep(self)

    def host_of(self, directory: str) -> _Host:
        with self.lock:
            if directory not in self._by_directory:
                self._by_directory[directory] = _Host()
            return self._by_directory[directory]

    def prepare_takeover(self) -> None:
        with self.lock:
            has_clients = any(host.clients for host in self._by_directory.values())
        if has_clients:
            _import_node()

    def end(self) -> None:
        """Stop the nodes. No connection takes a directory over from now on, but a later call opens a new one."""
        with self.lock:
            hosts = [*self._by_directory.values()]
            self._by_directory.clear()
        for host in hosts:
            host.has_ended = True
        for host in hosts:
            self.get().run(host.stop_if_unused)
            for connection in [*host.connections]:
                connection.takes_calls = False
                # Closing ends live queries. But it would make the calls of daemon threads raise, which end anyway.
                if is_exit_delayed():
                    connection.drop()


_HOSTS = PerProcess(_Hosts)
atexit.register(lambda: _HOSTS.get().end())  # for a node that another ``atexit`` function has needed


class SharedFolder:
    """One client's use of the directory ``data``. Raises what ``Node`` raises for wrong ``options``."""

    def __init__(self, data: str | PathLike[str], options: Mapping[str, Any]) -> None:
        # A takeover may come long after the program has changed its working directory, or consumed an iterator.
        self._options: dict[str, Any] = {
            name: [*value] if isinstance(value, Iterator) else value for name, value in options.items()
        }
        secret_file = self._options.pop("secret_file", None)
        self._options["secret"] = given_secret(self._options.get("secret"), secret_file)
        if _are_plainly_valid(data, self._options):
            self._has_secret = self._options["secret"] is not None
        else:
            self._has_secret = _new_node(data, self._options)._secret is not None
        self.path = pinned(own_directories(), Path(data).expanduser())
        self._joined: tuple[_Hosts, _Host] | None = None

    def __copy__(self) -> SharedFolder:
        """Return the same directory for another client."""
        other = object.__new__(SharedFolder)
        vars(other).update(vars(self), _joined=None)
        return other

    def connect(self, timeout_s: float, memory: Memory) -> FolderConnection:
        """Return a connection for the running loop. A node that it starts runs until ``leave`` or the program's end."""
        connection = FolderConnection(self, timeout_s, memory)
        hosts = _HOSTS.get()
        hosts.get().farewell = hosts.end
        host = hosts.host_of(self.key())
        with hosts.lock:
            if self._joined != (hosts, host):
                self._joined = hosts, host
                host.clients += 1
            host.connections.add(connection)
        if connection.env.directories.are_real:
            hosts.get().call_later(STANDBY_AFTER_S, hosts.prepare_takeover)
        return connection

    async def leave(self) -> None:
        """If this was the last client of a node in this process, return when that has stopped."""
        hosts = _HOSTS.get()
        with hosts.lock:
            if self._joined is None or self._joined[0] is not hosts:  # as after a fork
                return
            _, host = self._joined
            self._joined = None
            host.clients -= 1
        await asyncio.shield(hosts.get().call(host.stop_if_unused))

    async def find(self, env: Env) -> Admission:
        if self._joined is not None:
            hosts, host = self._joined
            if (own := await hosts.get().call(host.admission)) is not None:
                return own
        found = await env.directories.find_host(self.path(), lambda path: offloaded(env, partial(ask_directory, path)))
        if found is None:
            raise MeshUnreachable(
                f"another node uses the data directory {self.path()}. In the simulator, only clients with node=True "
                "share a directory: use such a client there too, or connect this one with join=…"
            )
        return found

    async def start(self, *, is_takeover: bool) -> bool:
        if self._joined is None:
            return False
        hosts, host = self._joined
        thread = hosts.get()

        async def start_node() -> bool:
            """On the host's thread, since importing a node would block the program's event loop."""
            if own_directories().are_real:
                _import_node()
            node = _new_node(self.path(), self._options)
            node.is_takeover = is_takeover
            node._blocking = Blocking(node, thread)  # for ``Node.running``
            thread.grace_s = max(thread.grace_s, node._config.grace_s)
            return await host.start(node, self.path())

        return await thread.call(start_node)

    def is_starting(self) -> bool:
        return own_directories().is_locked(self.path() / START_LOCK)

    def check(self, running: Admission) -> None:
        mesh = running.mesh
        if self._options.get("mesh", mesh.name) != mesh.name:
            raise DataOfAnotherMesh(str(self.path()), mesh.name, self._options["mesh"])
        if self._has_secret and mesh.id == admission(mesh.name, secret=None, open=True).id:
            raise ValueError(
                f"the node of {self.path()} runs without a secret, and would share this client's writes with other "
                "such nodes: stop the process that has no secret. Nothing was written"
            )

    def key(self) -> str:
        """Return a name that is the same for all paths to this directory."""
        return os.path.realpath(self.path())


def _import_node() -> None:
    with IMPORTING:
        import_module("gossamer.mesh.hosted_node")
        import_module("gossamer.transport.network.listener")  # with aiohttp, which the start would import


def _new_node(data: str | PathLike[str], options: Mapping[str, Any]) -> HostedNode:
    with IMPORTING:
        from gossamer.mesh.hosted_node import HostedNode

    return HostedNode(data=data, **options)


def _are_plainly_valid(data: object, options: Mapping[str, Any]) -> bool:
    """Whether ``Node`` is sure to accept these arguments. A client then imports it only if it becomes the host."""
    secret = options["secret"]
    return (
        options.keys() <= {"mesh", "secret"}
        and isinstance(options.get("mesh", ""), str)
        and (secret is None or (isinstance(secret, str | bytes) and bool(spelled(secret))))
        and (isinstance(data, Path) or (isinstance(data, str) and bool(data.strip())))
    )

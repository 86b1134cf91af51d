"""The clients that ``connect`` has opened for directories.

One keeps running after its last connection, since a web app may open a connection for each request, and has to
replicate in between.
"""

import os
import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol, cast
from weakref import WeakSet

from gossamer.mesh.base.simulated_process import SIMULATED
from gossamer.mesh.client import Client
from gossamer.mesh.core.blocking import Blocking, live_object
from gossamer.mesh.dbapi.errors import refusal
from gossamer.transport.system import at_fork

IDLE_MAX = 8  # clients without a connection; beyond it the oldest stops, as when each test has a directory of its own
NEEDS_DIRECTORY = "a connection needs a real data directory"


class _User(Protocol):
    _is_closed: bool


@dataclass(eq=False)
class _Shared:
    directory: str
    options: Mapping[str, Any]
    blocking: Blocking
    users: WeakSet[_User] = field(default_factory=WeakSet)

    @property
    def is_idle(self) -> bool:
        return all(user._is_closed for user in self.users)


_SHARED: list[_Shared] = []  # the latest used comes last
_CHANGING = threading.RLock()
at_fork(_CHANGING.release, before=_CHANGING.acquire, in_parent=_CHANGING.release)


def client_for(database: object, options: Mapping[str, Any]) -> Blocking:
    """Return the blocking form of the client for the arguments of ``connect``."""
    if SIMULATED.get() is not None:
        raise refusal("connect() in the simulator", f"{NEEDS_DIRECTORY}, so use client.table() there")
    client = live_object(database)
    if isinstance(client, Client):
        if options:
            raise TypeError(f"connect() takes no {', '.join(options)} with a client: give that to the client")
        if client._folder is None:
            raise refusal("connect() with a client without node=", f"{NEEDS_DIRECTORY}: use Client(data=…, node=True)")
        return database if isinstance(database, Blocking) else client._client_for_sql()
    if not isinstance(database, str | os.PathLike):
        raise TypeError(f"database must be a directory or a Client, got {type(database).__name__}")
    if options.get("join") is not None or options.get("node") is False:
        raise refusal("connect() with join=", f"{NEEDS_DIRECTORY}: pass node={{'bootstrap': ADDRESS}}")
    if os.fspath(database) in ("", ":memory:"):
        raise refusal("a database in memory", f"{NEEDS_DIRECTORY}, such as a temporary one")
    if Path(database).expanduser().is_file():
        advice = "name a directory, and copy each table there with `gossamer table import TABLE FILE --data DIRECTORY`"
        raise refusal(f"the file {os.fspath(database)!r}", advice)
    return _shared_client(_directory_of(database), {"node": True, **options})


def _directory_of(database: str | os.PathLike[str]) -> str:
    return os.path.realpath(Path(database).expanduser())


def _shared_client(directory: str, options: Mapping[str, Any]) -> Blocking:
    with _CHANGING:
        shared = next((it for it in _SHARED if (it.directory, it.options) == (directory, options)), None)
        if shared is None:
            shared = _Shared(directory, options, cast("Blocking", Client(data=directory, **options).blocking()))
            idle = [other for other in _SHARED if other.is_idle]
            # Its node would go on with the former options.
            _stop([other for other in idle if other.directory == directory or other in idle[:-IDLE_MAX]])
        else:
            _SHARED.remove(shared)
        _SHARED.append(shared)
        return shared.blocking


def note_user(blocking: Blocking, user: _User) -> None:
    with _CHANGING:
        for shared in _SHARED:
            if shared.blocking is blocking:
                shared.users.add(user)


def stop_idle(database: str | os.PathLike[str]) -> None:
    """Stop the clients of this directory that have no open connection."""
    directory = _directory_of(database)
    with _CHANGING:
        _stop([shared for shared in _SHARED if shared.directory == directory and shared.is_idle])


def _stop(clients: list[_Shared]) -> None:
    for shared in clients:
        _SHARED.remove(shared)
        shared.blocking.stop()

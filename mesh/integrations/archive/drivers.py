"""Selects the archive driver for a database URL, and parses the URL options that all drivers share."""

import re
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from gossamer.mesh.base.pinned_path import PinnedPath
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.drivers import Drivers
from gossamer.mesh.integrations.archive.interface import Archive

BUILT_IN = {
    "sqlite": "gossamer.mesh.integrations.archive.sqlite:SqliteArchive",
    "postgresql": "gossamer.mesh.integrations.archive.postgresql:PostgresArchive[postgres]",
    "mongodb": "gossamer.mesh.integrations.archive.mongodb:MongoArchive[mongodb]",
    "mongodb+srv": "gossamer.mesh.integrations.archive.mongodb:MongoArchive[mongodb]",
    "redis": "gossamer.mesh.integrations.archive.redis:RedisArchive[redis]",
    "redis+unix": "gossamer.mesh.integrations.archive.redis:RedisArchive[redis]",
    "unix": "gossamer.mesh.integrations.archive.redis:RedisArchive[redis]",
}
DRIVERS = Drivers[AbstractAsyncContextManager[Archive]]("archive", BUILT_IN)


class Target(NamedTuple):
    """A node's external database, with the factory for connections to it."""

    url: Url
    create: Callable[[Url], AbstractAsyncContextManager[Archive]] = DRIVERS.create

    @classmethod
    def of(cls, given: object) -> Target:
        """Create the target for a URL or a driver. Raises ``InvalidUrl``, ``MissingExtra`` and ``TypeError``."""
        if isinstance(given, str):
            keep_ms_of(url := DRIVERS.parse(given))
            return cls(url)
        if not isinstance(given, AbstractAsyncContextManager) or not hasattr(given, "put"):
            raise TypeError(f"archive must be a URL, an Archive, True or False, not {type(given).__name__}")
        return cls(Url(type(given).__name__), lambda _: given)

    def pinned(self) -> Target:
        """Return a target whose connections all open the SQLite file that its path names now."""
        if self.url.scheme != "sqlite":
            return self
        path = PinnedPath(Path(self.url.path).expanduser())
        return Target(self.url, lambda url: self.create(replace(url, path=str(path()))))


def register_archive(scheme: str, driver: Callable[[Url], AbstractAsyncContextManager[Archive]]) -> None:
    """Let ``archive`` and ``--archive`` of a node accept URLs with ``scheme``, in this process.

    ``driver`` is called for each connection, and once to check the URL. It must do no I/O. The node enters its result
    with ``async with``, which connects and gives an ``Archive``.
    """
    DRIVERS.register(scheme, driver)


def keep_ms_of(url: Url) -> int:
    """How long tasks, events and calls stay in that database; 0 for no limit. Raises ``InvalidUrl``."""
    return round(url.number("keep_days", 0, most=36_500) * 86_400_000)


def checked_prefix(url: Url, *own_options: str) -> str:
    """Check the options of ``url``, and return the beginning of the names of its tables. Raises ``InvalidUrl``."""
    # The value of resend has no meaning: a node sends all its rows to a URL that is new to it.
    url.check_options("prefix", "keep_days", "resend", *own_options)
    keep_ms_of(url)
    if not re.fullmatch(r"[a-z][a-z0-9_]{0,31}", prefix := url.options.get("prefix", "gossamer")):
        raise url.invalid("has an invalid prefix=", "Give up to 32 of a-z, 0-9 and _, beginning with a letter")
    return prefix

"""``zookeeper://HOST,…[/PATH]``: one ephemeral znode for each node, ``/PATH/ID``, which ends with its session."""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Self

from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError, NoNodeError
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.security import make_digest_acl

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.supervisor import CHECK_SERVER
from gossamer.mesh.extensions.connections.worker import Worker
from gossamer.mesh.integrations.registries.registry import (
    DEFAULT_NAME,
    ENTRIES_MAX,
    Registry,
    RegistryEntry,
    from_json,
    to_json,
    ttl_of,
)
from gossamer.transport.address import join_address

PORT = 2181
ANSWER_S = 4.0  # kazoo keeps a request for as long as it has no connection


class ZooKeeperRegistry(Registry):
    """The ZooKeeper driver.

    The ``ttl`` of the URL is the timeout of the session. With a user, only that user may access what it creates.
    """

    def __init__(self, url: Url) -> None:
        url.check_options("ttl")
        self._url = url
        self._path = f"/{url.path.strip('/') or DEFAULT_NAME}"
        if not self._path.isprintable() or {"", ".", ".."} & set(self._path.split("/")[1:]):
            raise url.invalid("has an invalid path", "Write it like /services/mesh")
        if url.names_password and not url.user:
            raise url.invalid("has a password without a user", "Write zookeeper://USER@HOST")
        self._hosts = ",".join(join_address(*each) for each in url.addresses(PORT))
        self._worker = Worker("zookeeper")
        self._log = _LastWarning()

    async def __aenter__(self) -> Self:
        url = self._url
        settings: dict[str, Any] = {}
        if url.tls():  # this checks the files, which kazoo takes by name
            files = {"ca": url.cacert, "certfile": url.cert, "keyfile": url.key or url.cert}
            settings |= {"use_ssl": True, "check_hostname": True, **{k: str(v) for k, v in files.items() if v}}
        if url.user:
            password = url.required_password()
            settings["auth_data"] = [("digest", f"{url.user}:{password}")]
            settings["default_acl"] = [make_digest_acl(url.user, password, all=True)]
        self._client = KazooClient(self._hosts, timeout=ttl_of(url), logger=self._log, **settings)
        try:
            await self._run(self._client.start, ANSWER_S)
        except BaseException:
            self._worker.abandon(self._stop)
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._worker.close(self._stop)

    async def entries(self) -> Sequence[RegistryEntry]:
        return await self._run(self._entries)

    async def announce(self, entry: RegistryEntry, ttl: float) -> None:
        await self._run(self._announce, f"{self._path}/{entry.node}", to_json(entry))

    async def withdraw(self, entry: RegistryEntry) -> None:
        await self._run(self._delete, f"{self._path}/{entry.node}")

    async def _run[T](self, function: Callable[..., T], *args: object) -> T:
        try:
            return await self._worker.run(function, *args)
        except KazooTimeoutError:
            cause = f" ({self._log.text})" if self._log.text else ""
            raise AdapterError(f"no answer within {ANSWER_S:g} s{cause}", CHECK_SERVER) from None
        except NoAuthError:
            remedy = f"Write zookeeper://USER@HOST, and check the password and the ACL of {self._path}"
            raise AdapterError("ZooKeeper denied permission", remedy) from None

    # -- on the worker's thread ---------------------------------------------------------------------------------------

    def _entries(self) -> list[RegistryEntry]:
        try:
            names = self._client.get_children_async(self._path).get(timeout=ANSWER_S)
        except NoNodeError:
            return []
        found = []
        for each in [self._client.get_async(f"{self._path}/{name}") for name in sorted(names)[:ENTRIES_MAX]]:
            try:
                found.append(from_json(each.get(timeout=ANSWER_S)[0] or b""))
            except NoAuthError:  # another user has created it
                found.append(RegistryEntry(()))
            except NoNodeError:  # it was removed after the listing
                continue
        return found

    def _announce(self, path: str, value: bytes) -> None:
        """After a lost session the znode is missing. After a quick restart it belongs to the former session."""
        with suppress(NoNodeError):
            stored, stat = self._client.get_async(path).get(timeout=ANSWER_S)
            if (session := self._client.client_id) and stat.ephemeralOwner == session[0]:
                if stored != value:
                    self._client.set_async(path, value).get(timeout=ANSWER_S)
                return
            self._delete(path)
        self._client.create_async(path, value, ephemeral=True, makepath=True).get(timeout=ANSWER_S)

    def _delete(self, path: str) -> None:
        with suppress(NoNodeError):
            self._client.delete_async(path).get(timeout=ANSWER_S)

    def _stop(self) -> None:
        self._client.stop()
        self._client.close()


class _LastWarning(logging.Logger):
    """Captures why a connection failed, which kazoo only logs. kazoo's debug lines contain the password."""

    def __init__(self) -> None:
        super().__init__("kazoo", logging.WARNING)
        self.text = ""

    def handle(self, record: logging.LogRecord) -> None:
        if record.exc_info:
            self.text = str(record.exc_info[1])
        elif record.args:  # the other lines only name a change of state
            self.text = record.getMessage()

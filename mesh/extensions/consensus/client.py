"""A client's ``Backend``, which forwards calls to a member. Leases belong to the client, and survive a failover."""

import asyncio
from collections.abc import AsyncGenerator

import msgspec
from msgspec.structs import replace

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.link_session import LinkSession
from gossamer.mesh.control.session import Channel, Lost
from gossamer.mesh.extensions.consensus.base.backend import (
    PAGE_ENTRIES_MAX,
    Backend,
    Changes,
    Outcome,
    Page,
    Range,
    Transaction,
)
from gossamer.mesh.extensions.consensus.base.errors import Compacted, NoQuorum, no_quorum
from gossamer.mesh.extensions.consensus.control import ChangeLease, ReadKeys, WatchKeys, WriteKeys
from gossamer.mesh.extensions.consensus.recipes.lease import Service
from gossamer.transport.base import SECOND
from gossamer.transport.system import uptime_s
from gossamer.transport.system_env import SystemEnv
from gossamer.transport.upkeep import skipped_ns

RENEWAL_S = 2.0  # a lease cannot wait until a silent member counts as failed, so its renewal goes to another one

log = escaping_logger("gossamer.client")


def service_of(connection: Connection, name: str) -> Service:
    """Return the ``Service`` that the locks and keys of one client share."""
    env = connection.env
    return Service(
        backend=RemoteBackend(connection),
        name=name,
        clock=uptime_s if isinstance(env, SystemEnv) else lambda: env.mono() / SECOND,
        skipped_s=lambda: skipped_ns(env) / SECOND,
        rng=env.rng("leases"),
        spawn=env.spawn,
        is_cut_off=connection.is_cut_off,
        emit=lambda event: log.warning("%s", event.line()),
    )


class RemoteBackend(Backend):
    """Repeats each call at another member if this one fails. Calls also raise ``MeshUnreachable``."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._revision = 0  # the latest that it has seen

    async def read(
        self, keys: Range, *, limit: int = PAGE_ENTRIES_MAX, revision: int = 0, stale: bool = False, timeout: float
    ) -> Page:
        raw = await self._connection.ask(ReadKeys(keys.start, keys.end, limit, revision, stale, timeout))
        return msgspec.msgpack.decode(raw, type=Page)

    async def transact(self, transaction: Transaction, *, timeout: float) -> Outcome:
        transaction.check()
        transaction = replace(transaction, id=self._connection.env.rng("writes").randbytes(16), after=self._revision)
        attempt = self._connection.attempt()
        while True:
            request = WriteKeys(msgspec.msgpack.encode(transaction), attempt.was_sent, timeout)
            try:
                with attempt:
                    async with self._connection.open(request) as channel:
                        outcome = msgspec.msgpack.decode(await channel.answer(), type=Outcome)
                    self._revision = outcome.revision
                    return outcome
            except Compacted as error:
                if attempt.was_sent:
                    raise no_quorum("a write", why="the voters' response was lost", may_take_effect=True) from error
                transaction = replace(transaction, after=error.oldest)
            except NoQuorum as error:
                if attempt.was_sent and not error.may_take_effect:
                    raise no_quorum("a write", error.missing, nodes=error.nodes, may_take_effect=True) from error
                raise

    async def watch(self, keys: Range, after: int, *, timeout: float) -> AsyncGenerator[Changes]:
        attempt = self._connection.attempt()
        while True:
            with attempt:
                async with self._connection.open(WatchKeys(keys.start, keys.end, after, timeout)) as channel:
                    async for raw in channel:
                        changes = msgspec.msgpack.decode(raw, type=Changes)
                        after = changes.revision
                        attempt.failures = 0
                        yield changes

    async def grant(self, lease: int, ttl_s: float, *, timeout: float) -> None:
        await self._connection.ask(ChangeLease("grant", lease, timeout, ttl_s))

    async def keep_alive(self, lease: int, *, key: bytes = b"", timeout: float) -> None:
        attempt = self._connection.attempt()
        while True:
            with attempt:
                session = await self._connection.session()
                async with self._connection.open(ChangeLease("keep_alive", lease, timeout, key=key)) as channel:
                    timer = asyncio.get_running_loop().call_later(RENEWAL_S, self._on_late_renewal, session, channel)
                    try:
                        await channel.answer()
                    finally:
                        timer.cancel()
                return

    def _on_late_renewal(self, session: LinkSession, channel: Channel) -> None:
        if self._connection.leave_if_silent(session):
            channel.fail(Lost())

    async def break_lock(self, lease: int, key: bytes, *, timeout: float) -> bool:
        return bool(await self._connection.ask(ChangeLease("revoke", lease, timeout, key=key)))

    async def revoke(self, lease: int, *, timeout: float) -> bool:
        return bool(await self._connection.ask(ChangeLease("revoke", lease, timeout)))

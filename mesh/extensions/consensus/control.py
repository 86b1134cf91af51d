"""The requests by which clients and commands use the ``Backend`` of a member. Transactions and results are MessagePack.

A member imports this module with the first request of any kind, so the rest is imported when it is needed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated, Any, Literal

import msgspec
from msgspec import Meta

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.base.errors import ValueRefused
from gossamer.mesh.base.excerpts import PREVIEW_CHARS, excerpt
from gossamer.mesh.core.control_request import ControlQuery, ControlRequest, ControlStream, DangerousRequest, Limit
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.consensus.base.rights import VOTE, WRITE_KEYS
from gossamer.mesh.extensions.consensus.extension import ConsensusExtension

if TYPE_CHECKING:
    from gossamer.mesh.extensions.consensus.base.backend import Page, StoredKey
    from gossamer.mesh.extensions.consensus.member_backend import MemberBackend

CALLERS_MAX = 5000  # holders and waiters that are read of all locks, and as many of all leaders

Prefix = Annotated[str, Meta(max_length=1024)]
Positive = Annotated[float, Meta(gt=0)]
Revision = Annotated[int, Meta(ge=0)]


def _backend(node: CoreNode) -> MemberBackend:
    from gossamer.mesh.extensions.consensus.coordination import CoordinationExtension

    return CoordinationExtension.of(node).backend


class EtcdStatus(ControlRequest, frozen=True, tag="consensus.etcd"):
    """See ``EtcdBackend.status``. The answer is None if the member uses no etcd."""

    timeout: Positive = 2.0

    async def answer(self, node: CoreNode) -> dict[str, Any] | None:
        if ConsensusExtension.of(node).uses_voters:
            return None
        return await _backend(node).etcd_status(self.timeout)


class MoveConsensus(DangerousRequest, frozen=True, tag="consensus.use"):
    """See ``MemberBackend.move``."""

    for_clients = True
    right = VOTE
    target: Literal["etcd", "voters"]
    timeout: Positive = 10.0

    async def danger(self, node: CoreNode) -> Danger:
        return _backend(node).danger_of_move(self.target)

    async def answer(self, node: CoreNode) -> None:
        await _backend(node).move(self.target, self.timeout)


class ReadKeys(ControlQuery, frozen=True, tag="consensus.read"):
    """See ``Backend.read``."""

    start: bytes
    end: bytes
    limit: Annotated[int, Meta(gt=0)]
    revision: Revision
    stale: bool
    timeout: Positive

    async def answer(self, node: CoreNode) -> bytes:
        from gossamer.mesh.extensions.consensus.base.backend import Range

        page = await _backend(node).read(
            Range(self.start, self.end),
            limit=self.limit,
            revision=self.revision,
            stale=self.stale,
            timeout=self.timeout,
        )
        return msgspec.msgpack.encode(page)


class WriteKeys(ControlRequest, frozen=True, tag="consensus.transact"):
    """See ``Backend.transact``. ``is_repeat``: another member may have run it."""

    for_clients = True
    right = WRITE_KEYS
    delays_stop = True
    transaction: bytes
    is_repeat: bool
    timeout: Positive

    async def answer(self, node: CoreNode) -> bytes:
        from gossamer.mesh.extensions.consensus.base.backend import Transaction
        from gossamer.mesh.extensions.consensus.base.errors import no_quorum

        backend = _backend(node)
        if self.is_repeat and not backend.remembers_ids:
            why = "the client's member failed before the voters responded"
            raise no_quorum("a write", why=why, remedy="Read the key to find out", may_take_effect=True)
        transaction = msgspec.msgpack.decode(self.transaction, type=Transaction)
        return msgspec.msgpack.encode(await backend.transact(transaction, timeout=self.timeout))


class WatchKeys(ControlQuery, ControlStream, frozen=True, tag="consensus.watch"):
    """See ``Backend.watch``."""

    start: bytes
    end: bytes
    after: Revision
    timeout: Positive

    async def items(self, node: CoreNode) -> AsyncGenerator[bytes]:
        from gossamer.mesh.extensions.consensus.base.backend import Range

        async with aclosing(
            _backend(node).watch(Range(self.start, self.end), self.after, timeout=self.timeout)
        ) as watch:
            async for changes in watch:
                yield msgspec.msgpack.encode(changes)


class ChangeLease(ControlRequest, frozen=True, tag="consensus.lease"):
    """See the method of ``Backend`` that ``action`` names. "revoke" with a ``key`` is ``break_lock``."""

    for_clients = True
    right = WRITE_KEYS
    repeatable = True
    action: Literal["grant", "keep_alive", "revoke"]
    lease: Annotated[int, Meta(gt=0)]
    timeout: Positive
    ttl_s: Positive = 1.0
    key: bytes = b""

    async def answer(self, node: CoreNode) -> bool:
        match self.action:
            case "grant":
                await _backend(node).grant(self.lease, self.ttl_s, timeout=self.timeout)
            case "keep_alive":
                await _backend(node).keep_alive(self.lease, key=self.key, timeout=self.timeout)
            case "revoke" if self.key:
                return await _backend(node).break_lock(self.lease, self.key, timeout=self.timeout)
            case "revoke":
                return await _backend(node).revoke(self.lease, timeout=self.timeout)
        return True


class Locks(ControlQuery, frozen=True, tag="locks"):
    """The leaders and locks whose names begin with ``prefix``, each with its holder and the callers that wait."""

    prefix: Prefix = ""

    async def answer(self, node: CoreNode) -> Any:
        rows = []
        has_more = False
        for kind in ("leader", "lock"):
            page = await read_prefix(node, f"{kind}/{self.prefix}", CALLERS_MAX)
            queues: dict[str, list[StoredKey]] = defaultdict(list)
            for entry in page.entries:
                name, _ = split_key(entry)
                queues[name].append(entry)
            if page.has_more:
                has_more = True
                queues.popitem()  # its holder may be among the callers that were not read
            for name, queue in queues.items():
                queue.sort(key=lambda entry: entry.created)
                holder, *waiters = map(_caller, queue)
                token = queue[0].created
                rows.append({"kind": kind, "name": name, "holder": holder, "token": token, "waiters": waiters})
        return {"locks": rows, "has_more": has_more}


async def read_prefix(node: CoreNode, prefix: str, limit: int) -> Page:
    """Return the first entries with this prefix. A mesh without consensus has none. Raises ``NoQuorum``."""
    from gossamer.mesh.extensions.consensus.base.backend import TIMEOUT_S, Page, Range
    from gossamer.mesh.extensions.consensus.coordination import CoordinationExtension
    from gossamer.mesh.extensions.consensus.recipes.listing import read_all

    consensus = ConsensusExtension.of(node)
    await consensus.context.catch_up()
    if not consensus.has_consensus:
        return Page((), 0, False)
    backend = CoordinationExtension.of(node).service.backend
    return await read_all(backend, Range.of_prefix(prefix.encode()), limit=limit, timeout=TIMEOUT_S)


def split_key(entry: StoredKey) -> tuple[str, str]:
    """Return the name of the lock or store, and the rest of the key. See ``prefix_of``."""
    _, _, path = entry.key.decode(errors="replace").partition("/")
    name, _, rest = path.partition("\0")
    return name, rest


def value_of(entry: StoredKey) -> Any:
    from gossamer.mesh.extensions.consensus.recipes.values import decode_value

    try:
        return decode_value("", entry.value)
    except ValueRefused:
        return entry.value  # another program has written it to etcd


def _caller(entry: StoredKey) -> str:
    match value_of(entry):
        case [str(name), _]:
            return name
    return "?"


class Keys(ControlQuery, frozen=True, tag="kv-keys"):
    """The first linearizable keys, with the beginning of their values. ``prefix`` applies within a ``store``."""

    store: Prefix = ""
    prefix: Prefix = ""
    limit: Limit = 100

    async def answer(self, node: CoreNode) -> Any:
        page = await read_prefix(node, f"kv/{self.store}\0{self.prefix}" if self.store else "kv/", self.limit)
        rows = []
        for entry in page.entries:
            store, key = split_key(entry)
            value, _ = excerpt(value_of(entry), PREVIEW_CHARS)
            rows.append({"store": store, "key": key, "version": entry.modified, "value": value})
        return {"rows": rows, "has_more": page.has_more}

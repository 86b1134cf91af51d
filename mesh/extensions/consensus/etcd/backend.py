"""``EtcdBackend``: the calls of ``Backend`` as requests to etcd."""

import asyncio
import math
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from typing import Any
from urllib.parse import quote

from gossamer.mesh.extensions.consensus.base.backend import (
    PAGE_ENTRIES_MAX,
    Backend,
    Changes,
    Compare,
    Delete,
    Get,
    Outcome,
    Page,
    Put,
    Range,
    StoredKey,
    Transaction,
)
from gossamer.mesh.extensions.consensus.base.errors import (
    ConsensusFull,
    ConsensusRefused,
    LeaseLost,
    NoQuorum,
    no_quorum,
)
from gossamer.mesh.extensions.consensus.etcd.cluster import Call, Cluster, Member
from gossamer.mesh.extensions.consensus.etcd.messages import (
    Cause,
    Failure,
    KeyValue,
    RangeReply,
    RenewalReply,
    Reply,
    TransactionReply,
)
from gossamer.mesh.extensions.consensus.etcd.url import EtcdUrl
from gossamer.mesh.extensions.consensus.etcd.watch import watch

PAGE_BYTES = 1 << 20  # a page ends with the entry that reaches this size
FIRST_ENTRIES = 32  # etcd limits a read by count only, so a few entries show how large they are
WATCHES_MAX = 512  # each has its own connection, and many systems allow a process 1,024 files


class EtcdBackend(Backend):
    """The keys below ``/PREFIX/MESH/`` in an etcd cluster. It connects at the first call.

    Raises ``ValueError`` for an invalid URL.
    """

    def __init__(self, url: str, mesh: str) -> None:
        parsed = EtcdUrl.parse(url)
        parsed = replace(parsed, prefix=f"{parsed.prefix}{quote(mesh, safe='')}/")
        self._cluster = Cluster(parsed)
        self._prefix = parsed.prefix.encode()
        self._watches = 0

    async def close(self) -> None:
        await self._cluster.connections.close()

    async def status(self, *, timeout: float) -> dict[str, Any]:
        """The endpoints with their problems, and the ``problem`` of a linearizable read. "" means none."""

        async def problem() -> str:
            try:
                await self._cluster.run(Call("a read", timeout), self._cluster.term)
            except (NoQuorum, ConsensusRefused, Failure) as failed:
                return failed.reason if isinstance(failed, Failure) else str(failed)
            return ""

        found, text = await asyncio.gather(self._cluster.survey(timeout / 2), problem())
        endpoints = [{"address": each.address, "problem": failure.reason if failure else ""} for each, failure in found]
        return {"endpoints": endpoints, "prefix": self._prefix.decode(), "problem": text}

    async def read(
        self, keys: Range, *, limit: int = PAGE_ENTRIES_MAX, revision: int = 0, stale: bool = False, timeout: float
    ) -> Page:
        cluster = self._cluster

        async def read_parts(member: Member, token: str) -> Page:
            entries: list[StoredKey] = []
            size = 0
            at = revision
            count = min(limit, FIRST_ENTRIES)
            start = keys.start
            while True:
                body = {
                    "key": self._prefix + start,
                    "range_end": self._prefix + keys.end,
                    "limit": count,
                    "revision": at,
                }
                if stale or entries:
                    body["serializable"] = True
                    reply = await cluster.connections.post(member.address, "/v3/kv/range", body, token, RangeReply)
                else:
                    reply = await cluster.post(member, token, "/v3/kv/range", body, RangeReply)
                at = at or reply.header.revision
                for number, each in enumerate(reply.kvs, 1):
                    entries.append(self._entry(each))
                    size += len(each.key) + len(each.value)
                    if size >= PAGE_BYTES or len(entries) >= limit:
                        return Page(tuple(entries), at, reply.more or number < len(reply.kvs))
                if not reply.more:
                    return Page(tuple(entries), at)
                count = min(limit - len(entries), (PAGE_BYTES - size) * len(entries) // size + 1)
                start = entries[-1].key + b"\0"

        async def attempt(member: Member, token: str) -> Page:
            try:
                return await read_parts(member, token)
            except Failure as failed:
                if failed.cause is not Cause.COMPACTED:
                    raise
            if revision:
                async with aclosing(watch(cluster, self._prefix, keys, revision, timeout)) as changes:
                    await anext(changes)  # raises ``Compacted``: only a watch learns the oldest revision
            raise Failure(Cause.UNAVAILABLE, "compacted during the read")

        return await cluster.run(Call("a read", timeout), attempt)

    async def transact(self, transaction: Transaction, *, timeout: float) -> Outcome:
        transaction.check()
        body: dict[str, Any] = {
            "compare": [self._comparison(each) for each in transaction.compare],
            "success": [self._operation(each) for each in transaction.then],
            "failure": [self._operation(each) for each in transaction.otherwise],
        }
        only_reads = all(isinstance(each, Get) for each in (*transaction.then, *transaction.otherwise))
        if not transaction.then and not transaction.otherwise:  # etcd would compare without asking a majority
            body["success"] = [{"request_range": {"key": self._prefix, "count_only": True}}]
        call = Call("a read" if only_reads else "a write", timeout)
        path = "/v3/kv/txn"
        if not transaction.compare and len(transaction.then) == 1 and isinstance(transaction.then[0], Put):
            path = "/v3/kv/put"  # less work for etcd
            body = body["success"][0]["request_put"]

        async def attempt(member: Member, token: str) -> TransactionReply:
            if only_reads:
                return await self._cluster.post(member, token, path, body, TransactionReply)
            return await self._cluster.write(call, member, token, path, body, TransactionReply)

        try:
            reply = await self._cluster.run(call, attempt)
        except Failure as failed:
            if failed.cause is Cause.NO_LEASE:
                raise LeaseLost from None
            error = no_quorum(call.what, may_take_effect=call.may_take_effect)
            error.args = (f"etcd reports: {failed.reason}. The write may have taken effect. {failed.remedy}",)
            raise error from None
        succeeded = reply.succeeded or not transaction.compare
        results = reply.responses[: len(transaction.then if succeeded else transaction.otherwise)]
        found = (each.response_range.kvs for each in results if each.response_range is not None)
        return Outcome(
            succeeded,
            reply.header.revision,
            tuple(self._entry(each[0]) if each else None for each in found),
            sum(each.response_delete_range.deleted for each in results if each.response_delete_range is not None),
        )

    async def watch(self, keys: Range, after: int, *, timeout: float) -> AsyncGenerator[Changes]:
        if self._watches >= WATCHES_MAX:
            raise ConsensusFull(
                f"a node can have at most {WATCHES_MAX} watches and waiters on etcd",
                "Watch a prefix instead of single keys",
            )
        self._watches += 1
        try:
            async with aclosing(watch(self._cluster, self._prefix, keys, after, timeout)) as changes:
                async for each in changes:
                    yield each
        finally:
            self._watches -= 1

    async def grant(self, lease: int, ttl_s: float, *, timeout: float) -> None:
        # etcd counts whole seconds, and raises a short time to 1.5 election timeouts. A longer lease is safe.
        body = {"ID": str(lease), "TTL": math.ceil(ttl_s)}
        await self._change_lease(Call("a new lease", timeout), "/v3/lease/grant", body, Cause.LEASE_EXISTS)

    async def revoke(self, lease: int, *, timeout: float) -> bool:
        return await self._change_lease(
            Call("ending a lease", timeout), "/v3/lease/revoke", {"ID": str(lease)}, Cause.NO_LEASE
        )

    async def _change_lease(self, call: Call, path: str, body: dict[str, Any], done: Cause) -> bool:
        """Grant or revoke a lease. The error ``done`` means that this had already happened. Return False if it had,
        other than by an earlier attempt of this call."""

        async def attempt(member: Member, token: str) -> None:
            await self._cluster.confirm(member, token)
            was_in_doubt = call.may_take_effect
            call.may_take_effect = True
            try:
                await self._cluster.post(member, token, path, body, Reply)
            except Failure as failed:
                call.may_take_effect = was_in_doubt or failed.cause is Cause.UNKNOWN
                raise

        try:
            await self._cluster.run(call, attempt)
        except Failure as failed:
            if failed.cause is not done:
                raise ConsensusFull(f"etcd reports: {failed.reason}", failed.remedy) from None
            return call.may_take_effect
        return True

    async def keep_alive(self, lease: int, *, key: bytes = b"", timeout: float) -> None:
        cluster = self._cluster

        async def attempt(member: Member, token: str) -> bool:
            # A renewal is not written to the log, and in etcd 3.4 a deposed leader still confirms it, while its
            # successor lets the lease expire. So it counts only if a majority is still in the same term afterwards.
            body = {"ID": str(lease)}
            reply = await cluster.connections.first(member.address, "/v3/lease/keepalive", body, token, RenewalReply)
            wanted = {"key": self._prefix + key, "keys_only": True}
            read = await cluster.post(member, token, "/v3/kv/range", wanted, RangeReply)
            if read.header.raft_term != reply.header.raft_term:
                raise Failure(Cause.UNAVAILABLE, "the leader has changed")
            return reply.ttl > 0 and (not key or any(each.lease == lease for each in read.kvs))

        if not await cluster.run(Call("renewing a lease", timeout), attempt):
            raise LeaseLost

    def _entry(self, found: KeyValue) -> StoredKey:
        return StoredKey(
            found.key[len(self._prefix) :], found.value, found.create_revision, found.mod_revision, found.lease
        )

    def _comparison(self, compare: Compare) -> dict[str, Any]:
        if compare.field == "created":
            target = "CREATE"
            field = "create_revision"
        else:
            target = "MOD"
            field = "mod_revision"
        return {"key": self._prefix + compare.key, "target": target, field: compare.revision}

    def _operation(self, operation: Put | Delete | Get) -> dict[str, Any]:
        key = self._prefix + operation.key
        if isinstance(operation, Put):
            return {"request_put": {"key": key, "value": operation.value, "lease": str(operation.lease)}}
        return {"request_delete_range" if isinstance(operation, Delete) else "request_range": {"key": key}}

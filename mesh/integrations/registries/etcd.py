"""``etcd://HOST,…[/PREFIX]``: one key for each node, ``/PREFIX/@nodes/ID``, which ends with its lease."""

import math
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused, NoQuorum
from gossamer.mesh.extensions.consensus.etcd.cluster import Call, Cluster
from gossamer.mesh.extensions.consensus.etcd.messages import Failure, GrantReply, RangeReply, RenewalReply, Reply
from gossamer.mesh.extensions.consensus.etcd.url import EtcdUrl
from gossamer.mesh.integrations.registries.registry import ENTRIES_MAX, Registry, RegistryEntry, from_json, to_json

FOLDER = "@nodes/"  # consensus keeps its keys below the quoted name of a mesh, which has no @
CALL_S = 4.0  # timeout including retries; long enough for a leader election


class EtcdRegistry(Registry):
    """The etcd driver. Each request is safe to retry: a duplicate lease is never used, and expires."""

    def __init__(self, url: Url) -> None:
        url.check_options("ttl")
        parsed = EtcdUrl.of(url)
        self._cluster = Cluster(parsed)
        self._folder = f"{parsed.prefix}{FOLDER}".encode()
        self._leases: dict[str, int] = {}  # by node

    async def __aexit__(self, *error: object) -> None:
        await self._cluster.connections.close()

    async def entries(self) -> Sequence[RegistryEntry]:
        keys = {"key": self._folder, "range_end": self._folder[:-1] + b"0", "limit": ENTRIES_MAX}
        return [from_json(each.value) for each in (await self._ask("/v3/kv/range", keys, RangeReply)).kvs]

    async def announce(self, entry: RegistryEntry, ttl: float) -> None:
        key = self._key(entry)
        value = to_json(entry)
        lease = self._leases.get(entry.node)
        if lease and await self._renew(lease):
            found = await self._ask("/v3/kv/range", {"key": key}, RangeReply)
            if [(each.value, each.lease) for each in found.kvs] == [(value, lease)]:
                return  # each write makes etcd's history longer
        else:
            granted = await self._ask("/v3/lease/grant", {"TTL": math.ceil(ttl)}, GrantReply)
            lease = self._leases[entry.node] = granted.lease
        await self._ask("/v3/kv/put", {"key": key, "value": value, "lease": str(lease)}, Reply)

    async def withdraw(self, entry: RegistryEntry) -> None:
        self._leases.pop(entry.node, None)
        await self._ask("/v3/kv/deleterange", {"key": self._key(entry)}, Reply)

    def _key(self, entry: RegistryEntry) -> bytes:
        return self._folder + entry.node.encode()

    async def _renew(self, lease: int) -> bool:
        """Renew a lease. etcd also confirms the renewal of an expired one, but without a time to live."""
        first = partial(self._cluster.connections.first, path="/v3/lease/keepalive", body={"ID": str(lease)})
        return (await self._run(lambda address, token: first(address, token=token, kind=RenewalReply))).ttl > 0

    async def _ask[R: Reply](self, path: str, body: dict[str, Any], kind: type[R]) -> R:
        return await self._run(lambda address, token: self._cluster.connections.post(address, path, body, token, kind))

    async def _run[R: Reply](self, request: Callable[[str, str], Awaitable[R]]) -> R:
        call = Call("a request", CALL_S)
        try:
            return await self._cluster.run(call, lambda member, token: request(member.address, token))
        except NoQuorum:
            raise AdapterError(call.why, call.remedy) from None
        except ConsensusRefused as refused:
            reason, _, remedy = str(refused).partition(". ")
            raise AdapterError(reason, remedy) from None
        except Failure as failed:
            raise AdapterError(f"etcd reports: {failed.reason}", failed.remedy) from None

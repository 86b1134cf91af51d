"""``consul://HOST,…[/SERVICE]``: each node is an instance of one service, with a TTL check, and its agents as tags.

Source  Consul's HTTP API: ``/agent/service``, ``/agent/check``, ``/catalog/nodes`` and ``/health``.
"""

import asyncio
import math
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Self

import aiohttp
import msgspec

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.integrations.registries.registry import DEFAULT_NAME, Registry, RegistryEntry
from gossamer.transport.address import join_address, split_address

PORT = 8500
TLS_PORT = 8501
TOKEN_VARIABLE = "CONSUL_HTTP_TOKEN"  # as Consul's own tools read it
CONNECT_S = 2.0  # connect timeout; then the next host of the URL is tried
ANSWER_S = 2.0  # response timeout, with the same effect unless no host is faster
ANSWER_BYTES_MAX = 32 << 20  # an instance takes about 2 kB
META_CHARS_MAX = 512  # Consul's limit for one value
REMOVE_AFTER_S = 60  # an expired instance stays in the catalog for this time, which is Consul's minimum


class _Service(msgspec.Struct, rename="pascal"):
    address: str = ""
    port: int = 0
    tags: list[str] | None = None
    meta: dict[str, str] | None = None


class _Host(msgspec.Struct, rename="pascal"):
    address: str = ""


class _Instance(msgspec.Struct, rename="pascal"):
    service: _Service
    node: _Host


class ConsulRegistry(Registry):
    """The Consul driver. The password is an ACL token. An instance belongs to the Consul agent that registered it."""

    def __init__(self, url: Url) -> None:
        url.check_options("ttl")
        self._url = url
        self._service = url.path.strip("/") or DEFAULT_NAME
        if not re.fullmatch(r"\w[\w.-]{0,127}", self._service, re.ASCII):
            raise url.invalid("has an invalid service name", "Use at most 128 letters, digits and dashes")
        self._addresses = [join_address(*each) for each in url.addresses(TLS_PORT if url.has_tls else PORT)]
        self._announced: dict[str, tuple[RegistryEntry, float]] = {}  # by node

    async def __aenter__(self) -> Self:
        token = (self._url.password() or os.environ.get(TOKEN_VARIABLE, "")).strip()
        if not (token.isascii() and token.isprintable()):
            raise AdapterError("the token for Consul has invalid characters", "Give only the token, on one line")
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=self._url.tls() or True),
            headers={"X-Consul-Token": token} if token else {},
            timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_S),
        )
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._session.close()

    async def entries(self) -> Sequence[RegistryEntry]:
        raw = await self._ask("GET", f"health/service/{self._service}?passing=true")
        try:
            entries = [_entry(each) for each in msgspec.json.decode(raw, type=list[_Instance])]
        except msgspec.DecodeError:
            raise AdapterError("the response is not from Consul", "Give the HTTP port of a Consul agent") from None
        # Consul leaves out what a token may not read, without an error. A cluster always has a node.
        if not entries and (await self._request("GET", "catalog/nodes"))[1].strip() == b"[]":
            raise self._refusal(403, b"")
        return entries

    async def announce(self, entry: RegistryEntry, ttl: float) -> None:
        if self._announced.get(entry.node) == (entry, ttl):
            status, _ = await self._request("PUT", f"agent/check/pass/service:{self._id(entry)}")
            if status == 200:  # else the agent has lost it; the status for that differs among versions
                return
        host, port = split_address(entry.addresses[0])
        addresses = " ".join(entry.addresses)
        if len(addresses) > META_CHARS_MAX:
            addresses = addresses[:META_CHARS_MAX].rpartition(" ")[0]
        meta = {"node": entry.node, "mesh": entry.mesh, "name": entry.name, "addresses": addresses}
        check = {
            "TTL": f"{math.ceil(ttl)}s",
            "Status": "passing",
            "DeregisterCriticalServiceAfter": f"{REMOVE_AFTER_S}s",
        }
        service = {"ID": self._id(entry), "Name": self._service, "Address": host, "Port": port, "Tags": entry.agents}
        await self._ask("PUT", "agent/service/register", {**service, "Meta": meta, "Check": check})
        await self._ask("PUT", f"agent/check/pass/service:{self._id(entry)}")  # a check that existed keeps its status
        self._announced[entry.node] = entry, ttl

    async def withdraw(self, entry: RegistryEntry) -> None:
        self._announced.pop(entry.node, None)
        status, raw = await self._request("PUT", f"agent/service/deregister/{self._id(entry)}")
        if status != 200 and (await self._request("GET", f"agent/service/{self._id(entry)}"))[0] != 404:
            raise self._refusal(status, raw)

    def _id(self, entry: RegistryEntry) -> str:
        return f"{self._service}-{entry.node}"

    async def _ask(self, method: str, path: str, body: Any = None) -> bytes:
        status, raw = await self._request(method, path, body, must_succeed=True)
        if status != 200:
            raise self._refusal(status, raw)
        return raw

    async def _request(
        self, method: str, path: str, body: Any = None, *, must_succeed: bool = False
    ) -> tuple[int, bytes]:
        """All requests go to one agent until it fails, and then to the next one in the URL. A second round waits for
        slow agents.

        An agent that is partitioned from its cluster answers with 500. Old versions do so for an unknown id too, so
        that status is a failure of the agent only with ``must_succeed``.
        """
        others = len(self._addresses) - 1
        for limit_s in [*[ANSWER_S] * (others + 1), *[None] * others] if others else []:
            with suppress(aiohttp.ClientError, TimeoutError):
                async with asyncio.timeout(limit_s):
                    status, raw = await self._request_first(method, path, body)
                if status < 500 or not must_succeed:
                    return status, raw
            self._addresses.append(self._addresses.pop(0))
        return await self._request_first(method, path, body)

    async def _request_first(self, method: str, path: str, body: Any) -> tuple[int, bytes]:
        url = f"{'https' if self._url.has_tls else 'http'}://{self._addresses[0]}/v1/{path}"
        # Without redirects the token goes only where the URL points.
        async with self._session.request(method, url, json=body, allow_redirects=False) as response:
            raw = bytearray()
            async for chunk in response.content.iter_any():
                raw += chunk
                if len(raw) > ANSWER_BYTES_MAX:
                    raise AdapterError(
                        f"Consul's response exceeds {ANSWER_BYTES_MAX} bytes", "Give the mesh its own service"
                    )
            return response.status, bytes(raw)

    def _refusal(self, status: int, raw: bytes) -> AdapterError:
        """Build the error for a failed request. The response is not quoted, since it may contain the token."""
        if status in (401, 403):
            remedy = (
                f"Give a token with service:write on {self._service} and node:read, in {self._url.password_variable}"
            )
            return AdapterError("Consul denied permission", f"{remedy} or password_file=FILE")
        if b"HTTPS" in raw:
            return AdapterError("Consul requires TLS", "Write consuls:// or add cacert=FILE to the URL")
        return AdapterError(f"Consul returned HTTP status {status}", "Check the port, and Consul's log")


def _entry(instance: _Instance) -> RegistryEntry:
    """An instance that another program has registered may have only a port, which is then one of its Consul node."""
    service = instance.service
    meta = service.meta or {}
    addresses = meta.get("addresses", "").split() or [
        join_address(service.address or instance.node.address, service.port)
    ]
    node, mesh, name = (meta.get(each, "") for each in ("node", "mesh", "name"))
    return RegistryEntry(tuple(addresses), node, mesh, name, tuple(service.tags or ()))

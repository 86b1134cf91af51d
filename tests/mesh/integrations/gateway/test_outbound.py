"""Addresses that somebody outside names: what is not public is never dialled. No name is looked up here, and the only
server is one of this test."""

from __future__ import annotations

from collections.abc import AsyncIterator
from ipaddress import ip_address

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from gossamer.mesh.integrations.gateway.http.outbound import NotAllowed, Outbound, is_public

NAMES = {
    "public.test": ["93.184.215.14"], "inside.test": ["10.0.0.7"], "both.test": ["93.184.215.14", "127.0.0.1"],
    "local.test": ["127.0.0.1"], "none.test": [],
}  # fmt: skip


async def resolve(host: str, _: int) -> list[str]:
    return NAMES.get(host, [])


@pytest.mark.parametrize(
    "text",
    [
        "127.0.0.1", "10.1.2.3", "172.16.0.1", "192.168.1.1", "169.254.169.254", "100.64.0.1", "0.0.0.0", "224.0.0.1",
        "255.255.255.255", "::1", "::", "fe80::1", "fc00::1", "fec0::1", "::ffff:127.0.0.1", "::ffff:10.0.0.1",
        "2002:7f00:1::", "64:ff9b::a00:1", "ff02::1",
    ],
)  # fmt: skip
def test_what_is_not_public(text: str) -> None:
    assert not is_public(ip_address(text))


@pytest.mark.parametrize("text", ["93.184.215.14", "2606:2800:21f:cb07::1", "::ffff:93.184.215.14"])
def test_what_is_public(text: str) -> None:
    assert is_public(ip_address(text))


async def test_every_address_of_a_name_counts() -> None:
    outbound = Outbound(resolve=resolve)
    assert await outbound.check("https://public.test/hook") == ["93.184.215.14"]
    for url in (
        "http://inside.test", "http://both.test", "http://none.test", "http://127.1:80", "http://[::1]/", "file:///etc",
        "http://", "ftp://public.test", "http://public.test:x",
    ):  # fmt: skip
        with pytest.raises(NotAllowed):
            await outbound.check(url)


async def test_what_is_allowed_by_name_or_network() -> None:
    outbound = Outbound(["inside.test", "127.0.0.0/8"], resolve)
    assert await outbound.check("http://INSIDE.test") == ["10.0.0.7"]
    assert await outbound.check("http://127.0.0.1:1") == ["127.0.0.1"]
    assert await outbound.check("http://both.test") == NAMES["both.test"]
    with pytest.raises(NotAllowed, match="by name"):
        await outbound.check("http://10.0.0.7")


@pytest.fixture
async def server() -> AsyncIterator[TestServer]:
    async def answer(request: web.Request) -> web.Response:
        return web.Response(text=request.headers["host"], headers={"location": "/elsewhere"}, status=302)

    app = web.Application()
    app.router.add_get("/", answer)
    async with TestServer(app) as found:
        yield found


@pytest.mark.parametrize("package", ["httpx", "httpx2"])
async def test_what_was_checked_is_dialled_under_its_name(server: TestServer, package: str) -> None:
    http = pytest.importorskip(package)
    asked = []

    async def once(host: str, port: int) -> list[str]:
        asked.append(host)
        return NAMES.get(host, [])

    async with Outbound(["local.test"], once).client(http) as client:
        answer = await client.get(f"http://local.test:{server.port}/")
    assert (answer.status_code, answer.text) == (302, f"local.test:{server.port}"), "and no redirect is followed"
    assert asked == ["local.test"]
    async with Outbound(resolve=once).client(http) as client:
        with pytest.raises(NotAllowed):
            await client.get(f"http://local.test:{server.port}/")


async def test_a_host_of_many_combining_marks_is_refused_before_it_is_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    """``urlsplit`` would normalise it in quadratic time."""
    outbound = Outbound(resolve=resolve)
    assert await outbound.check("https://public.test/" + "é" * 4000) == NAMES["public.test"]
    monkeypatch.delattr("gossamer.mesh.integrations.gateway.http.outbound.urlsplit")
    with pytest.raises(NotAllowed, match="outside of ASCII"):
        await outbound.check("https://a" + "\u0301\u0316" * 30_000 + ".test/")

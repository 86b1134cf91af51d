"""Outgoing HTTP under the machine's proxy and certificate settings. All servers and proxies are those of this test."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import ModuleType

import pytest
import trustme
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from gossamer.mesh.integrations.gateway.http import connections
from gossamer.mesh.integrations.gateway.http.connections import proxy_for
from gossamer.mesh.integrations.gateway.http.outbound import NotAllowed, Outbound
from gossamer.mesh.integrations.gateway.http.provider_keys import ProviderKeys
from tests.lan.lan import NEVER_S

NAMES = {"inside.test": ["127.0.0.1"], "two.test": ["127.0.0.2", "127.0.0.1"]}
OUTSIDE = "https://outside.test"


async def resolve(host: str, _: int) -> list[str]:
    return NAMES.get(host, [])


@pytest.fixture(autouse=True)
def no_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "https_proxy", "all_proxy", "no_proxy", "ssl_cert_file", "ssl_cert_dir"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


@pytest.fixture(params=["httpx", "httpx2"])
def http(request: pytest.FixtureRequest) -> ModuleType:
    return pytest.importorskip(request.param)


class Company:
    """A server with a certificate of the company's authority, and a proxy that leads every tunnel there."""

    port = proxy_port = 0

    def __init__(self) -> None:
        self.requests: list[str] = []
        self.tunnels: list[str] = []
        self.proxy_status = 200

    async def serve(self, request: web.BaseRequest) -> web.Response:
        self.requests.append(request.host)
        return web.json_response({"jwks_uri": f"{OUTSIDE}/keys", "keys": [{"kid": "k"}]})

    async def tunnel(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.tunnels.append((await reader.readuntil(b"\r\n\r\n")).split()[1].decode())
        writer.write(f"HTTP/1.1 {self.proxy_status} Status\r\n\r\n".encode())
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.port)
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer), return_exceptions=True)


async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    try:
        while data := await source.read(1 << 16):
            target.write(data)
    finally:
        target.close()


@pytest.fixture
async def company(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Company]:
    made, authority, tls = Company(), trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("outside.test", "other.test", *NAMES).configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "company.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "company.pem"))
    server = RawTestServer(made.serve)
    await server.start_server(ssl=tls)
    async with server, await asyncio.start_server(made.tunnel, "127.0.0.1", 0) as proxy:
        made.port, made.proxy_port = server.port, proxy.sockets[0].getsockname()[1]
        yield made


@pytest.fixture
def proxied(company: Company, monkeypatch: pytest.MonkeyPatch) -> Company:
    monkeypatch.setenv("HTTPS_PROXY", f"http://ann:hunter2@127.0.0.1:{company.proxy_port}")
    return company


@pytest.mark.parametrize(
    ("url", "is_proxied"),
    [
        ("https://outside.test/", True), ("http://outside.test/", False), ("https://localhost:1/", False),
        ("https://ann:x@127.0.0.1:1/", False), ("https://[::1]:1/", False), ("https://[::1]/", False),
        ("https://a.lan:1/", False), ("https://10.1.2.3/", False), ("https://10.2.2.3/", True),
    ],
)  # fmt: skip
def test_which_urls_have_a_proxy(monkeypatch: pytest.MonkeyPatch, url: str, is_proxied: bool) -> None:
    monkeypatch.setenv("HTTPS_PROXY", "proxy.test:3128")
    monkeypatch.setenv("ALL_PROXY", "socks5://proxy.test:1080")
    monkeypatch.setenv("NO_PROXY", ".lan, 10.1.0.0/16")
    assert proxy_for(url) == ("http://proxy.test:3128" if is_proxied else None)


async def test_a_certificate_counts_only_if_the_machine_trusts_it(company, http, monkeypatch) -> None:
    url, outbound = f"https://inside.test:{company.port}", Outbound(["inside.test"], resolve)
    async with outbound.client(http) as client:
        assert (await client.get(url)).status_code == 200
    monkeypatch.delenv("SSL_CERT_FILE")
    async with outbound.client(http) as client:
        with pytest.raises(http.ConnectError, match=r"(?i)certificate"):
            await client.get(url)


async def test_an_import_reaches_only_its_own_and_allowed_names_through_the_proxy(proxied: Company, http) -> None:
    async with Outbound(resolve=resolve).client(http, server=OUTSIDE) as client:
        assert (await client.get(OUTSIDE)).status_code == 200
        for named_by_its_card in ("https://other.test", "https://inside.test"):
            with pytest.raises(NotAllowed, match="allow it by name"):
                await client.get(named_by_its_card)
    async with Outbound(["other.test"], resolve).client(http, server=OUTSIDE) as client:
        assert (await client.get("https://other.test")).status_code == 200
    assert proxied.tunnels == ["outside.test:443", "other.test:443"]


async def test_a_push_target_is_checked_and_never_proxied(proxied: Company, http) -> None:
    async with Outbound(resolve=resolve).client(http) as client:
        for url in (OUTSIDE, f"https://inside.test:{proxied.port}"):
            with pytest.raises(NotAllowed):
                await client.post(url)
    async with Outbound(["inside.test"], resolve).client(http) as client:
        assert (await client.post(f"https://inside.test:{proxied.port}")).status_code == 200
    assert proxied.tunnels == []


async def test_the_keys_of_a_provider_come_through_the_proxy(proxied: Company) -> None:
    keys = ProviderKeys(OUTSIDE)
    await keys.refresh()
    assert (keys.trusted, keys.problem) == ([{"kid": "k"}], "")


async def test_the_refusal_of_a_proxy_is_named_without_its_password(proxied: Company, http) -> None:
    proxied.proxy_status = 407
    await (keys := ProviderKeys(OUTSIDE)).refresh()
    async with Outbound(resolve=resolve).client(http, server=OUTSIDE) as client:
        with pytest.raises(http.ConnectError) as raised:
            await client.get(OUTSIDE)
    for text in (keys.problem, str(raised.value)):
        assert "407" in text and "proxy" in text and "hunter2" not in text


@pytest.fixture
def silent_first_address(company: Company) -> Iterator[None]:
    """With a full queue, Linux ignores further attempts to connect."""
    try:
        silent = socket.create_server(("127.0.0.2", company.port), backlog=0)
    except OSError:
        pytest.skip("needs a second loopback address")
    with silent, socket.create_connection(silent.getsockname()):
        yield


@pytest.mark.usefixtures("silent_first_address")
async def test_a_second_address_is_tried_while_the_first_is_silent(company: Company, http) -> None:
    async with Outbound(["two.test"], resolve).client(http, timeout=None) as client, asyncio.timeout(NEVER_S):
        assert (await client.post(f"https://two.test:{company.port}")).status_code == 200
    assert company.requests == [f"two.test:{company.port}"]


async def test_only_one_of_several_connections_sends_the_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "ATTEMPT_DELAY_S", 0)
    begun, sent, all_begun = [], [], asyncio.Event()

    async def send(address: str, trace: connections.Trace) -> str:
        begun.append(address)
        if len(begun) == 4:
            all_begun.set()
        await all_begun.wait()
        await trace("connection.connect_tcp.complete", {})
        await trace("http11.send_request_headers.started", {})
        sent.append(address)
        return address

    assert [await connections.race(["::a", "::b", "a", "b"], send)] == sent
    assert begun == ["::a", "a", "::b", "b"]

"""Gateways that speak TLS, and know callers by their certificates."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

pytest.importorskip("uvicorn", reason="needs gossamer[a2a] or gossamer[mcp]")

from gossamer import Agent, Node
from gossamer.mesh.extensions.http.admission import Limits
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.extensions.http.tls import Certificates, Tls
from gossamer.mesh.integrations.gateway.backends.base import NoEndpoint
from tests.mesh.integrations.gateway.agents import two_nodes, worker
from tests.mesh.integrations.gateway.certificates import Authority, key_in_pem

TOKEN = "0123456789abcdef"


@pytest.fixture
async def nodes() -> AsyncIterator[tuple[Node, Node]]:
    team = Agent("team", namespace="team-a")

    @team.capability("hello")
    async def hello() -> str:
        return "from team-a"

    async with two_nodes(worker()[0], team) as both:
        yield both


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@pytest.fixture
def tls(authority: Authority) -> Tls:
    return Tls(authority.sign("server"), clients=authority.path)


def as_client(authority: Authority, own: Path | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=authority.path)
    if own is not None:
        context.load_cert_chain(own)
    return context


async def test_a2a_callers_are_known_by_their_certificates(nodes: Any, authority: Authority, tls: Tls) -> None:
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    import httpx
    from a2a.client import ClientConfig, create_client

    from gossamer.mesh.integrations.a2a.gateway import A2AGateway
    from tests.mesh.integrations.a2a.test_a2a import answers, message

    async with A2AGateway(nodes[1], "0.0.0.0:0", tls=tls, tokens=Certificates({"ann": "team-a"})) as gateway:
        url = f"https://localhost:{gateway.address.rpartition(':')[2]}"
        for name, skill, said in (("ada", "translate", "tea in en"), ("ann", "hello", "from team-a")):
            http = httpx.AsyncClient(verify=as_client(authority, authority.sign(name)))
            card = (await http.get(f"{url}/.well-known/agent-card.json")).json()
            assert card["securitySchemes"] == {"certificate": {"mtlsSecurityScheme": {}, "type": "mutualTLS"}}
            assert card["supportedInterfaces"][0]["url"] == url
            async with await create_client(url, ClientConfig(httpx_client=http)) as client:
                (reply,) = await answers(client, message("tea" if name == "ada" else "", skill=skill, data={}))
            assert reply.parts[0].text == said
        own = authority.sign("ada")
        async with httpx.AsyncClient(
            verify=as_client(authority, own), headers={"origin": "https://evil.example"}
        ) as page:
            assert (await page.post(url, json={})).status_code == 403, "browsers send certificates by themselves"
        for wrong in (None, Authority(own.parent, "another").sign("ada")):
            async with httpx.AsyncClient(verify=as_client(authority, wrong)) as http:
                with pytest.raises(httpx.TransportError):
                    await http.post(url, json={})


async def test_grpc_callers_are_known_by_their_certificates_and_limited(
    nodes: Any, authority: Authority, tls: Tls
) -> None:
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    grpc = pytest.importorskip("grpc", reason="needs gossamer[a2a-grpc]")
    from a2a.types.a2a_pb2_grpc import A2AServiceStub

    from gossamer.mesh.integrations.a2a.gateway import A2AGateway
    from tests.mesh.integrations.a2a.test_a2a import message

    def channel(name: str) -> Any:
        raw = authority.sign(name).read_bytes()
        credentials = grpc.ssl_channel_credentials(
            authority.path.read_bytes(), raw[raw.index(b"-----BEGIN PRIV") :], raw
        )
        return grpc.aio.secure_channel(gateway.grpc_address, credentials)

    async with (
        A2AGateway(nodes[1], grpc="127.0.0.1:0", tls=tls, limits=Limits(open_max=1)) as gateway,
        channel("ada") as ada, channel("bob") as bob,
    ):  # fmt: skip
        counting = A2AServiceStub(ada).SendStreamingMessage(message(skill="count", data={"n": 10**9}))
        await anext(aiter(counting))  # it is under way
        with pytest.raises(grpc.aio.AioRpcError, match="many requests"):
            await A2AServiceStub(ada).SendMessage(message("tea", skill="translate"))
        said = await A2AServiceStub(bob).SendMessage(message("tea", skill="translate"))
        assert said.message.parts[0].text == "tea in en"
        counting.cancel()


async def test_mcp_callers_are_known_by_their_certificates(nodes: Any, authority: Authority, tls: Tls) -> None:
    pytest.importorskip("mcp", reason="needs gossamer[mcp]")
    import httpx2
    from mcp import Client
    from mcp.client.streamable_http import streamable_http_client

    from gossamer.mesh.integrations.mcp.server import MCPGateway

    async with (
        MCPGateway(nodes[1], tls=tls, tokens=Certificates({"spiffe://mesh/ann": "team-a"})) as gateway,
        httpx2.AsyncClient(verify=as_client(authority, authority.sign("ann", uri="spiffe://mesh/ann"))) as http,
        Client(streamable_http_client(gateway.url, http_client=http)) as client,
    ):
        assert [each.name for each in (await client.list_tools()).tools] == ["hello"]
        assert (await client.call_tool("hello")).content[0].text == "from team-a"


async def test_tokens_over_tls_need_no_certificate(nodes: Any, authority: Authority) -> None:
    pytest.importorskip("mcp", reason="needs gossamer[mcp]")
    import httpx2

    from gossamer.mesh.integrations.mcp.server import MCPGateway

    tls = Tls(authority.sign("server"))
    async with (
        MCPGateway(nodes[1], tls=tls, tokens={TOKEN: Caller("ada")}) as gateway,
        httpx2.AsyncClient(verify=as_client(authority)) as http,
    ):
        assert (await http.post(gateway.url, json={})).status_code == 401
    with pytest.raises(ValueError, match="cannot be combined"):
        MCPGateway(nodes[1], tls=Tls(authority.sign("server"), clients=authority.path), no_auth=True)
    with pytest.raises(ValueError, match=r"client certificates"):
        MCPGateway(nodes[1], "0.0.0.0:0", tls=tls)


def wrong_files() -> dict[str, tuple[Callable[[Authority, Path], Any], str]]:
    """Makes of an authority and a folder what ``Tls`` refuses, and a part of the reason."""

    def written(path: Path, text: bytes) -> Path:
        path.write_bytes(text)
        return path

    locked = key_in_pem(ec.generate_private_key(ec.SECP256R1()), b"word")
    return {
        "no PEM": (lambda ca, dir: (written(dir / "x", b"hello"),), "x has no certificate in PEM"),
        "no key": (lambda ca, dir: (ca.path,), "authority.pem has no private key in PEM: also give the key file"),
        "key of another": (lambda ca, dir: (ca.sign("a"), ca.sign("b")), "b.pem does not belong to the certificate in"),
        "key with a passphrase": (lambda ca, dir: (ca.sign("a"), written(dir / "k", locked)), "openssl pkey"),
        "expired": (lambda ca, dir: (ca.sign("a", days=(-9, -2)),), "a certificate expired on 20"),
        "not valid yet": (lambda ca, dir: (ca.sign("a", days=(2, 9)),), "check the clock"),
        "clients: no PEM": (lambda ca, dir: (ca.sign("a"), None, written(dir / "x", b"")), "x has no certificate"),
        "clients: expired": (lambda ca, dir: (ca.sign("a"), None, ca.sign("b", days=(-9, -2))), "b.pem: .* expired"),
    }


@pytest.mark.parametrize("name", wrong_files())
def test_wrong_files_are_named(authority: Authority, tmp_path: Path, name: str) -> None:
    make, why = wrong_files()[name]
    certificate, key, clients = (*make(authority, tmp_path), None, None)[:3]
    with pytest.raises(ValueError, match=why):
        Tls(certificate, key, clients=clients)


def test_a_file_that_is_missing_is_named(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="none"):
        Tls(tmp_path / "none.pem")


async def test_a_mesh_calls_another_one_with_its_certificate(nodes: Any, authority: Authority, tls: Tls) -> None:
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    pytest.importorskip("mcp", reason="needs gossamer[mcp]")
    from gossamer.mesh.integrations.a2a.gateway import A2AGateway
    from gossamer.mesh.integrations.mcp.server import MCPGateway

    own = as_client(authority, authority.sign("away"))
    async with (
        A2AGateway(nodes[1], tls=tls) as a2a, MCPGateway(nodes[1], tls=tls) as mcp,
        Node("away", mesh="elsewhere", listen="127.0.0.1:0", discovery=False) as away,
    ):  # fmt: skip
        await away.import_a2a(f"{a2a.url}/agents/worker", tls=own)
        assert await away.call("translate", {"text": "tea"}) == "tea in en"
        await away.import_mcp(mcp.url, prefix="far ", tls=own)
        assert await away.call("far translate", {"text": "tea"}) == "tea in en"
        with pytest.raises(NoEndpoint):
            await away.import_a2a(f"{a2a.url}/agents/worker", tls=as_client(authority))


def shown(server: ssl.SSLContext, client: ssl.SSLContext, name: str | None) -> bytes:
    """The certificate that a client gets which asks for ``name``."""
    wires = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [client.wrap_bio(*wires, server_hostname=name), server.wrap_bio(*reversed(wires), server_side=True)]
    waiting = [*ends]
    while waiting:
        end = waiting.pop(0)
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            waiting.append(end)
    return ends[0].getpeercert(binary_form=True) or b""


@pytest.mark.parametrize("name", ["localhost", None])
def test_after_a_renewal_new_connections_get_the_new_certificate(
    authority: Authority, caplog: pytest.LogCaptureFixture, name: str | None
) -> None:
    path = authority.sign("server")
    server, client = Tls(path, clients=authority.path).context(), as_client(authority, authority.sign("ada"))
    client.check_hostname = False
    first = shown(server, client, name)
    authority.sign("new").replace(path)
    second = shown(server, client, name)
    assert second != first and shown(server, client, name) == second
    authority.sign("old", days=(-9, -2)).replace(path)
    assert shown(server, client, name) == shown(server, client, name) == second
    path.unlink()
    assert shown(server, client, name) == second
    expired, missing = (each.getMessage() for each in caplog.records)  # each is reported once
    assert "expired on" in expired and "No such file" in missing
    authority.sign("newer").replace(path)
    assert shown(server, client, name) not in (first, second)


async def test_grpc_clients_get_the_new_certificate_after_a_renewal(nodes: Any, authority: Authority) -> None:
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    pytest.importorskip("grpc", reason="needs gossamer[a2a-grpc]")
    from gossamer.mesh.integrations.a2a.gateway import A2AGateway

    path = authority.sign("server")
    async with A2AGateway(nodes[1], grpc="127.0.0.1:0", tls=Tls(path), tokens={TOKEN: Caller("ada")}) as gateway:
        host, _, port = gateway.grpc_address.rpartition(":")
        first = await asyncio.to_thread(ssl.get_server_certificate, (host, int(port)))
        authority.sign("new").replace(path)
        assert await asyncio.to_thread(ssl.get_server_certificate, (host, int(port))) != first

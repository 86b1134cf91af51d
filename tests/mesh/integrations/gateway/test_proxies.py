"""A gateway behind a reverse proxy: its public address, and who its clients are. No socket is opened here."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

pytest.importorskip("starlette", reason="needs gossamer[a2a] or gossamer[mcp]")
pytest.importorskip("httpx", reason="needs gossamer[a2a]")

import httpx
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

from gossamer.mesh.extensions.http.admission import Admission, Limits
from gossamer.mesh.extensions.http.callers import Anyone, Caller, IssuedTokens, Tokens
from gossamer.mesh.extensions.http.proxies import Proxies, PublicAddress, public_url
from gossamer.mesh.extensions.http.request_checks import RequestChecks

TOKEN = "0123456789abcdef"
STRANGER = "192.0.2.1"


def site(callers: Any = None, *, peer: str = "127.0.0.1", limits: Limits | None = None, **options: Any) -> Any:
    """A client at ``peer``, of an application that answers with its public URL and the route that matched."""

    def route(path: str) -> Route:
        async def answer(request: Any) -> Any:
            return JSONResponse([public_url(request.scope), path])

        return Route(path, answer)

    app = Starlette(routes=[*map(route, ("/", "/mcp", "/agents/{agent}"))])
    checks = RequestChecks(app, Admission(callers or Anyone(), limits), **options)
    return httpx.AsyncClient(transport=httpx.ASGITransport(checks, client=(peer, 1)), base_url="http://localhost:8080")


def forwarded(**headers: str) -> dict[str, str]:
    return {f"x-forwarded-{name}": value for name, value in headers.items()}


@pytest.mark.parametrize("is_stripped", [True, False])
@pytest.mark.parametrize(
    ("prefix", "path", "route"),
    [
        ("/team", "/", "/"),
        ("/team", "/mcp/", "/mcp"),
        ("/a/b%20c", "/agents/a", "/agents/{agent}"),
        ("/agents", "/agents/a", "/agents/{agent}"),  # the prefix also begins a route
        ("/agents", "/", "/"),
        ("/ag", "/agents/a", "/agents/{agent}"),
    ],
)
async def test_a_prefix_works_whether_or_not_the_proxy_removes_it(
    prefix: str, path: str, route: str, is_stripped: bool
) -> None:
    sent, url = path if is_stripped else prefix + path, f"https://localhost:8080{prefix}"
    assert (await site().get(sent, headers=forwarded(proto="https", prefix=f"{prefix}/"))).json() == [url, route]
    fixed = site(proxies=Proxies(fixed=PublicAddress.parse(f"{url}/")))
    assert (await fixed.get(sent, headers=forwarded(prefix="/other", host="other"))).json() == [url, route]


@pytest.mark.parametrize(
    ("peer", "headers", "url"),
    [
        ("127.0.0.1", {}, "http://localhost:8080"),
        ("127.0.0.1", forwarded(host="Mesh.example:8443, inner", proto="https, http"), "https://mesh.example:8443"),
        ("::ffff:10.1.2.3", forwarded(host="mesh.example", port="8443"), "http://mesh.example:8443"),
        ("10.1.2.3", forwarded(host="mesh.example", port="443", proto="https"), "https://mesh.example"),
        ("127.0.0.1", forwarded(host="unknown.example", proto="gopher"), "http://localhost:8080"),
        (STRANGER, forwarded(host="mesh.example", prefix="/x", proto="https"), "https://localhost:8080"),
    ],
)
async def test_only_proxies_choose_the_public_address(peer: str, headers: dict[str, str], url: str) -> None:
    client = site(peer=peer, hosts=("localhost", "mesh.example"), proxies=Proxies(["10.0.0.0/8"]))
    assert (await client.get("/", headers=headers)).json()[0] == url


@given(st.sampled_from(["host", *forwarded(host="", port="", prefix="", proto="")]), st.text('a1/.:%@"\\ <>?#\n,'))
def test_no_header_puts_other_text_into_the_public_url(name: str, value: str) -> None:
    try:
        address = Proxies().address("127.0.0.1", "http", {"host": "localhost", name: value}, None)
    except ValueError:
        return
    assert not set(str(address)) & set('"\\ <>?#\n,')
    assert "@" not in address.host and ".." not in address.prefix.split("/") and "//" not in address.prefix


async def test_an_invalid_header_is_refused_and_not_repeated() -> None:
    answer = await site().get("/", headers=forwarded(prefix='/x" evil="'))
    assert answer.status_code == 400 and "X-Forwarded" in answer.text and "evil" not in answer.text


@pytest.mark.parametrize("url", ["example.com/team", "ftp://example.com", "https://a:b@example.com", "https://x/?a=1"])
def test_a_public_url_that_is_none_is_refused(url: str) -> None:
    with pytest.raises(ValueError, match="public URL"):
        PublicAddress.parse(url)


async def test_the_host_of_the_public_url_is_accepted_without_tokens() -> None:
    client = site(proxies=Proxies(fixed=PublicAddress.parse("https://mesh.example:8443")))
    assert (await client.get("/", headers={"host": "mesh.example", "origin": "https://mesh.example"})).is_success
    assert (await client.get("/", headers={"host": "other.example"})).status_code == 421


@pytest.mark.parametrize(("peer", "last"), [("127.0.0.1", 200), (STRANGER, 429)])
async def test_clients_behind_a_proxy_have_their_own_limits(peer: str, last: int) -> None:
    client = site(peer=peer, limits=Limits(requests_per_s=0.001, burst=1), proxies=Proxies(["10.0.0.0/8"]))
    chains = ("198.51.100.1", "203.0.113.9, 198.51.100.1:4711, 10.0.0.7", "[2001:db8::1]:4711")
    answers = [await client.get("/", headers={"x-forwarded-for": each}) for each in chains]
    assert [each.status_code for each in answers] == [200, 429, last], "what a client puts before its address is void"


class Issued(Tokens, IssuedTokens):
    is_available = True

    async def issuer(self) -> str:
        return "https://login.example"


async def test_a_client_without_a_token_finds_the_provider() -> None:
    headers = forwarded(proto="https", host="mesh.example", prefix="/team")
    client = site(Tokens({TOKEN: Caller("ada")}), resource="/mcp")
    assert (await client.get("/mcp", headers=headers)).headers["www-authenticate"] == "Bearer"
    client = site(Issued({TOKEN: Caller("ada")}), resource="/mcp")
    place = "/team/.well-known/oauth-protected-resource/mcp"
    challenge = (await client.get("/mcp", headers=headers)).headers["www-authenticate"]
    assert challenge == f'Bearer resource_metadata="https://mesh.example{place}"'
    refused = await client.get("/mcp", headers={**headers, "authorization": "Bearer old"})
    assert 'error="invalid_token"' in refused.headers["www-authenticate"]
    for path in (place, place.removeprefix("/team"), "/.well-known/oauth-protected-resource/team/mcp"):
        document = (await client.get(path, headers=headers)).json()
        assert document["resource"] == "https://mesh.example/team/mcp"
        assert document["authorization_servers"] == ["https://login.example"]

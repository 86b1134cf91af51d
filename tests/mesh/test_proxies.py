"""A proxy that ends TLS cannot carry a link. Each way in which that shows names the remedy."""

import asyncio

import pytest

from gossamer import MembersMissing, Node, PeerRefused
from gossamer.mesh.core.node import system_env
from tests.lan.hostile.interceptors import Middle

REMEDY = "must pass TCP through"
LOCAL = {"listen": "127.0.0.1:0", "discovery": False}


async def cause_of_being_alone(node):
    """The error of a wait for members, once a dial has failed."""
    async with asyncio.timeout(30):
        while not any(row.get("failures") for row in node.explain()):  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(0.01)
    with pytest.raises(MembersMissing) as missing:
        await node.wait_for_members(2, timeout=0)
    return str(missing.value)


async def test_a_proxy_with_its_own_certificate(caplog):
    env = system_env()
    try:
        async with Node(**LOCAL) as hub:
            proxy = await Middle(env, hub.addresses[0]).listen()
            async with Node(bootstrap=proxy, **LOCAL) as node:
                assert REMEDY in await cause_of_being_alone(node)
    finally:
        await env.close()
    assert REMEDY in caplog.text


async def test_a_server_that_does_not_know_the_path_of_a_link(monkeypatch):
    monkeypatch.setattr("gossamer.transport.network.websocket.PATH", "/unknown")
    async with Node(**LOCAL) as server, Node(bootstrap=f"wss://{server.addresses[0]}/mesh", **LOCAL) as node:
        assert REMEDY in await cause_of_being_alone(node)


@pytest.mark.parametrize("url", ["wss://localhost/mesh", "WSS://[::1]/a:b"])
def test_a_url_with_a_path_in_place_of_a_port_is_refused(url):
    with pytest.raises(ValueError, match=f"by a path.*{REMEDY}"):
        Node(bootstrap=url)


def test_only_refusals_that_need_action_are_warnings():
    reasons = ("selfie", "unexpected-peer", "bad-proof", "wrong-secret")
    assert [PeerRefused("host:1", reason).level for reason in reasons] == ["info", "info", "warning", "warning"]

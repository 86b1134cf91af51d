"""Agents of the mesh, seen by the official A2A client."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("starlette", reason="needs gossamer[a2a]")

import httpx
from a2a.client import ClientConfig, create_client
from a2a.client.card_resolver import parse_agent_card
from a2a.types import Message, Role, SendMessageRequest, TaskState
from a2a.types import Part as OutsidePart
from a2a.utils.errors import InternalError, InvalidParamsError
from a2a.utils.signing import InvalidSignaturesError, create_signature_verifier
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from gossamer import Node, NodeId
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.a2a.parts import to_value
from tests.mesh.integrations.gateway.agents import two_nodes, worker

TOKEN = "0123456789abcdef"
CARD = "/.well-known/agent-card.json"


@pytest.fixture
async def nodes() -> AsyncIterator[tuple[Node, Node]]:
    async with two_nodes(worker()[0]) as both:
        yield both


def message(text: str = "", *, skill: str = "", id: str = "m1", data: Any = None, **fields: Any) -> Any:
    """A request to send one message."""
    parts = [OutsidePart(text=text)] if text else []
    if data is not None:
        parts.append(OutsidePart(data=to_value(data)))
    made = Message(message_id=id, role=Role.ROLE_USER, parts=parts, **fields)
    if skill:
        made.metadata["skill"] = skill
    return SendMessageRequest(message=made)


async def answers(client: Any, request: Any) -> list[Any]:
    """All that comes back."""
    return [getattr(each, each.WhichOneof("payload")) async for each in client.send_message(request)]


@pytest.mark.parametrize("binding", ["JSONRPC", "HTTP+JSON"])
@pytest.mark.parametrize("path", ["", "/agents/worker"])
async def test_a_message_calls_a_function(nodes: Any, binding: str, path: str) -> None:
    async with A2AGateway(nodes[1]) as gateway:
        client = await create_client(gateway.url + path, ClientConfig(supported_protocol_bindings=[binding]))
        (reply,) = await answers(client, message("tea", skill="translate", context_id="c1"))
        assert (reply.parts[0].text, reply.context_id, reply.role) == ("tea in en", "c1", Role.ROLE_AGENT)
        (reply,) = await answers(client, message("tea", skill="translate", data={"to": "fr"}))
        assert reply.parts[0].text == "tea in fr"

        with pytest.raises(InvalidParamsError, match="count, draw, fail, remember, sleep well, translate"):
            await answers(client, message("tea"))
        with pytest.raises(InvalidParamsError, match=r"\$\.text"):
            await answers(client, message(skill="translate", data={"text": 3}))
        with pytest.raises(InternalError, match="out of tea"):
            await answers(client, message("out of tea", skill="fail"))
        await client.close()


async def test_an_address_can_name_the_skill(nodes: Any) -> None:
    async with A2AGateway(nodes[1]) as gateway, httpx.AsyncClient() as http:
        url = f"{gateway.url}/agents/worker/skills"
        for skill, said in (("translate", "tea in en"), ("sleep%20well", None)):
            card = (await http.get(f"{url}/{skill}{CARD}")).json()
            assert [each["url"] for each in card["supportedInterfaces"]] == [f"{url}/{skill}"] * 4
            assert len(card["skills"]) == 1
            if said is not None:
                async with await create_client(f"{url}/{skill}") as client:
                    (reply,) = await answers(client, message("tea"))
                assert reply.parts[0].text == said
        assert (await http.get(f"{url}/nothing{CARD}")).status_code == 404


async def test_a_stream_comes_as_the_artifact_of_a_task(nodes: Any) -> None:
    async with A2AGateway(nodes[1]) as gateway:
        client = await create_client(gateway.url)
        task, *updates, last = await answers(client, message(skill="count", data={"n": 3}))
        assert [each.artifact.parts[0].data.number_value for each in updates] == [1, 2, 3]
        assert [each.append for each in updates] == [False, True, True]
        assert {each.task_id for each in (*updates, last)} == {task.id}
        assert last.status.state == TaskState.TASK_STATE_COMPLETED
        await client.close()

        client = await create_client(gateway.url, ClientConfig(streaming=False))
        (reply,) = await answers(client, message(skill="count", data={"n": 3}))
        assert [each.number_value for each in reply.parts[0].data.list_value.values] == [1, 2, 3]
        await client.close()


async def test_a_conversation_goes_on_at_another_gateway_and_no_two_are_mixed(nodes: Any) -> None:
    async with (
        A2AGateway(nodes[0]) as one, A2AGateway(nodes[1]) as other, await create_client(one.url) as first,
        await create_client(other.url) as second,
    ):  # fmt: skip
        said = []
        for number, (client, context) in enumerate([(first, "c1"), (second, "c2"), (second, "c1"), (first, "c2")]):
            request = message(str(number), skill="remember", context_id=context, id=f"m{number}")
            (reply,) = await answers(client, request)
            said.append(reply.parts[0].text)
        assert said == ["0", "1", "0 2", "1 3"]


def key_of(node: str | None, _: str | None) -> Any:
    """The key of a node whose id is known: whatever a card says of keys does not count."""
    return Ed25519PublicKey.from_public_bytes(bytes(NodeId.parse(node or "")))


async def test_cards_are_signed_by_the_node(nodes: Any) -> None:
    async with A2AGateway(nodes[1]) as gateway, httpx.AsyncClient() as http:
        found = [(await http.get(gateway.url + path + CARD)).json() for path in ("", "/agents/worker")]
        assert (await http.get(f"{gateway.url}/agents/nobody{CARD}")).status_code == 404
    check = create_signature_verifier(key_of, ["EdDSA"])
    for each in found:
        card = parse_agent_card(each)
        assert [skill.id for skill in card.skills] == ["count", "draw", "fail", "remember", "sleep well", "translate"]
        check(card)
        card.skills[0].name = "another"
        with pytest.raises(InvalidSignaturesError):
            check(card)


async def test_who_sends_no_token_learns_where_to_send_it_and_no_more(nodes: Any) -> None:
    async with A2AGateway(nodes[1], tokens={TOKEN: Caller("ada")}) as gateway, httpx.AsyncClient() as http:
        card = (await http.get(gateway.url + CARD)).json()
        assert card["skills"] == [] and card["securitySchemes"]["token"]["httpAuthSecurityScheme"]["scheme"] == "bearer"
        assert (await http.post(gateway.url, json={})).status_code == 401

        known = httpx.AsyncClient(headers={"authorization": f"Bearer {TOKEN}"})
        client = await create_client(gateway.url, ClientConfig(httpx_client=known))
        (reply,) = await answers(client, message("tea", skill="translate"))
        assert reply.parts[0].text == "tea in en"
        assert len((await client.get_extended_agent_card(_ask())).skills) == 6
        await client.close()


def _ask() -> Any:
    from a2a.types import GetExtendedAgentCardRequest

    return GetExtendedAgentCardRequest()

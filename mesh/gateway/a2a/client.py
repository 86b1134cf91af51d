"""``node.import_a2a``: adds an A2A agent outside of the mesh to the directory."""

from __future__ import annotations

from collections.abc import Iterable
from ssl import SSLContext
from typing import Any

from mesh.agents.agent import Agent
from mesh.agents.call import Call
from mesh.agents.extension import AgentsExtension
from mesh.core.node import CoreNode
from mesh.gateway.a2a.backend import A2ABackend, Keys
from mesh.gateway.backends.base import Reply, Turn, parts_of
from mesh.gateway.base.external_functions import add_function, as_word
from mesh.gateway.base.values import as_parts

TEXT = {
    "type": "object",
    "properties": {"text": {"type": "string"}, "parts": {"type": "array"}},
    "description": "What to tell the agent: text, parts, or any other fields as data.",
}


async def import_a2a(
    node: CoreNode, url: str, *, name: str | None = None, namespace: str = "default", keys: Keys | None = None,
    allow: Iterable[str] = (), token: str = "", tls: SSLContext | None = None,
) -> Agent:  # fmt: skip
    """Offer the skills of the A2A agent at ``url`` as capabilities. Raises ``NoEndpoint``.

    ``A2ABackend`` describes the other options.
    """
    backend = A2ABackend(keys=keys, allow=allow, token=token, tls=tls)
    await backend.register_endpoint(url, url)
    await backend.connect(url)
    card = backend.card(url)
    agent = Agent(as_word(name or card.name), namespace=namespace, type="a2a")

    def calling(skill: str) -> Any:
        async def run(arguments: dict[str, Any], call: Call) -> Any:
            reply = await backend.send(url, Turn(_parts(arguments), call.conversation), skill=skill)
            if reply.error:
                raise RuntimeError(reply.error)
            return _value(reply)

        return run

    for skill in card.skills:
        add_function(
            agent, skill.id, calling(skill.id), description=skill.description or skill.name, schema=TEXT,
            tags=tuple(skill.tags),
        )  # fmt: skip
    return AgentsExtension.of(node).add(agent)


def _parts(arguments: dict[str, Any]) -> Any:
    """Convert arguments to a message: text and parts unchanged, anything else as data by name."""
    match arguments:
        case {"text": str(text), **rest} if not rest:
            return parts_of(text)
        case {"parts": list(parts), **rest} if not rest and (found := as_parts(parts)) is not None:
            return tuple(found)
        case _:
            return parts_of(arguments)


def _value(reply: Reply) -> Any:
    """Convert a reply to a return value: text or data if it has only that, else its parts."""
    if all(each.text is not None for each in reply.parts):
        return reply.text
    if len(reply.parts) == 1 and reply.parts[0].data is not None:
        return reply.parts[0].data
    return list(reply.parts)

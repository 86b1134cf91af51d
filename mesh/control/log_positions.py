"""Makes the cut for a statement that ends a right, from what the members that are online hold.

This node alone would not do: it may have just started, or not hold a space, and all that it lacks would be undone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Any

import msgspec

from mesh.base.errors import MeshError
from mesh.core.control_request import NotSo
from mesh.core.extension import Context
from mesh.messaging.content.received import Request
from mesh.transport.identity import NodeId, Origin
from mesh.trust.cut import Position

POSITIONS = "mesh/trust/positions"
ASK_S = 2.0  # for the answers, and again for the frames that they name. Guess: a removal should not wait long
LOOK_S = 0.05
ASKED_MAX = 64  # members at a time

_Answer = list[tuple[str, bytes, Annotated[int, msgspec.Meta(ge=0, lt=1 << 42)]]]


def serve(context: Context) -> None:
    """Answer the members that make a cut."""

    async def answer(request: Request[Any]) -> Any:
        assert context.admission is not None
        keys = None if request.body is None else [*map(NodeId, msgspec.convert(request.body, list[bytes]))]
        held = context.admission.positions(keys, request.sender)
        return [(stream, bytes(origin), seq) for stream, origin, seq in held]

    context.serve(POSITIONS, answer)


async def gather_cut(context: Context, keys: Sequence[NodeId] | None) -> bytes:
    """The cut of ``keys``; without any, that of all authors that are not invited to write."""
    assert context.admission is not None
    try:
        return context.admission.cut(keys, await catch_up(context, keys))
    except LookupError as missing:
        raise NotSo(str(missing)) from None


async def catch_up(context: Context, keys: Sequence[NodeId] | None) -> dict[NodeId, list[Position]]:
    """Ask the members how far they have these logs, and wait a moment for what this node lacks of that."""
    admission, slots = context.admission, asyncio.Semaphore(ASKED_MAX)
    assert admission is not None
    heard: dict[NodeId, list[Position]] = {}

    async def ask(member: NodeId) -> None:
        async with slots:
            with suppress(MeshError, ValueError, msgspec.ValidationError):
                answer = await context.query(member, POSITIONS, keys and [*map(bytes, keys)], timeout=ASK_S)
                heard[member] = [(stream, Origin(log), seq) for stream, log, seq in msgspec.convert(answer, _Answer)]

    def is_behind() -> bool:
        held = {(stream, origin): seq for stream, origin, seq in admission.positions(keys, context.id)}
        return any(held.get((stream, origin), 0) < seq for each in heard.values() for stream, origin, seq in each)

    await context.wait_for_mesh()
    others = [peer.id for peer in context.peers.values() if peer.is_present and peer.id != context.id]
    await asyncio.gather(*map(ask, others))
    until = context.clock() + ASK_S
    while is_behind() and context.clock() < until:  # noqa: ASYNC110 - logs have no event
        await asyncio.sleep(LOOK_S)
    return heard

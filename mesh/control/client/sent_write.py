"""Sends a client's write so that it takes effect once."""

from typing import Any

from msgspec.structs import replace

from gossamer.mesh.base.errors import AnswerLost
from gossamer.mesh.control.client.connection import Connection, member_of
from gossamer.mesh.control.client.table_memory import TableMemory
from gossamer.mesh.control.requests.table_requests import UNKNOWN_OUTCOME, TableWrite
from gossamer.mesh.control.session import Lost


async def send_write(connection: Connection, memory: TableMemory, request: TableWrite, action: str) -> Any:
    """Return the answer of ``TableWrite``, and note its ``after`` for the client's later requests."""
    space = request.table.space
    with memory.handling_refusals(space):
        answer = await _send_once(connection, request, action)
    if answer is not None:
        actor, seq = answer["after"]
        known_actor, known_seq = memory.latest_writes.get(space, (actor, 0))
        memory.latest_writes[space] = (actor, max(seq, known_seq) if actor == known_actor else seq)
    return answer


async def _send_once(connection: Connection, request: TableWrite, action: str) -> Any:
    """Increments are not idempotent, so retry a write only if it was declined, or has a receipt."""
    attempt = connection.attempt()
    with connection.write_id() as id:
        while True:
            with attempt:
                if id is not None:
                    request = replace(request, write_id=replace(id, is_retry=attempt.was_sent))
                async with connection.open(request) as channel:
                    channel.blocks_node = True
                    try:
                        return await channel.answer()
                    except Lost as lost:
                        if lost.was_sent and not connection.keeps_receipts:
                            name = f"{request.table.key}.{action}"
                            raise AnswerLost(member_of(channel), name, UNKNOWN_OUTCOME) from None
                        raise

"""Reading the copies of a record while its keepers change."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from mesh import NodeId
from mesh.storage.blobs.base import UNOWNED
from mesh.storage.blobs.copies import Copies
from mesh.storage.blobs.wire import DONE, Answer, Header, Line, Read

ONE, TWO = (NodeId(bytes([number]) * 32) for number in (1, 2))
LINES = [Line(UNOWNED, b"\xc0", bytes(8))] * 3


@pytest.mark.parametrize("after", range(4))
def test_a_record_comes_with_its_entries_though_its_first_keeper_changed_meanwhile(after: int) -> None:
    """Who is asked first sends the entries; another one was taken for it, and the record came without any."""
    keepers = [ONE, TWO]

    def answer(member: NodeId, question: Read) -> Answer:
        header = Header("task", "id", 2, seq=3, chain=b"more"[: 3 + (member == TWO)])
        return Answer(DONE, bytes(8), header, LINES[question.after :] if question.after >= 0 else [])

    async def ask_all(members: list[NodeId], question: Read, first: Read) -> dict[NodeId, Answer]:
        answers = {each: answer(each, question if at else first) for at, each in enumerate(members)}
        keepers.reverse()
        return answers

    async def ask(member: NodeId, question: Read) -> Answer:
        return answer(member, question)

    placement = SimpleNamespace(keepers=lambda id, copies: [*keepers], holders=lambda id, copies: [*keepers])
    copies = Copies(SimpleNamespace(), "push", placement, SimpleNamespace(ask=ask, ask_all=ask_all))
    for _ in range(2):  # either of them is the first one once
        assert asyncio.run(copies.read("id", after)).lines == LINES[after:]

"""The queue of questions to one keeper."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from mesh import Busy, NodeId
from mesh.keepers.batcher import WAITING_BYTES_MAX
from mesh.keepers.questions import Questions
from mesh.keepers.wire import DONE, Answer
from mesh.transport.tasks import start_later

ME = NodeId(bytes(32))


async def test_a_full_queue_answers_at_once_and_what_it_holds_is_still_asked() -> None:
    asked = []

    async def here(questions, _) -> list[Answer]:
        asked.extend(questions)
        return [Answer(DONE) for _ in questions]

    questions = Questions(SimpleNamespace(id=ME), "keep", start_later, here)
    raw = bytes(WAITING_BYTES_MAX // 4)
    answers = [questions.ask(ME, at, raw) for at in range(5)]
    assert answers[4].done() and isinstance(answers[4].result(), Busy)
    assert [each.code for each in await asyncio.gather(*answers[:4])] == [DONE] * 4
    assert asked == [0, 1, 2, 3]
    assert (await questions.ask(ME, 5, raw)).code == DONE  # there is room again

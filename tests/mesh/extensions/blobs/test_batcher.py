"""The queue of questions to one keeper."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Busy, NodeId
from gossamer.mesh.extensions.blobs.batcher import BlobBatcher
from gossamer.mesh.extensions.blobs.wire import DONE, Answer, Line, Offer, Read, decode_answers, decode_requests, encode
from gossamer.mesh.extensions.storage.batcher import LATER, MESSAGE_BYTES_MAX, WAITING_BYTES_MAX, encode_reply
from gossamer.transport.tasks import start_later

ME, OTHER = NodeId(bytes(32)), NodeId(bytes([1]) * 32)
BODY_BYTES_MAX = 256 << 10
QUESTIONS_MAX = MESSAGE_BYTES_MAX // len(encode(Offer([])))  # of the shortest kind, in one request


def answer_of(size: int) -> Answer:
    return Answer(DONE, lines=[Line((0, ""), bytes(size), b"")])


async def test_a_full_queue_answers_at_once_and_what_it_holds_is_still_asked() -> None:
    asked = []

    async def here(questions, _) -> list[Answer]:
        asked.extend(questions)
        return [Answer(DONE) for _ in questions]

    questions = BlobBatcher(SimpleNamespace(id=ME, spawn=start_later), "keep", here)
    raw = bytes(WAITING_BYTES_MAX // 4)
    answers = [questions.ask(ME, at, raw) for at in range(5)]
    assert answers[4].done() and isinstance(answers[4].result(), Busy)
    assert [each.code for each in await asyncio.gather(*answers[:4])] == [DONE] * 4
    assert asked == [0, 1, 2, 3]
    assert (await questions.ask(ME, 5, raw)).code == DONE  # there is room again


@given(st.lists(st.integers(0, BODY_BYTES_MAX), max_size=4), st.integers(0, 200), st.integers(0, 8000))
@example([], 100, 4000)
@example([MESSAGE_BYTES_MAX - 100], 0, QUESTIONS_MAX - 1)
@settings(max_examples=10, deadline=None)
def test_a_reply_fits_into_a_message_and_answers_or_defers_each_question(
    first: list[int], size: int, more: int
) -> None:
    answers = [*map(answer_of, first), *[answer_of(size)] * more]
    reply = encode_reply(answers)
    assert len(encode(reply)) <= BODY_BYTES_MAX
    assert all(got.code == LATER or got == sent for got, sent in zip(decode_answers(reply), answers, strict=True))


async def test_answers_that_fit_only_without_the_markers_of_others_all_arrive() -> None:
    answer, requests = answer_of(MESSAGE_BYTES_MAX - 50), 0

    async def request(member, name, raw: bytes, timeout) -> bytes:
        nonlocal requests
        requests += 1
        return encode_reply([answer] * len(decode_requests(raw))) if requests < 100 else b""

    context = SimpleNamespace(id=ME, request=request, spawn=start_later, is_linked=lambda member: True)
    questions = BlobBatcher(context, "keep", None)
    assert await asyncio.gather(*(questions.ask(OTHER, Read(f"r{at}", 0)) for at in range(30))) == [answer] * 30

"""Packing the spans of a text or list saves memory, and changes nothing else."""

import gc
import tracemalloc
from contextlib import suppress
from random import Random

import pytest

from gossamer.crdt import Document, Map
from gossamer.crdt.core.clock import INDEX_BITS
from gossamer.crdt.sequence.author import NARROW_MAX, Author
from gossamer.crdt.sequence.span import Span
from gossamer.crdt.sequence.spans import Spans
from tests.laws import require_sound

SEEDS = [*range(3), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 200))]


def edit(doc, rng, new):
    """Edit both sequences, and return what plain Python makes of the same edits."""
    text, items = doc.text("text"), doc.list("list")
    letters, values = list(str(text)), items.value
    at = rng.randint(0, len(letters))
    count = min(rng.choice((0, 0, 1, 1, 5)), len(letters) - at)
    inserted = new * rng.choice((0, 1, 1, 3))
    text.replace(at, count, inserted)
    letters[at : at + count] = inserted
    at = rng.randint(0, len(values))
    draw = rng.random()
    if draw < 0.02:
        doc.delete("list")
        values = []
    elif draw < 0.35:
        del items[at : at + 2], values[at : at + 2]
    elif draw < 0.5 and at < len(values):
        to = rng.randrange(len(values))
        items.move(at, to)
        values.insert(to, values.pop(at))
    elif draw < 0.6:
        items.insert(at, Map)["name"] = new
        values.insert(at, {"name": new})
    else:
        items.insert(at, new)
        values.insert(at, new)
    return "".join(letters), values


def history(seed):
    """Yield a snapshot after each step of three writers that edit, undo, meet and restart."""
    rng = Random(seed)
    docs = [Document(actor, lambda: 0) for actor in "abc"]
    for step in range(300):
        doc, other = rng.sample(docs, 2)
        draw = rng.random()
        if draw < 0.1:
            doc.join(other.snapshot())
        elif draw < 0.13:
            docs[docs.index(doc)] = doc = Document.load(doc.snapshot(), actor=f"d{step}", clock_ms=lambda: 0)
        elif draw < 0.2:
            before = doc.value
            with suppress(ZeroDivisionError), doc.transaction():
                for _ in range(5):
                    edit(doc, rng, "u")
                raise ZeroDivisionError
            assert doc.value == before
        else:
            expected = edit(doc, rng, chr(0x100 + step))
            assert (str(doc.text("text")), doc.list("list").value) == expected
        if step % 20 == 0:
            require_sound(doc)
        yield doc.snapshot(), doc.digest()


@pytest.mark.parametrize("seed", SEEDS)
def test_a_history_is_the_same_whether_spans_are_packed_at_once_or_never(seed, monkeypatch, request):
    monkeypatch.setattr("gossamer.crdt.sequence.spans.UNPACKED_MIN", 1 << 30)
    never_packed = list(history(seed))
    request.getfixturevalue("small_blocks")
    assert list(history(seed)) == never_packed


def test_a_queue_of_three_writers_keeps_at_most_60_bytes_for_each_removed_item():
    made = []
    docs = [Document(actor, on_change=made.append, keep_history=False) for actor in "abc"]

    def memory_after(numbers):
        for number in numbers:
            writer = docs[number % 3]
            writer.list("queue").append(number)
            if number >= 100:
                del writer.list("queue")[0]
            for doc in docs:
                if doc is not writer:
                    doc.apply(made)
            made.clear()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        before = memory_after(range(1000))
        running = memory_after(range(1000, 4000))
        loaded = Document.load(docs[0].snapshot(), actor="d", keep_history=False)
        with_loaded = memory_after(())
    finally:
        tracemalloc.stop()
    assert loaded.list("queue").value == list(range(3900, 4000))
    assert (running - before) / 3000 / len(docs) <= 60
    assert (with_loaded - running) / 3900 <= 60


def test_an_author_keeps_its_ids_beyond_32_bits():
    author = Author()
    author.record(5, 2)
    author.record_run(7, 1 << 19, 1 << 14)
    number = author.record(NARROW_MAX + 9, 3)
    assert number == 3 + (1 << 33)
    assert [author.origin(2), author.origin(number + 1)] == [(5, 1, 2), (NARROW_MAX + 9, 1, 3)]
    assert author.number_of(NARROW_MAX + 9, 2) == author.last_number_of(NARROW_MAX + 9) == number + 2


def test_a_sequence_that_was_packed_while_empty_finds_its_new_spans():
    def fill(actor):
        added = [Span(number << INDEX_BITS | actor, 1, "x", 0) for number in range(1, 1001)]
        for span in added:
            tree.insert_first(span)
        return added

    tree = Spans()
    for span in fill(1):
        tree.remove(span)
    tree.pack()
    elements = [span.first for span in fill(2)]
    tree.pack()
    assert [tree.span(element)[0].first for element in elements] == elements

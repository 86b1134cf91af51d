"""Nested transactions, against a document that makes only the writes that should stay."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from gossamer.crdt import Change, Document, TransactionOpen


class Failure(Exception):
    pass


def write(doc: Document, seed: int) -> None:
    rng = Random(seed)
    page = doc.map("page")
    text = page.text("text")
    rows = page.list("rows")
    writes = [
        lambda: text.insert(rng.randint(0, len(text)), str(seed)),
        lambda: text.append("x"),
        lambda: text and text.delete(rng.randrange(len(text)), 1),
        lambda: rows.insert(rng.randint(0, len(rows)), seed),
        lambda: rows and rows.pop(rng.randrange(len(rows))),
        lambda: rows and rows.move(rng.randrange(len(rows)), 0),
        lambda: page.counter("count").increment(seed),
        lambda: page.set("tags").add(seed % 3),
        lambda: page.set("tags").discard(seed % 3),
        lambda: page.update(title=seed),
        lambda: page.pop(rng.choice(["text", "rows", "count", "tags", "title"]), None),
    ]
    rng.choice(writes)()


def run_block(doc: Document, rng: Random, depth: int) -> list[int]:
    """Run a transaction with others inside, of which some fail. Returns the writes that should stay."""
    kept: list[int] = []
    with suppress(Failure), doc.transaction():
        for _ in range(5):
            if depth and rng.random() < 0.4:
                kept += run_block(doc, rng, depth - 1)
            else:
                kept.append(rng.randrange(1, 10_000))
                write(doc, kept[-1])
        if rng.random() < 0.3:
            kept.clear()
            raise Failure
    return kept


@pytest.mark.parametrize("seeds", [range(60), pytest.param(range(60, 2000), marks=pytest.mark.soak)])
def test_a_failed_block_undoes_only_its_own_writes(seeds: range) -> None:
    for seed in seeds:
        other = Document("bob")
        for number in range(1, 20):
            write(other, seed + number)
        changes: list[Change] = []
        doc = Document.load(other.snapshot(), "ann", on_change=changes.append)
        expected = Document.load(other.snapshot(), "ann")
        for kept in run_block(doc, Random(seed), depth=3):
            write(expected, kept)
        assert doc.value == expected.value, seed
        assert len(changes) <= 1
        other.apply([Change.decode(change.encode()) for change in changes])
        assert other.digest() == doc.digest(), seed


def test_one_transaction_cannot_be_entered_twice() -> None:
    doc = Document("ann")
    transaction = doc.transaction()
    with transaction, pytest.raises(TransactionOpen, match="already open"), transaction:
        pass
    assert not doc.is_in_transaction


def test_a_transaction_that_is_used_again_has_only_the_writes_of_each_block() -> None:
    doc = Document("a")
    transaction = doc.transaction()
    with transaction:
        doc.list("l").append(1)
    with suppress(Failure), transaction:
        doc.list("l").append(2)
        raise Failure
    with transaction:
        doc.list("l").append(3)
    other = Document("b")
    other.apply(doc.changes_since({}))
    assert doc.value == other.value == {"l": [1, 3]}

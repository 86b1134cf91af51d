"""Tables and defaults read the same after a restore, and keep their rules."""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Annotated, Any

from gossamer.crdt import Counter, Document, Restored, Text
from tests.crdt.replicas import apart, meet
from tests.crdt.test_export import SEEDS
from tests.strategies import wire


@dataclass
class Card:
    """It has no defaults, which would hide the loss of an empty field."""

    title: str
    votes: Annotated[int, Counter]
    note: Annotated[str, Text]
    tags: set[str]
    steps: list[dict[str, int]]
    extra: dict[str, list[int]] | None


@dataclass
class Bag:
    """While it is empty, only its marks exist."""

    items: list[int] = field(default_factory=list)


def empty_card() -> Card:
    return Card("", 0, "", set(), [], {})


def full_card() -> Card:
    return Card("first", 3, "hello", {"a"}, [{"id": 1, "done": 0}], {"x": [1]})


def declare(doc: Document) -> None:
    doc.defaults({"settings": {"tax": 19}, "columns": ["todo", "done"], "hits": 0, "bags": {}})
    doc.table("cards", Card).defaults({"a": full_card()})


def edit(card: Card, rng: random.Random) -> None:
    match rng.randrange(7):
        case 0:
            card.title += "!"
        case 1:
            card.votes += rng.choice((1, -3))
        case 2:
            card.note = rng.choice(("", card.note + " more"))
        case 3:
            card.tags ^= {rng.choice("ab")}
        case 4:
            card.steps = rng.choice(([], [{**step, "done": rng.randrange(9)} for step in card.steps], [{"id": 2}]))
        case _:
            card.extra = rng.choice((None, {}, {"x": []}, {"x": [1, 2], "y": []}))


def use(doc: Document, rng: random.Random) -> None:
    cards = doc.table("cards", Card)
    id = rng.choice("aab")
    match rng.randrange(16):
        case 0 | 1:
            cards[id] = rng.choice((empty_card, full_card))()
        case 2:
            cards.pop(id, None)
        case 3:
            doc.delete(rng.choice(("settings", "columns", "hits", "bags")))
        case 4:
            doc.map("settings")["tax"] = 7
            doc.counter("hits").increment()
        case 5 | 6:
            doc.list("columns")[: rng.randrange(2)] = rng.choice(([], ["new"]))
        case 7:
            doc.table("bags", Bag)[id] = Bag([1] * rng.randrange(2))
        case 8:
            doc.table("bags", Bag).clear()
        case _ if id in list(cards):
            with cards.edit(id) as card:
                edit(card, rng)
                edit(card, rng)


def seen(doc: Document) -> list[Any]:
    cards = doc.table("cards", Card)
    tables = [dict(cards), cards.invalid(), dict(doc.table("bags", Bag))]
    return [*tables, doc.get("settings"), doc.get("hits"), doc.list("columns").value]


@SEEDS
def test_an_app_reads_the_same_after_a_restore(seeds: range) -> None:
    for seed in seeds:
        rng = random.Random(seed)
        ann, bob, empty, started, newcomer = apart("ann", "bob", "empty", "started", "newcomer")
        for doc in (ann, bob, started, newcomer):
            declare(doc)
        exports = []
        for _ in range(3):
            for _ in range(rng.randrange(10)):
                use(rng.choice((ann, bob)), rng)
            ann.apply(bob.changes_since(ann.clock))
            exports.append((ann.export(), seen(ann)))
            assert ann.restore(ann.export()) == Restored(), seed
            meet(ann, bob)
            meet(ann, bob)
        text, expected = rng.choice(exports)
        for doc in (rng.choice((ann, bob)), empty, started):
            peer = Document.load(doc.snapshot(), "peer")
            doc.restore(text)
            assert seen(doc) == expected, seed
            assert doc.export() == text, seed
            clock = doc.clock
            doc.restore(text)
            declare(doc)
            assert doc.clock == clock, seed
            for change in wire(doc.changes_since(peer.clock)):
                peer.apply([change])
            doc.join(peer.snapshot())
            doc.join(newcomer.snapshot())
            assert seen(doc) == seen(peer) == expected, seed
            doc.counter("hits").increment()
            doc.list("columns").append("last")
            assert doc.list("columns") == [*expected[-1], "last"], seed


def test_none_that_won_over_a_concurrent_dict_is_restored_as_the_first_change() -> None:
    """From seed 37 above. Without a wall clock, the first change has the timestamp of a weak write."""
    ann, bob, empty = apart("ann", "bob", "empty")
    expected = Card("", 0, "", set(), [], None)
    for doc, card in ((ann, empty_card()), (bob, expected)):
        doc.counter("hits").increment()
        doc.table("cards", Card)["a"] = card
    meet(ann, bob)
    empty.restore(ann.export())
    assert empty.table("cards", Card)["a"] == ann.table("cards", Card)["a"] == expected
    assert empty.export() == ann.export()


@SEEDS
def test_a_record_that_is_edited_in_the_first_change_reads_like_a_plain_object(seeds: range) -> None:
    for seed in seeds:
        rng = random.Random(seed)
        ann, bob, empty = apart("ann", "bob", "empty")
        cards = ann.table("cards", Card)
        expected = rng.choice((empty_card, full_card))()
        for _ in range(3):
            with ann.transaction():
                if "a" not in cards:
                    cards["a"] = expected
                for edit_seed in rng.sample(range(1000), 6):
                    edit(expected, random.Random(edit_seed))
                    with cards.edit("a") as card:
                        edit(card, random.Random(edit_seed))
            meet(ann, bob)
            empty.restore(ann.export())
            for doc in (ann, bob, empty):
                assert dict(doc.table("cards", Card)) == {"a": expected}, seed


def test_restored_records_stay_whole_or_absent_beside_concurrent_writes() -> None:
    ann, bob = apart("ann", "bob")
    cards = ann.table("cards", Card)
    cards.update({"edited": full_card(), "deleted": full_card()})
    text = ann.export()
    cards.update({"edited": empty_card(), "deleted": empty_card(), "added": full_card()})
    meet(ann, bob)
    del bob.table("cards", Card)["deleted"]
    for id in ("edited", "added"):
        with bob.table("cards", Card).edit(id) as card:
            card.tags.add("b")
    ann.restore(text)
    meet(ann, bob)
    expected = full_card()
    expected.tags.add("b")
    assert dict(cards) == {"edited": expected}
    assert not cards.invalid()


def test_a_restored_default_list_survives_a_concurrent_first_edit() -> None:
    ann, bob = apart("ann", "bob")
    declare(ann)
    meet(ann, bob)
    text = ann.export()
    ann.list("columns").clear()
    ann.list("columns").append("mistake")
    ann.restore(text)
    bob.list("columns").append("later")
    meet(ann, bob)
    meet(ann, bob)
    assert ann.list("columns") == bob.list("columns") == ["todo", "done", "later"]
    ann.list("columns").clear()
    assert ann.list("columns") == []


def test_a_restored_default_loses_to_a_write() -> None:
    ann, bob = (Document(name, lambda: 1_000_000) for name in ("ann", "bob"))
    restorer = Document("restorer", lambda: 2_000_000)
    declare(ann)
    declare(bob)
    bob.map("settings")["tax"] = 7
    with bob.table("cards", Card).edit("a") as card:
        card.note += "!"
        card.tags.add("b")
    restorer.restore(ann.export())
    restorer.join(bob.snapshot())
    assert restorer.table("cards", Card)["a"] == card
    assert restorer.get("settings") == {"tax": 7}


def test_a_deleted_default_record_gets_no_field_of_a_later_version() -> None:
    ann, bob = apart("ann", "bob")
    declare(ann)
    del ann.table("cards", Card)["a"]
    bob.restore(ann.export())
    bob.defaults({"cards": {"a": {"colour": "red"}}})
    assert "a" not in bob.table("cards", Card)

"""A record's delete purges its lists and texts. What a replica shows still depends only on the changes that it has."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from itertools import permutations
from random import Random
from typing import Annotated
from unittest.mock import patch

import pytest

from gossamer.crdt import Change, Counter, Document, Text
from gossamer.crdt.sequence.purge import Purge
from tests.crdt.old_rounds import discard_all
from tests.crdt.replicas import apart, meet, tell
from tests.crdt.test_paging import Spool, in_blocks
from tests.laws import joined, require_same, require_sound, state, told
from tests.strategies import wire


@dataclass
class Item:
    id: str
    count: Annotated[int, Counter] = 0
    tags: list[str] = field(default_factory=list)


@dataclass
class Order:
    count: Annotated[int, Counter] = 0
    note: Annotated[str, Text] = ""
    lines: list[str] = field(default_factory=list)
    items: list[Item] = field(default_factory=list)
    groups: dict[str, list[str]] = field(default_factory=dict)


class Undone(Exception):
    pass


def new_order(word: str) -> Order:
    return Order(1, f"{word} x y", [word, "p", "q"], [Item(word, 1, ["t"])], {"g": [word]})


def edit(order: Order, rng: Random, word: str) -> None:
    item = rng.choice(order.items) if order.items else Item("")
    values = rng.choice([order.lines, order.lines, item.tags, order.groups.setdefault("g", [])])
    match rng.randrange(12):
        case 0:
            order.count += 2
        case 1:
            item.count += 1
        case 2 | 3 | 4:
            for letter in word * rng.randint(1, 2):
                values.insert(rng.randint(0, len(values)), letter)
        case 5:
            rng.shuffle(rng.choice([values, order.items]))
        case 6:
            del rng.choice([values, order.items])[rng.randrange(2) : rng.randrange(4)]
        case 7:
            order.items.insert(rng.randint(0, len(order.items)), Item(word))
        case 8:
            order.note = order.note[: rng.randrange(6)]
        case _:
            at = rng.randint(0, len(order.note))
            order.note = order.note[:at] + word + order.note[at:]


def write(doc: Document, rng: Random, id: str, word: str) -> None:
    table = doc.table("orders", Order, trash=rng.random() < 0.2)
    choice = rng.random()
    if choice < 0.08:
        table.expire(before=id + "~")
    elif choice < 0.11:
        table.empty_trash()
    elif id not in table:
        with suppress(KeyError):
            if choice < 0.5:
                table.undelete(id)
                return
        table[id] = new_order(word)
    elif choice < 0.24:
        del table[id]
    elif choice < 0.27:
        table[id] = new_order(word)
    else:
        with suppress(ValueError), table.edit(id) as order:  # the remnants of an expired record may not fit the model
            edit(order, rng, word)


def generate(seed: int, is_paged: bool) -> tuple[list[Document], list[Change], list[bytes]]:
    """Return the replicas, all changes in a causal order, and the states that the replicas have had."""
    rng = Random(seed)
    changes, snapshots, disk = list[Change](), list[bytes](), dict[bytes, bytes]()
    docs = [Document(name, None, changes.append, keep_history=False) for name in rng.sample("abcd", rng.randint(2, 4))]
    ids = "abcde"[: 5 if is_paged else rng.randint(1, 2)]
    if seed % 5 == 0:
        for doc in docs:
            doc.defaults({"orders": {"a": new_order("d")}})
    else:
        docs[0].table("orders", Order).update(dict.fromkeys(ids, new_order("o")))
    if seed % 3 == 0:  # the records begin with purges of release 0.8, which all replicas have
        for word in "0123456789":
            write(doc := rng.choice(docs), rng, rng.choice(ids), word)
            discard_all(doc)
            for other in docs:
                other.apply(wire(changes))
    syncs = rng.choice([0.15, 0.3, 0.5])
    for step in range(rng.choice([25, 50, 80])):
        doc, other = rng.sample(docs, 2)
        id, word = rng.choice(ids), chr(0x100 + step)
        if rng.random() < syncs:
            if rng.random() < 0.5:
                doc.join(other.snapshot())
            else:
                doc.apply(wire([change for change in changes if change.last <= other.clock.get(change.actor)]))
        elif rng.random() < 0.06:
            doc.collect_garbage()
        elif rng.random() < 0.06:
            before = state(doc)
            with suppress(Undone), doc.transaction():
                for _ in range(3):
                    write(doc, rng, id, word)
                raise Undone
            assert state(doc) == before
        elif rng.random() < 0.1:
            with doc.transaction():
                write(doc, rng, id, word)
                with suppress(Undone), doc.transaction():
                    write(doc, rng, id, word)
                    raise Undone
                write(doc, rng, id, word)
        else:
            write(doc, rng, id, word)
        snapshots.append(doc.snapshot())
        if is_paged and rng.random() < 0.3:
            docs[docs.index(doc)] = in_blocks(doc, disk).document(doc.actor, disk.__getitem__, None, changes.append)
    return docs, changes, snapshots


def replayed(changes: list[Change], clock: dict[str, int]) -> Document:
    doc = Document("observer")
    doc.reconciles_at_once = False
    doc.apply(wire([change for change in changes if change.last <= clock.get(change.actor, 0)]))
    return doc


def joined_in_turn(snapshots: list[bytes]) -> Document:
    doc = Document("observer")
    doc.reconciles_at_once = False
    for snapshot in snapshots:
        doc.join(snapshot)
    return doc


def check(seed: int, is_paged: bool) -> None:
    docs, changes, snapshots = generate(seed, is_paged)
    rng = Random(seed)
    for doc in docs:
        require_sound(doc)
        assert state(doc) == state(replayed(changes, doc.clock))
    for count in (2, 2, 2, 3, 5):
        joiner = joined_in_turn(rng.sample(snapshots, count))
        require_sound(joiner)
        assert state(joiner) == state(replayed(changes, joiner.clock))
    expected = joined_in_turn([doc.snapshot() for doc in docs])
    for start in ([], [], [rng.choice(snapshots)]):
        observer = joined_in_turn(start)
        for change in wire(rng.sample(changes, len(changes))):
            if change.last > observer.clock.get(change.actor):
                told(observer, lambda: observer.apply([change]))  # noqa: B023
        assert state(observer) == state(expected)
    if is_paged:
        disk: dict[bytes, bytes] = {}
        one, other = (in_blocks(doc, disk) for doc in docs[:2])
        both = one.joined(other, Spool, disk.__getitem__).document("observer", disk.__getitem__)
        assert state(both) == state(replayed(changes, both.clock))


SEEDS = [*range(8), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(8, 500))]


@pytest.mark.parametrize("seed", SEEDS)
def test_changes_in_any_order_and_joins_of_any_states_give_the_same_records(seed: int) -> None:
    check(seed, is_paged=False)


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("seed", SEEDS)
def test_the_same_holds_for_paged_tables(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed % 2:  # as in large lists
        monkeypatch.setattr("gossamer.crdt.sequence.purge.is_worth_renumbering", lambda store: False)
    check(seed, is_paged=True)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("kind", ["list", "text"])
def test_a_join_equals_the_changes_where_one_sequence_is_purged_often(kind: str, seed: int) -> None:
    """The states are arbitrary cuts of the history, so that each side has purged what the other still has."""
    rng = Random(seed)
    changes = list[Change]()
    docs = [Document(name, on_change=changes.append) for name in rng.sample("abcd", 4)]

    clocks: list[dict[str, int]] = [{}]  # after each step

    def receive_some(doc: Document) -> None:
        clock = rng.choice(clocks)
        doc.apply(
            [change for change in changes if doc.clock.get(change.actor) < change.last <= clock.get(change.actor, 0)]
        )

    for letter in "abcdefghijklmnop":
        doc = rng.choice(docs)
        if rng.random() < 0.5:
            receive_some(doc)
        values = getattr(doc.map("orders").map("a"), kind)("values")
        if rng.random() < 0.25:
            doc.table("orders", Order).expire(before="b")
        elif kind == "list" and values and rng.random() < 0.3:
            values.move(rng.randrange(len(values)), rng.randrange(len(values)))
        else:
            for _ in range(rng.randint(1, 3)):
                values.insert(rng.randint(0, len(values)), letter)
        clocks.append(dict(doc.clock))
    snapshots = []
    for _ in range(6):
        observer = Document("observer")
        for _ in range(rng.randint(2, 8)):
            receive_some(observer)
        snapshots.append(observer.snapshot())
    for pair in permutations(snapshots, 2):
        joiner, observer = joined(*pair), Document("observer")
        observer.apply([change for change in changes if change.last <= joiner.clock.get(change.actor)], events=False)
        assert joiner.snapshot() == observer.snapshot()


def test_a_join_of_two_concurrent_deletes_orders_the_survivors_as_their_changes_do() -> None:
    """Both sides repeat a purge here, and the survivors have the same actor as their purged parent."""
    ann, bob, cyd = docs = apart("ann", "bob", "cyd")
    ann.table("orders", Order)["a"] = Order(note="mn")
    cyd.table("orders", Order)["a"] = Order(note="c")
    tell(ann, bob)
    note = ann.map("orders").map("a").text("note")
    note.insert(2, "1")
    note.insert(0, "2")
    for deleter in (bob, cyd):
        del deleter.table("orders", Order)["a"]
    bob.apply(wire(cyd.changes_since({})[:1]))
    tell(ann, bob, cyd)
    snapshots = [bob.snapshot(), cyd.snapshot()]
    meet(*docs)
    for order in permutations(snapshots):
        require_same([ann, joined(*order)])


def test_an_undone_expiry_restores_the_tombstones_of_a_record_without_visible_fields() -> None:
    doc = Document("ann")
    lines = doc.map("orders").map("a").list("lines")
    lines.append("x")
    lines.pop()
    before = state(doc)
    with suppress(Undone), doc.transaction():
        doc.table("orders", Order).expire(before="b")
        raise Undone
    assert state(doc) == before


def test_an_edit_keeps_its_place_in_a_record_that_was_in_the_trash() -> None:
    ann, bob = apart("ann", "bob")
    table = ann.table("orders", Order, trash=True)
    table["a"] = Order(lines=["x", "z"])
    tell(ann, bob)
    del table["a"]
    with bob.table("orders", Order).edit("a") as order:
        order.lines.insert(1, "y")
    table.undelete("a")
    meet(ann, bob)
    assert table["a"].lines == ["x", "y", "z"]


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("is_paged", [False, True])
def test_what_has_expired_without_purges_is_purged_by_a_later_expiry(is_paged: bool) -> None:
    made, disk = list[Change](), dict[bytes, bytes]()
    doc = Document("ann", on_change=made.append)
    doc.table("orders", Order).update({f"customer {number}": new_order("o") for number in range(20)})
    with (
        patch("gossamer.crdt.tables.purging._purgeable", lambda doc, path: iter(())),
        patch("gossamer.crdt.tables.row_deletes._deletable", lambda *arguments: iter(())),
    ):  # as in stored data of 0.8, and of 0.9 beside a member of 0.8
        assert doc.table("orders", Order).expire(before="d") == 20
    assert not any(isinstance(op, Purge) for change in made for op in change.ops)
    if is_paged:
        doc = in_blocks(doc, disk).document("ann", disk.__getitem__)
    assert doc.table("orders", Order).expire(before="d") == 0
    assert b"customer" not in doc.snapshot()


def test_a_record_with_more_lists_than_one_change_can_purge_is_deleted() -> None:
    doc = Document("ann")
    table = doc.table("orders", Order)
    table["a"] = Order()
    for number in range(5000):
        doc.map("orders").map("a").map("groups").list(f"{number:0250}").append("x")
    del table["a"]
    assert "a" not in table
    for _ in range(5):
        table.expire(before="b")
    assert doc.stats()["keys"] == {}


def test_the_id_of_an_expired_record_goes_once_each_writer_of_its_counters_has_collected() -> None:
    ann, bob = apart("ann", "bob")
    ann.table("orders", Order)["customer"] = new_order("o")
    tell(ann, bob)
    with bob.table("orders", Order).edit("customer") as order:
        order.count += 1
    meet(ann, bob)
    ann.table("orders", Order).expire(before="d")
    assert ann.collect_garbage() == 0
    assert b"customer" in ann.snapshot()
    meet(ann, bob)
    assert bob.collect_garbage() == 1
    meet(ann, bob)
    assert b"customer" not in ann.snapshot()


def test_only_the_id_of_an_expired_record_stays_if_a_writer_of_its_counter_has_ended() -> None:
    """As the guide to erasure says. Only its own actor may discard a counter's row, since a closed log can grow."""
    ann, script = apart("ann", "script")
    script.table("orders", Order)["customer"] = new_order("private")
    tell(script, ann)
    ann.retire("script")
    ann.table("orders", Order).expire(before="d")
    ann.collect_garbage()
    assert not ann.table("orders", Order)
    assert b"private" not in ann.snapshot()
    assert b"customer" in ann.snapshot()


def unordered(value):
    """Return ``value`` with its texts and lists sorted."""
    if isinstance(value, dict):
        return {key: unordered(inner) for key, inner in value.items()}
    if isinstance(value, list | str):
        return sorted(repr(unordered(item)) if isinstance(value, list) else item for item in value)
    return value


@pytest.mark.parametrize("seed", range(40))
def test_the_purges_of_a_member_that_returns_with_data_of_0_8_lose_nothing(seed: int) -> None:
    """That member has purged while it was apart. Meanwhile the others have edited, deleted and concealed."""
    rng = Random(seed)
    changes, late = list[Change](), list[Change]()
    docs = [Document(name, None, changes.append) for name in ("ann", "bob")]

    def work(steps: range) -> None:
        for step in steps:
            doc = rng.choice(docs)
            write(doc, rng, rng.choice("ab"), chr(0x100 + step))
            staff = doc.set("staff", remove_wins=True)
            rng.choice([staff.add, staff.discard])(rng.choice("xyz"))
            if rng.random() < 0.4:
                meet(*docs)

    work(range(30))
    meet(*docs)
    old = Document("old", None, late.append)
    old.apply(wire(changes))
    assert discard_all(old)
    work(range(30, 60))
    for doc in docs:
        doc.collect_garbage()
    meet(*docs)

    wanted = unordered(docs[0].value)
    docs[0].apply(wire(late))
    old.apply(wire(changes))
    assert docs[0].clock == old.clock
    assert unordered(docs[0].value) == unordered(old.value) == wanted

"""What a document concludes from the changes that it has received, whichever way they came."""

from __future__ import annotations

import pytest

from gossamer.crdt import Document, HistoryCut
from tests.strategies import wire


def send(source, target):
    target.apply(wire(source.changes_since(target.clock)))


def singly(source, target):
    for change in wire(source.changes_since(target.clock)):
        target.apply([change])


def backwards(source, target):
    target.apply(wire(source.changes_since(target.clock))[::-1])


def by_join(source, target):
    target.join(source.snapshot())


WAYS = [send, singly, backwards, by_join]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("restarts", [False, True])
def test_a_write_is_later_than_all_that_its_author_has_seen_although_its_clock_is_behind(way, restarts):
    now = [1000]
    ann, bob = Document("ann", lambda: now[0]), Document("bob", lambda: 10)
    for number in range(3):
        now[0] += 1000
        ann.register("other").set(number)
        if number == 0:
            way(ann, bob)
    way(ann, bob)
    if restarts:
        bob = Document.load(bob.snapshot(), actor="bob", clock_ms=lambda: 10)
    cyd = Document("cyd", lambda: now[0] - 1)
    cyd.register("x").set("earlier")
    bob.register("x").set("later")
    by_join(bob, cyd)
    assert cyd.value["x"] == "later"


@pytest.mark.parametrize("way", WAYS)
def test_a_change_waits_for_all_that_its_author_had_seen(way):
    ann, bob, cyd = docs = [Document(name) for name in ("ann", "bob", "cyd")]
    made, seen = [], []

    def write(doc):
        before = doc.clock
        doc.counter("n").increment()
        made.extend(doc.changes_since(before))
        seen.append(dict(doc.clock))

    for doc in docs:
        write(doc)
    way(ann, bob)
    write(bob)
    write(ann)
    way(ann, cyd)
    way(bob, cyd)
    write(cyd)
    for lost in range(len(made)):
        observer = Document("observer")
        for change in wire(made[:lost] + made[lost + 1 :]):
            observer.apply([change])
        independent = [clock for clock in seen if clock.get(made[lost].actor, 0) < made[lost].seq]
        assert observer.value == {"n": len(independent)}
        observer.apply(wire([made[lost]]))
        assert observer.value == {"n": len(made)}


def test_changes_that_came_in_a_snapshot_are_never_skipped_silently():
    ann, bob = Document("ann"), Document("bob")
    for way in (send, by_join, by_join, send):
        ann.counter("n").increment()
        way(ann, bob)
    for count in range(3):
        with pytest.raises(HistoryCut):
            bob.changes_since({"ann": count})
    assert [change.seq for change in bob.changes_since({"ann": 3})] == [4]

"""The purges of release 0.8 discard letters wherever they are in the tree, and no other changes its place."""

from __future__ import annotations

import random
from itertools import groupby

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt import Document
from gossamer.crdt.sequence.union import Piece, lacking
from tests.crdt.replicas import collected, known_in_0_8, tell
from tests.laws import joined, require_same, require_sound


def pieces(kept: list[set[int]]) -> list[Piece]:
    """Offsets of the elements of operations 1, 2, …, as pieces: like ones that follow each other as one."""
    found: list[Piece] = []
    for seq, offsets in enumerate(kept, 1):
        runs = [(at, each) for at, each in enumerate(sorted(offsets))]
        each = [[offset for _, offset in run] for _, run in groupby(runs, lambda run: run[1] - run[0])]
        alone = len(each) == 1 and found and (len(found) < 2 or found[-2][1] < found[-1][0])
        if alone and found[-1][1:] == (seq - 1, each[0][0], each[0][-1]):
            found[-1] = Piece(found[-1][0], seq, each[0][0], each[0][-1])
            continue
        found += [Piece(seq, seq, run[0], run[-1]) for run in each]
    return found


kept = st.lists(st.sets(st.integers(0, 4)), max_size=6)


@given(kept, kept, st.integers(0, 6))
def test_what_one_side_lacks_is_found_without_counting(ours: list[set[int]], theirs: list[set[int]], seen: int) -> None:
    names = [{(seq, at) for seq, each in enumerate(side, 1) for at in each} for side in (ours, theirs)]
    found = [
        (each, at)
        for seq, last, begin, end in lacking(pieces(ours), pieces(theirs), seen)
        for each in range(seq, last + 1)
        for at in range(begin, end + 1)
    ]
    assert len(set(found)) == len(found)
    assert set(found) == {name for name in names[0] - names[1] if name[0] <= seen}


@pytest.mark.parametrize("kind", ["list", "text"])
def test_what_is_alive_decides_the_size(kind: str) -> None:
    """Three that put in at the end and take from the front, or anywhere, of which forty are left each time."""
    rng = random.Random(kind)
    docs = known_in_0_8("node-a", "node-b", "node-c")
    sizes = []
    for turn in range(1, 601):
        doc = rng.choice(docs)
        handle = doc.list("k") if kind == "list" else doc.text("k")
        size = len(handle)
        handle.insert(size if kind == "list" else rng.randrange(size + 1), "x")
        if size >= 40:
            del handle[0 if kind == "list" else rng.randrange(size)]
        tell(doc, *docs)
        if turn % 150 == 0:
            while collected(*docs):
                tell(docs[0], *docs)
            for each in docs:
                each.compact(each.clock)
            stats = docs[0].stats()["keys"]["k"]
            assert (stats["elements"], stats["removed"]) == (40, 0)
            sizes.append(len(docs[0].snapshot()))
            require_same(docs)
            require_sound(docs[0])
    assert max(sizes) < 900, sizes


def test_a_late_neighbour_gets_to_the_same_side_of_what_took_the_place_of_a_removed_letter() -> None:
    """At "p" hangs kim's letter, and on that zoe's: kim's goes, and "X" comes from somebody who saw neither alive."""
    ann, kim, max_, zoe = docs = known_in_0_8("ann", "kim", "max", "zoe")
    for doc, letter in ((ann, "p"), (kim, "d"), (zoe, "v")):
        doc.text("t").append(letter)
        tell(doc, *docs)
    kim.text("t").delete(1)
    tell(kim, *docs)
    assert collected(ann, kim, max_, zoe) == 1  # known to ann alone, who leads
    max_.text("t").delete(1)
    max_.text("t").append("X")
    zoe.text("t").append("w")
    shown = set()
    for doc in (kim, ann):  # one takes them in before it forgets, one after
        tell(max_, doc)
        tell(zoe, doc)
        shown.add(doc.value["t"])
    for doc in docs:
        tell(doc, *docs)
    require_same(docs)
    assert shown == {ann.value["t"]} == {"pwX"}
    require_same([ann, Document.load(kim.snapshot(), actor="late")])


def test_a_late_neighbour_by_the_removed_letters_own_actor_stays_behind_it_in_a_join() -> None:
    """The state brings a letter that hung on kim's; kim had not seen it, and put "X" where hers had been."""
    ann, kim, zoe = docs = known_in_0_8("ann", "kim", "zoe")
    ann.text("t").append("p")
    tell(ann, *docs)
    kim.text("t").append("d")
    tell(kim, *docs)
    kim.text("t").delete(1)
    zoe.text("t").append("v")
    tell(kim, ann)
    ann.collect_garbage()
    tell(ann, *docs)
    for each in (kim, zoe):
        each.collect_garbage(lead=False)
        tell(each, ann)
    assert ann.collect_garbage(lead=False) == 1
    kim.text("t").append("X")
    one, other = joined(kim.snapshot(), ann.snapshot()), joined(ann.snapshot(), kim.snapshot())
    tell(kim, ann)
    require_same([ann, one, other])
    assert ann.value["t"] == "pvX"


def test_where_a_moved_value_was_put_in_stays_between_forgotten_ones() -> None:
    """It hangs on one of them inside of the same run, and something that shows hangs on it."""
    ann, bob = known_in_0_8("ann", "bob")
    bob.list("l").append("z")
    tell(bob, ann)
    ann.list("l").extend(["a", "b", "c"])
    tell(ann, bob)
    bob.list("l").append("d")
    tell(bob, ann)
    ann.list("l").move(2, 0)
    del ann.list("l")[2:4]
    assert ann.value["l"] == ["b", "z", "d"]
    tell(ann, bob)
    assert collected(ann, bob) == 2
    tell(ann, bob)
    require_same([ann, bob, Document.load(ann.snapshot(), actor="late")])
    require_sound(bob)
    assert bob.value["l"] == ["b", "z", "d"]

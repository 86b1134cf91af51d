"""Cursors whose element was collected, and their stored form."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from gossamer.crdt import Document, InvalidValue
from tests.crdt.old_rounds import discard_all
from tests.crdt.replicas import apart, meet


@pytest.mark.parametrize("kind", ["text", "list"])
@pytest.mark.parametrize("removed", [1, 7, 30])
@pytest.mark.parametrize("seed", range(4))
def test_a_cursor_stays_in_the_gap_after_garbage_collection(kind: str, removed: int, seed: int) -> None:
    rng = Random(seed)
    ann, bob = apart("ann", "bob")
    for _ in range(80):
        handle = getattr(rng.choice([ann, bob]), kind)("s")
        handle.insert(rng.randint(0, len(handle)), "x" * rng.randint(1, 3))
        if kind == "list" and rng.random() < 0.1 * seed:
            handle.move(rng.randrange(len(handle)), 0)
        meet(ann, bob)
    handle = getattr(ann, kind)("s")
    cursors = [handle.cursor(index) for index in range(len(handle) + 1)]
    ann.register("anchors").set([cursor.anchor for cursor in cursors])
    gap = rng.randrange(40)
    del handle[gap : gap + removed]
    assert discard_all(ann)
    meet(ann, bob)
    newcomer = Document.load(bob.snapshot(), "cat")
    for index, anchor in enumerate(newcomer.get("anchors")):
        expected = index if index < gap else max(gap, index - removed)
        slack = gap + removed - index if gap <= index < gap + removed - 7 else 0
        assert expected <= cursors[index].index <= expected + slack
        assert getattr(newcomer, kind)("s").cursor_from(anchor).index == cursors[index].index


def test_an_anchor_is_small_in_a_text_of_many_pieces() -> None:
    text = Document("ann").text("t")
    for _ in range(5000):
        text.insert(0, "x")
    assert len(text.cursor(0).anchor) < 400


def test_the_stored_form_of_an_anchor() -> None:
    text = Document("ann").text("t")
    text.append("buy milk")
    assert text.cursor_from('[["ann"],[[0,[1,4,1,7]]]]').index == 4


@pytest.mark.parametrize("anchor", ["", "4", None, ("ann", 1, 0), "[[],[[0,[1,0,1,0]]]]", '[["a"],[[0,[1,-1,1,0]]]]'])
def test_what_is_no_anchor_is_refused(anchor: Any) -> None:
    with pytest.raises(InvalidValue, match="anchor"):
        Document("ann").text("t").cursor_from(anchor)

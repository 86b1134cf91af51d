"""Two documents are compared in short steps, which find what their plain values say."""

from __future__ import annotations

from itertools import permutations

import pytest
from hypothesis import HealthCheck, given, settings

from gossamer.crdt import Document, fold
from gossamer.crdt.engine.differences import COMPARED_MAX
from tests.strategies import histories


@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(histories())
def test_there_is_an_event_for_each_key_whose_value_differs_and_no_other(history):
    for old, new in permutations(history.docs, 2):
        was, now = old.marks(), new.marks()
        events = [each for each in new.differences(old) if each is not None]
        assert sorted(each.key for each in events) == sorted(
            key for key in {*was, *now} if was.get(key) != now.get(key)
        )
        assert fold(old.value, events) == new.value
        for key in {*was, *now, "neither"}:
            assert [*filter(None, new.differences(old, [key]))] == [each for each in events if each.key == key]


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_large_map_takes_a_step_for_each_entry_and_its_value_is_taken_later(is_changed):
    old = Document("a")
    old.map("app").map("users").update({str(number): number for number in range(COMPARED_MAX + 1)})
    new = Document.load(old.snapshot(), "b")
    if is_changed:
        new.map("app").map("users").register(str(COMPARED_MAX)).set("other")
    steps = [*new.differences(old)]
    events = [each for each in steps if each is not None]
    assert len(steps) > (2 - is_changed) * COMPARED_MAX and len(events) == is_changed
    new.map("app").register("later").set(1)
    assert all("later" in each.value for each in events)


def test_a_long_set_is_not_compared():
    doc = Document("a")
    for number in range(COMPARED_MAX + 1):
        doc.set("long").add(number)
    assert [each.key for each in doc.differences(doc) if each is not None] == ["long"]

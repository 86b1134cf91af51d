"""Which ids may be on disk, against a list of those that are."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.extensions.storage import id_filter
from gossamer.mesh.extensions.storage.id_filter import IdFilter

steps = st.lists(st.tuples(st.booleans(), st.text("abcdefgh", min_size=1, max_size=2)), max_size=400)


@given(steps, st.integers(1, 40))
def test_an_id_that_is_there_is_never_denied(steps: list[tuple[bool, str]], counters: int) -> None:
    """Also where many ids share a place, and where a place has more of them than it can count."""
    before, id_filter.COUNTERS = id_filter.COUNTERS, counters
    full, id_filter.FULL = id_filter.FULL, 5
    try:
        ids, there = IdFilter(), list[str]()
        for is_added, id in steps:
            if is_added:
                ids.add(id)
                there.append(id)
            elif id in there:
                ids.remove(id)
                there.remove(id)
            assert all(each in ids for each in there)
    finally:
        id_filter.COUNTERS, id_filter.FULL = before, full


def test_a_new_id_is_mostly_known_to_be_new() -> None:
    ids = IdFilter()
    for number in range(10_000):
        ids.add(f"old {number}")
    assert sum(f"new {number}" in ids for number in range(1000)) < 100
    for number in range(10_000):
        ids.remove(f"old {number}")
    assert not any(f"old {number}" in ids for number in range(10_000))

"""Who keeps what: the same for all who know the same members, and changed by a member only where it has a part."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from mesh import NodeId
from mesh.storage.placement import ranked

NODES = [NodeId(bytes([each]) * 32) for each in range(12)]
members = st.lists(st.tuples(st.sampled_from(NODES), st.booleans()), unique_by=lambda each: each[0], min_size=1)
ids = st.text(min_size=1, max_size=20)


@given(ids, members, st.randoms(use_true_random=False))
def test_the_order_in_which_members_are_known_is_no_matter(id: str, known, rng) -> None:
    keepers = ranked(id, known, 3)
    rng.shuffle(known)
    assert ranked(id, known, 3) == keepers


@given(ids, members)
def test_members_with_a_disk_keep_and_others_only_if_there_is_none(id: str, known) -> None:
    able = {node for node, has_disk in known if has_disk} or {node for node, _ in known}
    keepers = ranked(id, known, 3)
    assert {*keepers} <= able and len(keepers) == min(3, len(able))
    assert ranked(id, known, 2) == keepers[:2]


@given(ids, st.sampled_from(NODES))
def test_a_member_that_comes_takes_one_place_at_most(id: str, new: NodeId) -> None:
    before = ranked(id, [(each, True) for each in NODES if each != new], 3)
    after = ranked(id, [(each, True) for each in NODES], 3)
    assert [each for each in after if each != new] == before[: len(after) - (new in after)]


def test_all_have_the_same_share() -> None:
    shares = Counter(node for id in range(6000) for node in ranked(str(id), [(each, True) for each in NODES], 3))
    assert all(1300 < share < 1700 for share in shares.values())

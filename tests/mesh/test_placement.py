"""Who keeps what: the same for all who know the same members, and changed by a member only where it has a part."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace

from hypothesis import given
from hypothesis import strategies as st

from gossamer import NodeId
from gossamer.mesh.base.placement import choose, eligible, rank, spread

NODES = [NodeId(bytes([each]) * 32) for each in range(12)]
members = st.lists(st.tuples(st.sampled_from(NODES), st.booleans()), unique_by=lambda each: each[0], min_size=1)
ids = st.text(min_size=1, max_size=20)


def ranked(id: str, known: list[tuple[NodeId, bool]], copies: int) -> list[NodeId]:
    peers = [SimpleNamespace(id=node, has_disk=has_disk, is_present=True, keeping="yes") for node, has_disk in known]
    return rank(id, [peer.id for peer in eligible(peers)])[:copies]


def test_the_order_is_that_of_the_previous_release() -> None:
    """These orders were computed by 0.3."""
    assert [node[0] for node in rank("order-7", NODES)] == [7, 11, 4, 2, 1, 6, 5, 9, 0, 3, 8, 10]
    assert [node[0] for node in rank("größe", NODES)] == [2, 11, 4, 9, 1, 3, 5, 8, 10, 7, 0, 6]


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


@given(ids, st.dictionaries(st.sampled_from(NODES), st.sampled_from("abcd"), min_size=1), st.integers(1, 5))
def test_copies_are_on_as_many_machines_as_possible(id: str, machines: dict[NodeId, str], copies: int) -> None:
    order = spread(rank(id, machines), machines)
    assert sorted(order) == sorted(machines) and order[0] == rank(id, machines)[0]
    assert len({machines[node] for node in order[:copies]}) == min(copies, len(set(machines.values())))


@given(
    ids,
    st.dictionaries(st.sampled_from(NODES), st.tuples(st.booleans(), st.sampled_from("abcd")), min_size=1),
    st.sets(st.sampled_from(NODES)),
    st.integers(1, 5),
)
def test_costly_data_goes_to_disks_on_as_many_machines_as_possible_and_stays(id: str, known, keepers, copies) -> None:
    has_disk = {node: disk for node, (disk, _) in known.items()}
    machines = {node: machine for node, (_, machine) in known.items()}
    disks = {node for node in known if has_disk[node]}
    chosen = set(choose(id, copies, has_disk, keepers, machines))
    assert len(chosen) == min(copies, len(known))
    assert len(chosen & disks) == min(copies, len(disks))
    assert len({machines[node] for node in chosen & disks}) == min(copies, len({machines[node] for node in disks}))
    assert set(choose(id, copies, has_disk, chosen, machines)) == chosen


def test_all_have_the_same_share() -> None:
    shares = Counter(node for id in range(6000) for node in ranked(str(id), [(each, True) for each in NODES], 3))
    assert all(1300 < share < 1700 for share in shares.values())

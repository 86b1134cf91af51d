"""A leader of 0.8 purges tombstones without waiting for absent writers, whose insertions then arrive as orphans."""

from __future__ import annotations

from random import Random

import pytest

from gossamer.crdt import Change, Document
from tests.crdt.old_rounds import discard_all
from tests.crdt.replicas import apart, tell
from tests.laws import require_sound


def history(rng: Random, kind: str) -> tuple[list[Change], list[bytes]]:
    """Return all changes, and the states that the replicas had."""
    changes, snapshots = list[Change](), list[bytes]()
    leader, *absent = docs = [Document(name, on_change=changes.append) for name in rng.sample("abcd", 4)]
    getattr(leader, kind)("k").insert(0, "x")
    tell(leader, *absent)
    for letter in "abcdefghijklmnopqrstuvwxyz":
        doc, other = rng.sample(absent, 2)
        match rng.randrange(10):
            case 0 | 1 | 2:
                doc = leader
                if values := getattr(leader, kind)("k"):
                    del values[rng.randrange(len(values))]
                discard_all(leader)
            case 3 | 4:
                doc = leader
                leader.apply(changes[: rng.randint(0, len(changes))])
            case 5:
                tell(rng.choice([other, other, leader]), doc)
            case _:
                tell(other, doc)
                doc = rng.choice([doc, doc, doc, *docs])
                values = getattr(doc, kind)("k")
                values.insert(rng.randint(0, len(values)), letter)
        snapshots.append(doc.snapshot())
    return changes, snapshots


@pytest.mark.parametrize("seeds", [range(50), pytest.param(range(3000), marks=pytest.mark.soak)])
@pytest.mark.parametrize("kind", ["list", "text"])
def test_a_join_of_two_states_has_the_same_result_as_their_changes(kind: str, seeds: range) -> None:
    for seed in seeds:
        rng = Random(seed)
        changes, snapshots = history(rng, kind)
        for _ in range(20):
            joiner, observer = apart("joiner", "observer")
            for snapshot in rng.sample(snapshots, 2):
                joiner.join(snapshot)
            observer.apply([each for each in changes if each.last <= joiner.clock.get(each.actor)])
            require_sound(joiner)
            assert (joiner.value, joiner.digest()) == (observer.value, observer.digest()), f"seed {seed}"

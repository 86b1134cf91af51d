"""States that have lost blocks, with all types of values: a join takes nothing of that for a removal."""

from dataclasses import replace
from random import Random

import msgspec
import pytest

from gossamer.crdt import Document, InvalidBytes
from gossamer.crdt.core.blocks import entries_in, unshared
from gossamer.crdt.engine import holes, paging
from gossamer.crdt.engine.holes import Coverage, Hole
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.transport.spool import Spool
from tests.document_actions import ACTORS, ARGUMENTS, perform, random_argument

pytestmark = pytest.mark.usefixtures("small_blocks")

SEEDS = [*range(10), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(10, 200))]
PATH = ("m",)


class States:
    """Three writers of one map, and snapshots of them at many moments."""

    def __init__(self, rng):
        self.rng = rng
        self.disk = {}
        self.changes = []
        self.snapshots = []
        docs = [Document(actor, on_change=self.changes.append) for actor in ACTORS[:3]]
        kinds = {f"k{number}": rng.choice([*ARGUMENTS]) for number in range(16)}
        for key in range(4):
            docs[0].map("m")[f"stays{key}"] = key
        for step in range(300):
            doc = rng.choice(docs)
            key = rng.choice([*kinds])
            kind = kinds[key] if rng.random() < 0.7 else rng.choice(["delete", "inside", "transfer", "list"])
            perform(doc, (kind, ("m", key), random_argument(rng, kind)))
            if rng.random() < 0.1:
                self.advance(doc, rng.choice(docs).clock)
            if step > 50 and step % 20 == 0:
                self.snapshots.append(self.stored(Document.load(doc.snapshot(), "copy")))

    def advance(self, doc, clock):
        doc.apply([it for it in self.changes if doc.clock.get(it.actor, 0) < it.seq <= clock.get(it.actor, 0)])

    def stored(self, doc, found=()):
        snapshot = Snapshot("main", {}, b"", pruned=dict(doc.clock), holes=found).with_state_of(doc, Spool)
        self.disk.update(snapshot.blocks)
        return snapshot

    def damaged(self, snapshot):
        blocks = snapshot.maps.get(PATH, [])
        lost = [block for block in blocks if self.rng.random() < 0.5]
        kept = {PATH: unshared(blocks, lost)} if len(lost) < len(blocks) else {}
        return replace(snapshot, maps=kept, holes=holes.with_lost(snapshot.coverage, {PATH: lost}))

    def folded(self, snapshot, clock):
        doc = snapshot.document("fold", self.disk.__getitem__)
        self.advance(doc, clock)
        return self.stored(doc, holes.as_compacted(snapshot.holes))

    def joined(self, one, other):
        snapshot = one.joined(other, read=self.disk.__getitem__)
        self.disk.update(snapshot.blocks)
        holes.check(snapshot.coverage)
        assert holes.decode(holes.encode(snapshot.holes)) == snapshot.holes
        paging.check_blocks(snapshot.maps, snapshot.clock, self.disk.__getitem__)
        return snapshot

    def entries(self, snapshot):
        return {entry.position: entry for entry in entries_in(snapshot.maps.get(PATH, ()), self.disk.__getitem__)}

    def state(self, snapshot):
        return snapshot.document("read", self.disk.__getitem__).snapshot()

    def replayed(self, snapshots):
        """The oracle: a document that has applied the changes of ``snapshots``."""
        doc = Document("oracle")
        for snapshot in snapshots:
            self.advance(doc, snapshot.clock)
        return doc


def has_lost(snapshot, position):
    return any(hole.start <= position < hole.end for hole in snapshot.holes)


@pytest.mark.parametrize("seed", SEEDS)
def test_each_key_of_a_join_has_the_changes_of_the_sides_that_have_not_lost_it(seed):
    rng = Random(seed)
    states = States(rng)
    whole = rng.sample(states.snapshots, 3)
    first, second, third = sides = [*map(states.damaged, whole)]
    result = states.joined(states.joined(first, second), third)
    other_way = states.joined(first, states.joined(third, second))
    assert result.is_exact and result.holes == other_way.holes and states.state(result) == states.state(other_way)
    value = result.document("read", states.disk.__getitem__).get("m", {})
    for position, entry in (states.entries(whole[0]) | states.entries(whole[1]) | states.entries(whole[2])).items():
        expected = states.replayed(side for side in sides if not has_lost(side, position))
        assert repr(value.get(entry.key)) == repr(expected.get("m", {}).get(entry.key))
    for snapshot in whole:
        result = states.joined(result, snapshot)
    assert not result.holes
    assert result.document("read", states.disk.__getitem__).digest() == states.replayed(whole).digest()


@pytest.mark.parametrize("seed", SEEDS)
def test_joins_of_folded_holes_are_valid_states_and_exact_once_a_side_has_everything(seed):
    rng = Random(seed)
    states = States(rng)
    whole = rng.sample(states.snapshots, 3)
    sides = [states.folded(states.damaged(snapshot), rng.choice(states.snapshots).clock) for snapshot in whole]
    everything = states.stored(states.replayed(states.snapshots))
    result = sides[0]
    for side in (*sides[1:], *rng.sample(whole, 3)):
        pair = rng.sample([result, side], 2)
        result = states.folded(states.joined(*pair), rng.choice(whole).clock)
        Document.load(states.state(result), "check")
    assert not result.holes
    assert states.state(states.joined(sides[0], everything)) == states.state(everything)


GAPS = frozenset({("ann", (0, 5))})


@pytest.mark.parametrize(
    "wrong",
    [
        [Hole((), b"a", b"b", GAPS)],
        [Hole(("m", "inner"), b"a", b"b", GAPS)],
        [Hole(PATH, b"b", b"b", GAPS)],
        [Hole(PATH, b"a", b"c", GAPS), Hole(PATH, b"b", b"d", GAPS)],
        [Hole(PATH, b"a", b"b", frozenset())],
        *([Hole(PATH, b"a", b"b", frozenset({("ann", bounds)}))] for bounds in [(), (1,), (3, 3), (4, 2), (0, 6)]),
        [Hole(PATH, b"a", b"b", frozenset({("bob", (0, 1))}))],
    ],
)
def test_impossible_holes_are_refused(wrong):
    holes.check(Coverage({"ann": 5}, (Hole(PATH, b"a", b"b", GAPS),)))
    with pytest.raises(InvalidBytes):
        holes.check(Coverage({"ann": 5}, holes.decode(holes.encode(tuple(wrong)))))


def test_a_hole_that_names_no_gaps_is_refused():
    with pytest.raises(InvalidBytes):
        holes.decode(msgspec.msgpack.encode([[], [[PATH, b"a", b"b", 0, False]]]))

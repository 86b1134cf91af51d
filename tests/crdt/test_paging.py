"""Maps in blocks: whatever is done to them, they equal the same maps in memory. Blocks of peers are checked."""

import tracemalloc
import zlib
from dataclasses import dataclass, replace
from random import Random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt import Document, InvalidBytes
from gossamer.crdt.core import blocks
from gossamer.crdt.core.blocks import BlockCache, BlockEntry, entries_in, position_of, rewrite
from gossamer.crdt.core.errors import CrdtError
from gossamer.crdt.engine import paging
from gossamer.crdt.engine.paging import Checkpoint, blocks_in
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.transport.spool import Spool
from tests import inside
from tests.crdt.old_rounds import OldDocument
from tests.laws import joined, state
from tests.strategies import random_steps, run

pytestmark = pytest.mark.usefixtures("small_blocks")

SEEDS = [*range(6), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(6, 200))]
KEYS = [*map(str, range(14)), "é", "a longer key", ""]


def steps_on_a_large_map(rng, count=150):
    """All types of values under many keys of one map, with garbage collection."""

    def spread(kind, path, argument):
        if path[0] == "m" and len(path) > 1:
            path = ("m", rng.choice(KEYS), *path[2:])
        elif path != ("m",) or rng.random() < 0.7:
            path = ("m", rng.choice(KEYS), *path[1:]) if rng.random() < 0.7 else ("b",)
        return kind, path, argument

    steps = []
    for step in random_steps(rng, count, 3):
        if step[0] == "do":
            step = ("do", step[1], [spread(*act) for act in step[2]], step[3])
        if step[0] not in ("backup", "restore"):
            steps.append(step)
        if rng.random() < 0.02:
            steps.append(("round", rng.randrange(3)))
    return steps


def in_blocks(doc, disk):
    """The state of ``doc``, which stays as it is."""
    snapshot = Snapshot("main", {}, b"").with_state_of(Document.load(doc.snapshot(), "copy"), Spool)
    disk.update(snapshot.blocks)
    return snapshot


@pytest.mark.parametrize("seed", SEEDS)
def test_a_paged_document_equals_one_in_memory_after_every_step(seed):
    rng, disk, pending, rebases = Random(seed), {}, {}, 0
    document = OldDocument if seed % 2 else Document
    plain, paged = run([], document=document), run([], document=document)
    for doc in paged.docs:
        doc.pager.read = disk.__getitem__
    for step in steps_on_a_large_map(rng):
        plain.step(step)
        paged.step(step)
        doc = rng.choice(paged.docs)
        if doc in pending and rng.random() < 0.5:
            checkpoint = pending.pop(doc)
            maps = checkpoint.encode_maps(disk.__getitem__, disk.__setitem__)
            checkpoint.rebase(doc, maps)
            list(checkpoint.release(doc))
            rebases += bool(maps)
        elif rng.random() < 0.5:
            pending[doc] = Checkpoint(doc)
        at = step[1] % 3 if step[0] == "do" else rng.randrange(3)
        ours, theirs = paged.docs[at], plain.docs[at]
        assert state(ours) == state(theirs)
        assert ours.conflicts() == theirs.conflicts()
        assert [it.value for it in ours.held_counters()] == [it.value for it in theirs.held_counters()]
        for live in (True, False):
            assert b"".join(ours.state_in_steps(live=live)) == b"".join(theirs.state_in_steps(live=live))
        if (store := inside.root(ours).child("m", paging.MapStore)) is not None:
            assert list(store.keys_in_order()) == sorted(inside.root(theirs).child("m", paging.MapStore).children)
    assert rebases


@pytest.mark.parametrize("seed", SEEDS)
def test_a_join_of_blocks_equals_the_join_of_whole_snapshots(seed):
    rng, disk, history = Random(seed), {}, run([], document=OldDocument if seed % 2 else Document)
    for step in steps_on_a_large_map(rng):
        history.step(step)
        if rng.random() < 0.15:
            one, other = rng.sample(history.docs, 2)
            if one.clock and other.clock:
                theirs = in_blocks(other, disk)
                paging.check_blocks(theirs.maps, other.clock, disk.__getitem__)
                both = in_blocks(one, disk).joined(theirs, Spool, disk.__getitem__)
                expected = joined(one.snapshot(), other.snapshot())
                assert state(both.document("observer", disk.__getitem__)) == state(expected)


@given(st.lists(st.dictionaries(st.sampled_from([*map(str, range(60))]), st.binary(max_size=2), max_size=30)))
def test_equal_entries_have_equal_blocks_in_whatever_steps_they_were_written(batches):
    def written(start, bodies):
        entries = sorted(BlockEntry(position_of(key), key, blocks.LIVE, body) for key, body in bodies.items())
        return rewrite(start, entries, disk.__getitem__, disk.__setitem__)

    disk, stepwise, whole = {}, [], {}
    for batch in batches:
        stepwise = written(stepwise, batch)
        whole |= batch
    assert stepwise == written([], whole)
    assert {it.key: it.body for it in entries_in(stepwise, disk.__getitem__)} == {k: v for k, v in whole.items() if v}


def test_a_checkpoint_reads_and_writes_only_the_blocks_that_have_changed():
    doc, disk = Document("ann"), {}
    doc.map("m").update({str(number): number for number in range(400)})
    first = in_blocks(doc, disk)
    read = []
    doc = replace(first, blocks={}).document("ann", lambda digest: read.append(digest) or disk[digest])
    assert doc.map("m") and not read
    doc.map("m")["123"] = "new"
    second = first.with_state_of(doc, Spool)
    assert len(set(read)) == len(second.blocks) == 1 < 50 < len(second.maps["m",])


def test_a_cache_keeps_no_more_than_its_limit(monkeypatch):
    doc, disk = Document("ann"), {}
    doc.map("m").update({str(number): number for number in range(400)})
    doc = in_blocks(doc, disk).document("ann", disk.__getitem__)
    monkeypatch.undo()
    doc.pager.cache = BlockCache(5000)
    assert doc.map("m").value == {str(number): number for number in range(400)}
    assert 2500 < doc.pager.cache.size <= 5000


@given(st.sets(st.text("a\0é\uffff😀", max_size=3), min_size=4), st.text("a\0é\ud800😀", max_size=3))
def test_a_block_has_only_its_own_keys(keys, other):
    doc, disk = Document("ann"), {}
    plain = {key: number for number, key in enumerate(keys)}
    doc.map("m").update(plain)
    paged = in_blocks(doc, disk).document("ann", disk.__getitem__).map("m")
    for key in (*keys, other, "\ud800".join(paged.keys()[:2]), 1, None, b"a"):
        assert paged.get(key) == plain.get(key)


@dataclass
class Card:
    title: str
    column: str
    rank: int
    done: bool = False


def test_the_cache_of_a_node_holds_a_table_of_150_000_records(monkeypatch):
    """At a fiftieth of the size. A read takes several times as long if it has to inflate its blocks again."""
    monkeypatch.undo()
    doc, disk, read = Document("a" * 65, lambda: 1_800_000_000_000), {}, []
    cards = {f"c{number}": Card(f"Card {number}", f"k{number // 10}", number) for number in range(3000)}
    doc.table("cards", Card).update(cards)
    doc = in_blocks(doc, disk).document("bob", lambda digest: read.append(digest) or disk[digest])
    doc.pager.cache = BlockCache(StateConfig().cache_bytes_max // 50)
    table = doc.table("cards", Card)
    ids = Random(0).sample(sorted(cards), 500)
    tracemalloc.start()
    try:
        assert all(table[id] == cards[id] for id in ids)
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(read) == len(set(read))
    assert doc.pager.cache.size == pytest.approx(used, rel=0.1)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_forged_block_is_refused_or_harmless(seed):
    """The forger describes its block correctly, so only the content can give it away."""
    rng, disk = Random(seed), {}
    doc = run([step for step in steps_on_a_large_map(rng) if step[0] != "round"]).docs[0]
    doc.map("n").update({key: key for key in KEYS})
    honest = in_blocks(doc, disk)
    refused = 0
    for _ in range(60):
        path = rng.choice(sorted(honest.maps))
        entry = rng.choice(list(entries_in(honest.maps[path], disk.__getitem__)))
        body = bytearray(entry.body)
        body[rng.randrange(len(body))] = rng.choice([rng.randrange(256), rng.randrange(4)])
        forged = BlockEntry(
            entry.position, entry.key, rng.choice([entry.flags, entry.flags, rng.randrange(4)]), bytes(body)
        )
        maps = {**honest.maps, path: rewrite(honest.maps[path], [forged], disk.__getitem__, disk.__setitem__)}
        try:
            paging.check_blocks(maps, doc.clock, disk.__getitem__)
        except CrdtError:
            refused += 1
        else:
            accepted = Snapshot("main", {}, honest.state, maps=maps).document("observer", disk.__getitem__)
            assert Document.load(accepted.snapshot(), "observer").digest() == accepted.digest()
    assert refused


def test_a_block_must_be_what_its_snapshot_says_and_where():
    doc, disk = Document("ann"), {}
    doc.map("m").update({str(number): number for number in range(40)})
    doc.map("small")["x"] = 1
    honest = in_blocks(doc, disk)
    first, second, *_ = listed = honest.maps["m",]
    for field, value in {"first": b"", "last": second.last, "count": 99, "live": 0, "size": 1}.items():
        with pytest.raises(InvalidBytes, match="announced"):
            paging.check_blocks({("m",): [msgspec.structs.replace(first, **{field: value})]}, doc.clock, disk.get)
    with pytest.raises(InvalidBytes, match="snapshot's vector clock"):
        paging.check_blocks(honest.maps, {"ann": 20}, disk.get)
    bomb = msgspec.msgpack.encode((["0"], b"\1", zlib.compress(msgspec.msgpack.encode([bytes(50 << 20)]))))
    with pytest.raises(InvalidBytes, match=r"malformed block: (?!it is not the one|keys are out)"):
        paging.check_blocks({("m",): [first]}, doc.clock, lambda digest: bomb)
    unpaged = Document.load(honest.state, "observer")
    paging.check_maps(unpaged, honest.maps)
    places = [(), ("small",), ("m", "deeper"), ("$gossamer/m",), ("$gossamer.defaults",), ("x" * 600,)]
    for maps in [*({path: listed} for path in places), {("m",): []}, {("m",): [second, first]}]:
        with pytest.raises(InvalidBytes):
            paging.check_maps(unpaged, maps)
    assert len(list(blocks_in(honest.maps))) == len(disk)

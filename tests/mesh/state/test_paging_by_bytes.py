"""Which maps are stored in blocks, and which blocks a node keeps in memory."""

from dataclasses import dataclass
from random import Random

import pytest

from gossamer import NodeConfig, StateConfig
from gossamer.crdt import Document
from gossamer.crdt.engine.paging import has_maps_to_convert
from gossamer.mesh.state.base import records
from gossamer.sim import World
from tests import inside
from tests.mesh.state.harness import Peer, Table

COMPACTING = {"fold_frames": 8, "fold_bytes": 512, "durable_every_s": 0.5}
WEIGHT_MAX = "gossamer.crdt.engine.paging.TABLES_WEIGHT_MAX"


@dataclass
class Letter:
    pdf: bytes


@pytest.fixture(autouse=True)
def small_unpaged_parts(monkeypatch):
    monkeypatch.setattr(WEIGHT_MAX, 200)


def letters(count, size):
    random = Random(count)
    return {str(number): Letter(random.randbytes(size)) for number in range(count)}


def store(peer, tables, space="main"):
    for key, written in tables.items():
        peer.space(space).table(key, Letter).update(written)
    peer.table.env.run_for(3.0)


def restarted(peer):
    peer.crash()
    return Peer(peer.table, peer.name, disk=peer.disk, **COMPACTING)


def state_of(peer, space="main"):
    return inside.replica(peer.space(space)).state


def paged_keys(peer):
    return {path[0] for path in state_of(peer).base.blocks.maps if len(path) == 1}


def require_tables(peer, tables):
    assert {key: dict(peer.space().table(key, Letter).items()) for key in tables} == tables


@pytest.mark.parametrize(
    ("tables", "paged"),
    [
        ({"a": letters(10, 300), "b": letters(10, 300)}, set()),
        ({"large": letters(10, 6000), "tiny": letters(1, 1)}, {"large"}),
        ({"long": letters(1024, 1), "tiny": letters(1, 1)}, {"long"}),
        ({"a": letters(1, 7000), "b": letters(1, 4000), "c": letters(1, 8000), "d": letters(1, 5000)}, {"a", "c"}),
    ],
    ids=["small", "few large records", "many records", "large together"],
)
def test_the_heaviest_tables_are_paged_until_the_others_fit(tables, paged):
    a = Peer(Table(), "a", **COMPACTING)
    a.space().map("notes").text("long").insert(0, "word " * 20_000)
    store(a, tables)
    digest = Document.load(inside.doc(a.space()).snapshot(), "unpaged").digest()
    a = restarted(a)
    assert state_of(a).base.size, "it was not compacted"
    assert paged_keys(a) == paged
    assert a.space().digest() == digest
    require_tables(a, tables)


def test_a_paged_table_stays_paged_when_it_shrinks_and_pages_no_other():
    a = Peer(Table(), "a", **COMPACTING)
    store(a, {"first": letters(10, 6000)})
    tables = {"first": letters(10, 1), "second": letters(10, 600)}
    store(a, tables)
    assert not has_maps_to_convert(inside.doc(a.space()))
    assert paged_keys(a) == {"first"}
    require_tables(restarted(a), tables)


@pytest.mark.parametrize("large_count", [0, 1024])
def test_the_small_tables_of_an_earlier_release_are_paged_at_the_next_start(large_count, monkeypatch):
    tables = {f"t{number}": letters(1, 5000) for number in range(10)}
    with monkeypatch.context() as earlier:
        earlier.setattr(WEIGHT_MAX, 10**9)
        a = Peer(Table(), "a", **COMPACTING)
        for number in range(large_count):
            a.space().map("large")[str(number)] = number
        store(a, tables)
        assert paged_keys(a) == ({"large"} if large_count else set())
        digest = a.space().digest()
    a = restarted(a)
    a.table.env.run_for(3.0)
    a = restarted(a)
    assert len(tables.keys() - paged_keys(a)) == 2
    assert a.space().digest() == digest
    require_tables(a, tables)


def test_a_start_loads_the_smallest_tables_of_all_spaces_that_fit(monkeypatch):
    monkeypatch.setattr("gossamer.mesh.state.detached.RESIDENT_BYTES_MAX", 45_000)
    monkeypatch.setattr(WEIGHT_MAX, 0)
    a = Peer(Table(), "a", **COMPACTING)
    store(a, {"large": letters(60, 1000), "middle": letters(30, 1000), "small": letters(10, 1000)})
    store(a, {"large": letters(61, 1000), "small": letters(20, 1000)}, space="other")
    a = restarted(a)
    expected = {
        block.digest
        for space in ("main", "other")
        for path, blocks in state_of(a, space).base.blocks.maps.items()
        if path[0].endswith("small")
        for block in blocks
    }
    assert len(expected) >= 4
    assert state_of(a).host.cache.resident.keys() == expected


def test_damage_that_a_start_finds_in_a_small_table_is_repaired_from_a_peer():
    written = letters(100, 1000)
    with World(seed=1) as world:
        a, _ = world.spawn(2, config=NodeConfig(state=StateConfig(**COMPACTING)))
        a.node.table("letters", Letter).update(written)
        world.run_for(10.0)
        a.stop()
        assert a.machine.disk.rot(10**6, lambda table, key: table != records.BLOCKS)
        a.restart()
        world.run_for(20.0)
        assert dict(a.node.table("letters", Letter).items()) == written


def test_only_a_table_with_many_records_or_bytes_has_an_index_in_the_background(monkeypatch):
    monkeypatch.setattr("gossamer.crdt.engine.paging.LARGE_BYTES", 50_000)
    a = Peer(Table(), "a", **COMPACTING)
    tables = {"large": letters(10, 6000), "small": letters(10, 10)}
    store(a, tables)
    require_tables(a, tables)
    doc = inside.doc(a.space())
    assert {index.key: index.is_large(doc) for index in doc.stale.all_indexes()} == {"large": True, "small": False}

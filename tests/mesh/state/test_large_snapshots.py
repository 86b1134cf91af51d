"""A large base on disk: in pieces, whole or not there after any crash, and nothing of it left behind."""

from __future__ import annotations

import sqlite3
import tempfile
from collections.abc import Sequence

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.protocol.facts import LogRenewed, StateDamaged, StateLost
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk import pieces
from gossamer.mesh.state.disk.journal import Journal
from gossamer.mesh.state.disk.memory import MemoryStorage
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from gossamer.mesh.state.disk.sweeper import Sweeper
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.transport.base import KeyRange, Put
from gossamer.transport.identity import SIGNATURE_BYTES, Identity
from tests import inside
from tests.fake_env import FakeEnv
from tests.mesh.state.harness import MESH, Disk, Peer, Table

COMPACTING = {"seal_items": 4, "fold_frames": 8, "fold_bytes": 1000}


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """A few hundred bytes are many pieces, and swept in many turns."""
    monkeypatch.setattr(pieces, "PIECE_BYTES", 100)
    monkeypatch.setattr("gossamer.mesh.state.disk.sweeper.SWEPT_BYTES", 700)


def in_base(disk: MemoryStorage) -> list[bytes]:
    return [key for key, _ in disk.scan(records.BASE, b"")]


def in_frames(disk: MemoryStorage) -> int:
    return sum(1 for _ in disk.scan(records.FRAMES, b""))


@given(values=st.lists(st.binary(min_size=1, max_size=900).filter(lambda raw: raw[0] != 2), min_size=1, max_size=5))
def test_the_last_value_written_is_read_and_everything_else_is_stray(values: list[bytes]) -> None:
    disk, key = MemoryStorage(), b"\x04main"
    disk.commit([("base", b"\x05other", b"untouched"), ("base", b"\x04mail", b"untouched")])
    for number, value in enumerate(values):
        parts, head = pieces.split("base", key, value, lambda size, name=number: name.to_bytes(size, "big"))
        for part in parts:
            disk.commit([part])
            assert pieces.load(disk, "base", key) == (values[number - 1] if number else None)
        disk.commit([head])
        assert pieces.load(disk, "base", key) == value
    current = pieces.named(*head)
    disk.commit([], pieces.strays(disk, "base", key, current))
    assert pieces.load(disk, "base", key) == values[-1]
    assert pieces.strays(disk, "base", key, current) == []
    assert len(in_base(disk)) == 3 + (-(-len(values[-1]) // 100) if len(values[-1]) > 100 else 0)


@pytest.mark.parametrize("size", [0, 255, 256, 65_535, 65_536])
def test_a_sealed_snapshot_is_one_value_of_messagepack(size: int) -> None:
    """Its bytes are put together by hand, so that no call copies all of them."""
    key = Identity(bytes(32))
    raw = Snapshot("main", {}, bytes(size)).seal(key, MESH)
    assert raw[:-SIGNATURE_BYTES] == msgspec.msgpack.encode((1, "main", bytes(key.id), [], bytes(size)))
    assert Snapshot.parse(raw).state == bytes(size)


class PowerCut(BaseException):
    """The disk's last moment; no storage fault, so nobody handles it."""


@settings(max_examples=60, deadline=None)
@given(lives=st.lists(st.tuples(st.integers(1, 60), st.booleans()), min_size=1, max_size=4))
def test_a_crash_at_any_commit_of_a_compaction_costs_nothing(lives: list[tuple[int, bool]]) -> None:
    """Also one after the other; and nothing of a compaction that was cut short stays on the disk."""
    table, disk = Table(), Disk()
    durable = 0
    for commits, after in lives:
        last = disk.commits + commits

        def gate(done: int, last: int = last - (not after)) -> None:
            if done >= last:
                raise PowerCut

        disk.gate = gate
        try:
            a = Peer(table, "a", disk=disk, **COMPACTING)
            assert a.space().counter("0").value >= durable and not a.told(LogRenewed) + a.told(StateDamaged)
            for _ in range(100):
                for key in range(10):
                    a.space().counter(str(key)).increment()
                table.env.run_for(0.3)
                durable = a.space().counter("0").value
        except PowerCut:
            pass
        a.crash()
    disk.gate = lambda done: None
    a = Peer(table, "a", disk=disk, **COMPACTING)
    assert a.space().counter("0").value >= durable
    table.env.run_for(20.0)
    assert in_frames(disk) < 24  # of 250: those that came while the last compaction was under way
    names = {key[5:13] for key in in_base(disk)}
    assert len(names) <= 2  # the head's, and one of pieces


class FullOnceFolded(Disk):
    """Is full from the ``left``-th record of a base on."""

    __slots__ = ("left",)

    def commit(self, puts: Sequence[Put], deletes: Sequence[KeyRange] = ()) -> None:
        self.left -= any(table == records.BASE for table, _, _ in puts)
        self.full = self.full or self.left == 0
        super().commit(puts, deletes)


@pytest.mark.parametrize("record", range(8, 18))
def test_a_disk_that_is_full_during_a_compaction_keeps_the_old_base(record: int) -> None:
    table, disk = Table(), FullOnceFolded()
    disk.left = record
    a = Peer(table, "a", disk=disk, **COMPACTING)
    while not disk.full:
        for key in range(10):
            a.space().counter(str(key)).increment()
        table.env.run_for(0.05)
    value = a.space().value
    table.env.run_for(1.0)
    disk.full, disk.left = False, -1
    table.env.run_for(60.0)
    assert a.space().value == value and not a.told(StateLost)
    for _ in range(30):
        a.space().counter("0").increment()
        table.env.run_for(1.0)
    value = a.space().value
    assert len({key[5:13] for key in in_base(disk)}) <= 2  # the head's name, and that of its pieces
    a.crash()
    assert Peer(table, "a", disk=disk, **COMPACTING).space().value == value


def test_a_base_beyond_what_sqlite_takes_is_compacted_and_read_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each compaction failed, was called a broken file, and took writes with it. (1 GB; here the limit is 100 KB.)"""
    monkeypatch.setattr(pieces, "PIECE_BYTES", 50_000)
    with tempfile.TemporaryDirectory() as directory:
        disk = SqliteStorage(directory)
        inside.writer(disk).setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 100_000)
        table = Table()
        a = Peer(table, "a", disk=disk, **COMPACTING)
        for number in range(40):
            a.space().register(str(number)).set(bytes((number,)) * 10_000)
            table.env.run_for(1.0)
        assert not a.told(StateLost) and len(bytes(a.spaces.logs.snapshot("main"))) > 200_000
        a.crash()
        disk.close()
        again = Peer(table, "a", disk=SqliteStorage(directory), **COMPACTING)
        assert [again.space().value[str(number)][0] for number in range(40)] == list(range(40))
        again.disk.close()


def test_a_base_in_one_record_as_it_was_before_is_read_and_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as before:
        before.setattr(pieces, "PIECE_BYTES", 1 << 40)
        table = Table()
        a = Peer(table, "a", **COMPACTING)
        for number in range(40):
            a.space().register(str(number)).set(number)
            table.env.run_for(1.0)
        assert in_base(a.disk) == [b"\x04main"]
        value = a.space().value
        a.crash()
    again = Peer(table, "a", disk=a.disk, **COMPACTING)
    assert again.space().value == value
    for number in range(40):
        again.space().register(str(number)).set(-number)
        table.env.run_for(1.0)
    assert len(in_base(a.disk)) > 2


@settings(max_examples=30)
@given(
    keys=st.sets(st.binary(min_size=1, max_size=2), max_size=60),
    deletes=st.lists(st.tuples(st.just("frames"), st.binary(max_size=2), st.binary(max_size=2)), max_size=4),
)
def test_what_is_swept_is_gone_and_nothing_else_in_small_commits(keys: set[bytes], deletes: list[KeyRange]) -> None:
    class Counting(MemoryStorage):
        __slots__ = ()

        def commit(self, puts: Sequence[Put], deletes: Sequence[KeyRange] = ()) -> None:
            before = sum(1 for _ in self.scan("frames", b""))
            super().commit(puts, deletes)
            assert before - sum(1 for _ in self.scan("frames", b"")) <= 6

    env, disk = FakeEnv(), Counting()
    disk.commit([("frames", key, b"") for key in keys])
    sweeper = Sweeper(env, disk, Journal(env, disk, StateConfig()))
    for cut in deletes:
        sweeper.sweep([cut])
    env.run_for(1.0)
    left = {key for key in keys if not any(first <= key < after for _, first, after in deletes)}
    assert {key for key, _ in disk.scan("frames", b"")} == left

"""A voter finds on its disk the log, the term and the vote that it has written."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from types import SimpleNamespace

import pytest

from gossamer.mesh.extensions.consensus.group.disk import DAMAGED, REJOINS, Disk, Head
from gossamer.mesh.extensions.consensus.group.wire import Charter
from gossamer.mesh.extensions.consensus.raft.interface import Stored, Write
from gossamer.mesh.extensions.consensus.raft.wire import HardState, LogEntry, Snapshot
from tests.fake_env import FakeEnv


class Table(dict[bytes, bytes]):
    def scan(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        return sorted(row for row in self.items() if start <= row[0] < end)

    def write(self, puts: Sequence, deletes: Sequence, saved: Callable[[], None]) -> None:
        for start, end in deletes:
            for key, _ in self.scan(start, end):
                del self[key]
        self.update(puts)
        saved()


def opened(table: Table, restore: bytes = b"") -> Disk:
    disk = SimpleNamespace(table=lambda _: table, restore=SimpleNamespace(id=restore) if restore else None)
    return Disk(SimpleNamespace(disk=disk, id=bytes(32), rng=FakeEnv().rng))


def create(disk: Disk) -> Head:
    head = Head(bytes(40), Charter("group", 0, ()))
    disk.create(head, Snapshot(1, 1), lambda: None)
    return head


def test_each_start_finds_what_was_written_and_notices_any_missing_record(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.consensus.group.disk.PART_BYTES", 16)
    rng, table = Random(1), Table()
    head, snapshot, entries = create(opened(table)), Snapshot(1, 1), []
    for term in range(2, 60):
        state = HardState(term, rng.choice([None, b"a"]), snapshot.index)
        kept = rng.randint(0, len(entries))
        if rng.random() < 0.25:
            snapshot = Snapshot(snapshot.index + kept, term, data=rng.randbytes(rng.randrange(60)))
            entries = entries[kept:]
            write = Write(state, snapshot, entries)
        else:
            new = [LogEntry(snapshot.index + kept + 1 + number, term) for number in range(rng.randrange(4))]
            entries = entries[:kept] + new if new else entries
            write = Write(state, None, new)
        opened(table).write(head, write, lambda: None)
        head, stored = opened(table).load()
        assert (head.problem, stored) == ("", Stored(state, snapshot, entries))
        for lost in table:
            found = opened(Table({key: value for key, value in table.items() if key != lost})).load()
            assert found is None or (found[0].problem, found[1].state) == (DAMAGED, HardState(term))


async def test_an_id_is_offered_until_a_log_takes_it_and_never_again() -> None:
    table = Table()
    offered = await opened(table).offer()
    disk = opened(table)
    assert disk.offered == offered
    create(disk)
    assert disk.offered is None
    disk.erase()
    assert (opened(table).offered, opened(table).load()) == (None, None)


def test_a_log_from_a_backup_waits_for_the_others_unless_it_began_after_that_restore() -> None:
    table = Table()
    create(opened(table, b"first"))
    assert [opened(table, restore).load()[0].problem for restore in (b"first", b"second")] == ["", REJOINS]

"""What a keeper remembers of the records that it has removed."""

import struct
from types import SimpleNamespace
from zlib import crc32

from gossamer.mesh.extensions.records.log import FIRST_TERM, NONCE_BITS
from gossamer.mesh.extensions.records.removals import Removals
from gossamer.mesh.extensions.records.wire import Config, Header

KEEPERS = Config((bytes(32),))


def key_at(ms: int) -> str:
    return f"order/{ms << NONCE_BITS:x}"


async def loaded(disk: dict[str, bytes]) -> Removals:
    async def get(name: str) -> bytes | None:
        return disk.get(name)

    removals = Removals()
    await removals.load(SimpleNamespace(get=get))
    return removals


async def test_the_table_of_format_5_is_still_read() -> None:
    stamps = [0] * 1024
    stamps[crc32(key_at(5000).encode()) % 1024] = 5000 << NONCE_BITS
    removals = await loaded({"removed": struct.pack(">1024Q", *stamps)})
    assert removals.covers(key_at(5000))
    assert not removals.covers(key_at(4000))


async def test_a_record_that_ran_covers_its_rivals_and_not_the_next_use_of_its_id() -> None:
    before = Removals()
    before.add(Header(key_at(5000), KEEPERS, term=FIRST_TERM, kept_since_ms=5000, until_ms=7000))
    removals = await loaded(dict(before.take_changes()))
    assert [ms for ms in (4000, 5000, 5500, 7000) if removals.covers(key_at(ms))] == [4000, 5000, 5500]


def test_a_withdrawn_record_does_not_cover_the_winner() -> None:
    removals = Removals()
    removals.add(Header(key_at(5000), KEEPERS))
    assert removals.covers(key_at(5000))
    assert not removals.covers(key_at(4999))

"""Implements ``Table.expire``: removes the oldest records and their tombstones, so that a log table stays bounded.

It writes ordinary deletes of what this replica has seen, and stores no cutoff. That could keep an erased id, and would
hide the records that a plain map writes later. Instead, each edit has a mark by which readers hide it once the record's
creation is gone (``reading``). The next call removes these remnants.
"""

import base64
import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import filterfalse

from gossamer.crdt.core.blocks import LIVE, NOTABLE, position_of
from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.hlc import LOGICAL_BITS
from gossamer.crdt.core.marks import CHANGED, PARTS, RECORDS, TABLE_MARKS
from gossamer.crdt.core.paged import Paged
from gossamer.crdt.core.value import KEY_BYTES_MAX, check_key
from gossamer.crdt.defaults.marks import group_of, shown_at
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.flat import plain_record
from gossamer.crdt.tables.reading import ABSENT, maps_of
from gossamer.crdt.tables.row_deletes import delete_rows
from gossamer.crdt.tables.writing import delete_record, remove_remnants, write_together
from gossamer.crdt.types.map import MapStore, delete

EXPIRED_TOGETHER = 256  # records in one change, which a replica applies without a pause

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_STAMP_MAX = (1 << 64) - 1
_ADDED_ID = re.compile("[0-9a-v]{19}[0g]")  # 12 bytes in base32hex, which leave only one bit for the last letter
_DATE = re.compile(r"\d{4}-\d")


def timed_id(stamp: int, suffix: bytes) -> str:
    """Return an id of the form that ``add`` uses. ``suffix`` has four bytes."""
    return base64.b32hexencode(stamp.to_bytes(8) + suffix).decode().rstrip("=").lower()


def check_limit(before: object) -> None:
    """Raise ``InvalidValue`` unless ``before`` is an id, or a datetime with a time zone."""
    if isinstance(before, str):
        check_key(before)
    elif not isinstance(before, datetime):
        raise InvalidValue(f"`before` must be an id, or a datetime with a time zone, got {before!r:.80}")
    elif before.tzinfo is None or before.utcoffset() is None:
        raise InvalidValue(
            f"`before` needs a time zone, since nodes may be in different ones, got {before!r:.80}: use "
            "`datetime.now(UTC)`, or `astimezone()` for a local time"
        )


def earlier_ids(doc: DocumentWriter, key: str, before: str | datetime) -> list[str]:
    """Return the sorted ids below ``before`` that have a record, a tombstone or remnants. Raises ``InvalidValue``.

    It reads only the blocks that have such ids, and the keys that are in memory.
    """
    check_limit(before)
    end = before if isinstance(before, str) else _first_id_at(before)
    found: set[str] = set()
    for store in (*maps_of(doc, key), doc.find((TABLE_MARKS + key, CHANGED), MapStore)):
        if store is not None:
            found.update(_keys_below(store, end))
    if isinstance(before, str) and _DATE.match(before) and any(map(_ADDED_ID.fullmatch, found)):
        raise InvalidValue(
            f"{before!r:.80} would be read as an id, and expire records of any age: pass a datetime, not a str"
        )
    return sorted(found if isinstance(before, str) else filter(_ADDED_ID.fullmatch, found))


def _first_id_at(moment: datetime) -> str:
    # Rounding down keeps the records of that millisecond, which may have been added after the moment.
    time_ms = (moment - _EPOCH) // timedelta(milliseconds=1)
    return timed_id(min(max(time_ms << LOGICAL_BITS, 0), _STAMP_MAX), bytes(4))


def _keys_below(store: MapStore, end: str) -> list[str]:
    paged = store.paged
    if paged is None:
        return [id for id in store.children if id < end]
    # Each layer hides those below it, and has None for the keys that earlier calls have removed.
    ids = list(_stored_below(paged, end))
    for layer in (paged.frozen, paged.written):
        ids = [*filterfalse(layer.__contains__, ids)]
        ids += [id for id, slot in layer.items() if slot is not None and id < end]
    return ids


def _stored_below(paged: Paged, end: str) -> Iterator[str]:
    """Blocks are sorted by the length of a key first, so the keys below ``end`` are one range for each length."""
    longest = min(len(paged.blocks[-1].last), KEY_BYTES_MAX) if paged.blocks else -1
    for length in range(longest + 1):
        lowest = position_of("\0" * length)
        header = lowest[: len(lowest) - length]
        for flag, without in ((LIVE, 0), (NOTABLE, LIVE)):  # the second finds the ids that have only emptied lists
            yield from paged.stored_keys(header, header + end.encode(), flag, without)


def remove_records(doc: DocumentWriter, key: str, ids: list[str]) -> int:
    """Remove all that these ids have, in few changes. Returns how many of them had a record."""
    done = 0
    while done < len(ids) and (rows := delete_rows(doc, key, ids[done:], leaves_marks=False)):
        done += rows
    return done + write_together(doc.together, partial(_remove, doc, key), ids[done:])


def _remove(doc: DocumentWriter, key: str, id: str) -> bool:
    has_record = plain_record(doc, key, id) is not ABSENT
    marks = TABLE_MARKS + key
    if doc.find((*group_of((key, id)), "declared"), MapStore) is None:
        remove_remnants(doc, key, id)
        delete(doc, (marks, RECORDS, id))
    elif has_record:
        # A default keeps its tombstone. Otherwise a later version that declares another field would bring it back.
        delete_record(doc, key, id)
    elif any(shown_at(doc, (*above, id)) is not None for above in ((key,), (marks, PARTS), (marks, CHANGED))):
        remove_remnants(doc, key, id)
    return has_record

"""The persistent list of data lost to disk corruption: the table ``losses`` has a record for each damaged place.

A place is the table and the key of a damaged record. Three kinds of places name no single record:

    table, b""               an unknown part of that table, after a salvage (``broken_files.py``)
    "", b""                  an unknown part of the whole file
    "holes", stream, digest  what a space lacks after its blocks were damaged (``replica/repair/salvage.py``)

``replica/repair/losses.py`` decides which places are listed. Commands and backups only read the list.
"""

from collections.abc import Iterable, Mapping

from msgspec import Struct, msgpack

from gossamer.transport.base import KeyRange, Put, Records

LOSSES = "losses"
HOLES = "holes"
SPARE = "spare"  # see ``mesh/state/base/records.py``

type Place = tuple[str, bytes]
WHOLE_FILE: Place = ("", b"")


class Loss(Struct, frozen=True, array_like=True):
    """The state of one damaged place: whether its data is still missing, and what is needed to repair it."""

    is_open: bool = True  # data is missing. False if the damage is harmless, repaired or accepted
    is_unseen: bool = False  # a salvage has caused it, and no node has started since
    # Only for a base that could not be loaded: the members that may have it, and whether its blocks are still kept.
    witnesses: tuple[bytes, ...] | None = None
    keeps_blocks: bool = False
    keys: tuple[str, ...] = ()  # only for holes: the tables and maps that have them


type Losses = dict[Place, Loss]


def read_losses(disk: Records) -> Losses:
    """Return the stored list of losses. Raises ``StorageFault``."""
    return dict(decode(key, value) for key, value in disk.scan(LOSSES, b""))


def decode(key: bytes, value: bytes) -> tuple[Place, Loss]:
    table, _, damaged_key = key.partition(b"\0")
    return (table.decode(), damaged_key), msgpack.decode(value, type=Loss)


def record_of(place: Place, loss: Loss) -> Put:
    return LOSSES, _key_of(place), msgpack.encode(loss)


def changes(before: Mapping[Place, Loss], after: Mapping[Place, Loss]) -> tuple[list[Put], list[KeyRange]]:
    """Return the commit that turns the stored list ``before`` into ``after``."""
    puts = [record_of(place, loss) for place, loss in after.items() if before.get(place) != loss]
    deletes = [(LOSSES, _key_of(place), _key_of(place) + b"\0") for place in before if place not in after]
    for (table, key), loss in after.items():
        if loss.keeps_blocks and not before.get((table, key), Loss()).keeps_blocks:
            # The list of spare blocks may be older than the lost base, and name blocks of it.
            puts.append((SPARE, key, b""))
    return puts, deletes


def is_one_record(place: Place, loss: Loss) -> bool:
    """Whether the loss lasts only as long as the record at ``place`` is damaged."""
    table, key = place
    return bool(key) and table != HOLES and loss.witnesses is None


def count_lost(losses: Mapping[Place, Loss], damaged: Iterable[Place]) -> int:
    """Count the places that lack data, given all ``damaged`` records of a file. The node may not know them all yet."""
    lasting = {place for place, loss in losses.items() if loss.is_open and not is_one_record(place, loss)}
    return len(lasting.union(place for place in damaged if losses.get(place, Loss()).is_open))


def _key_of(place: Place) -> bytes:
    table, key = place
    return table.encode() + b"\0" + key

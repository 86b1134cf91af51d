"""Decides which disk corruption counts as data loss, and describes it, for running nodes and ``gossamer check``.

    damaged              the loss lasts
    a block              while the space has holes
    a frame              until it is fetched again, or compacted
    a base               until a member that this disk knew has supplied all that it has of the space
    another record       until it is written again, or deleted
    an unknown part      for good, since nothing can prove that all is back

The user can accept any of them. That deletes no damaged record, because logs and voters rely on seeing the damage.
Holes stay too, or a member that returns with their records would take them for deleted.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from gossamer.crdt.core.marks import subject_of
from gossamer.crdt.engine.holes import Holes
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.lost_data import HOLES, Loss, Losses, Place, is_one_record
from gossamer.mesh.state.replica.repair import salvage

# A node does without these records. What it lacks of blocks is known from the holes.
DISPENSABLE = frozenset(
    (
        records.BLOCKS,
        records.SPARE,
        records.OWN,
        records.APART,
        records.UNSENT,
        records.COMPACTED,
        records.COUNTED,
        records.FORMER,
        records.OLDER,
        records.ABSENT,
        "deltas",
        "known",  # addresses of members
        records.HINTS,
    )
)
OF_SPACES = (records.BASE, records.FRAMES, HOLES)
BLOB_STORE = "mesh.blobs"  # named here, since a stopped node is checked without its extensions
ACCEPT = "restore a backup, or accept the loss: gossamer check --accept"


class SpaceOnDisk(NamedTuple):
    """The stored state of a space, as far as ``assess`` needs it."""

    floors: Mapping[str, int]  # how far the log of each actor is compacted
    holes: Holes
    is_base_lost: bool  # the document was loaded without its base
    pieces: bytes = b""  # the prefix of the keys of the pieces of its base, if it has any


class LostData(NamedTuple):
    """One finding for the user. ``space`` is empty unless it is limited to one space."""

    space: str
    text: str
    remedy: str


def is_base_damaged(stream_key: bytes, damaged: Collection[Place]) -> bool:
    """Whether damage explains that no base of this stream can be read."""
    return any(table == records.BASE and (not key or key.startswith(stream_key)) for table, key in damaged)


def assess(
    stored: Losses, damaged: Collection[Place], spaces: Mapping[bytes, SpaceOnDisk], members: tuple[bytes, ...]
) -> Losses:
    """Return the list that replaces ``stored``. ``spaces`` are by their keys, and ``members`` are those with a disk."""
    losses = {place: loss for place, loss in stored.items() if _lasts(place, loss, damaged, spaces)}
    lost_bases = [key for key, space in spaces.items() if space.is_base_lost]
    for key, space in spaces.items():
        if space.holes:
            keys = sorted({subject_of(hole.path)[0] for hole in space.holes})
            losses.setdefault(place_of_holes(key, space.holes), Loss(keys=tuple(keys)))
    for place in damaged:
        table, key = place
        losses.setdefault(place, Loss())
        if table == records.BASE and key and _stream_key(key) not in spaces:  # this was all that the disk had of it
            lost_bases.append(_stream_key(key))
    for key in lost_bases:
        # It may be listed as one damaged record. That loss would end with the next base, which lacks its content.
        if losses.get((records.BASE, key), Loss()).witnesses is None:
            losses[records.BASE, key] = Loss(witnesses=members, keeps_blocks=True)
    for place, loss in losses.items():
        if loss.witnesses is None and _is_harmless(place, losses, spaces):
            losses[place] = replace(loss, is_open=False)
    return losses


def place_of_holes(stream_key: bytes, holes: Holes) -> Place:
    return HOLES, stream_key + salvage.digest_of(holes)


def _lasts(place: Place, loss: Loss, damaged: Collection[Place], spaces: Mapping[bytes, SpaceOnDisk]) -> bool:
    table, key = place
    space = spaces.get(_stream_key(key))
    if is_one_record(place, loss):
        return place in damaged
    if table == HOLES:
        return space is not None and place == place_of_holes(_stream_key(key), space.holes)
    if not key:
        return loss.is_open or loss.is_unseen or place in damaged
    is_needed = space is not None and (loss.is_open or loss.keeps_blocks or space.is_base_lost)
    return is_needed or is_base_damaged(key, damaged)


def _is_harmless(place: Place, losses: Losses, spaces: Mapping[bytes, SpaceOnDisk]) -> bool:
    table, key = place
    stream_key = _stream_key(key)
    space = spaces.get(stream_key)
    if table == records.FRAMES and space is not None and len(key) > len(stream_key) + records.ORIGIN_BYTES:
        last = int.from_bytes(key[-records.SEQ_BYTES :])
        return last <= space.floors.get(str(records.read_origin(key)), 0)
    if table == records.BASE and key != stream_key:
        # The loss of the whole base is listed, or else this piece is left from an earlier one.
        is_used = space is not None and bool(space.pieces) and key.startswith(space.pieces)
        return (table, stream_key) in losses or not is_used
    return table in DISPENSABLE


def _stream_key(key: bytes) -> bytes:
    return key[: 1 + key[0]] if key else b""


def accepted(losses: Losses) -> Losses:
    return {place: replace(loss, is_open=False) for place, loss in losses.items()}


def space_of(place: Place) -> str:
    """Return the name of the space that ``place`` belongs to, or "" if it is no part of one."""
    table, key = place
    if table not in OF_SPACES or not key:
        return ""
    title, _ = read_stream(_name_in(key))
    return title


def _name_in(key: bytes) -> str:
    return _stream_key(key)[1:].decode(errors="replace")


def may_lack(losses: Losses, space: str, key: str | None = None) -> bool:
    """Whether ``space`` may lack data, or only its table or map ``key``."""
    for place, loss in losses.items():
        table, damaged_key = place
        is_here = space_of(place) == space if damaged_key else table in ("", *OF_SPACES)
        if loss.is_open and is_here and (key is None or table != HOLES or key in loss.keys):
            return True
    return False


def is_store_damaged(losses: Losses, store: str) -> bool:
    """Whether a record of ``store`` is damaged."""
    keys = (key for (table, key), loss in losses.items() if table == records.STORE and loss.is_open)
    return any(_name_in(key) == store for key in keys)


def describe(losses: Losses, is_listed: Callable[[str], bool] = lambda space: True) -> list[LostData]:
    """Describe the open losses. The names of a space are left out unless it ``is_listed``."""
    counts = Counter(_describe(place, loss, is_listed) for place, loss in sorted(losses.items()) if loss.is_open)
    return [
        found if count == 1 else found._replace(text=f"{found.text} ({count} places)")
        for found, count in counts.items()
    ]


def _describe(place: Place, loss: Loss, is_listed: Callable[[str], bool]) -> LostData:
    table, key = place
    if not key:
        text = "this node's database was damaged, and it is unknown what was lost"
        return LostData("", text, f"other members return its spaces, but not its stores. Check the data; {ACCEPT}")
    if table == records.STORE and _name_in(key) == BLOB_STORE:
        remedy = "run this node together with a member that has the blob, and check again. If there is none"
        return LostData("", "a blob has a damaged part", f"{remedy}, put it again, {ACCEPT}")
    if table == records.STORE:
        text = f"the store {_name_in(key)!r} has a damaged record"
        return LostData("", text, f"put or delete its key, {ACCEPT}")
    if table not in OF_SPACES:
        return LostData("", f"this node's database has a damaged record in the table {table!r}", ACCEPT)
    space = space_of(place)
    remedy = f"run this node together with a member that has the space. If there is none, {ACCEPT}"
    if not is_listed(space):
        return LostData("", "an internal or private space has lost data to a damaged disk", remedy)
    if table == HOLES:
        what = f"records of {', '.join(map(repr, loss.keys))}"
    else:
        what = "its snapshot" if table == records.BASE else "some writes"
    return LostData(space, f"the space {space!r} has lost {what} to a damaged disk", remedy)

"""The storage schema of spaces and stores: the name, key and value of each database table.

    own     stream                     log id of this node's current log (8 bytes), written with its first frame
                                       and followed by the id of the last restore, if any (``restore_mark.py``)
    frames  stream, origin, last seq   a signed frame as it was received; marked if signed under a former id
                                       (``secret_change.py``)
    base    stream                     signed snapshot of everything below the floors (``snapshot.py``), large ones in
                                       pieces (``pieces.py``)
    blocks  stream, digest             a block of a large map in the base (``stored_blocks.py``)
    deltas  stream, digest             such a block as a delta against others, while the volume is full (``deltas.py``)
    spare   stream                     the digests of blocks that may be on this disk without being in the base
    spare   stream, b"kept"            the same for the blocks of an unfinished join
    forks   stream, origin             two stubs of frames that prove equivocation
    branch  stream, origin, digest     a frame beyond such a fork, until its writer has repeated it (``branches.py``)
    ends    stream, origin             the first sequence that its author had no right to write (``revocation.py``)
    apart   stream, origin             empty; marks a former own log that no peer has agreed with (``backup.py``)
    unsent  stream, origin             the sequence after which a log of our own was sent to no peer (``provenance.py``)
    folded  stream, origin             what is known of its frames that were compacted unchecked (``provenance.py``)
    lost    stream, origin, last seq   an own signed frame that the mesh has rejected
                                       (``rejected_writes.py``)
    undone  stream, origin             the document in which such frames were compacted, a large one in pieces
    store   name of a store, key       what an application keeps for itself (``store.py``)
    counted node                       flags (1 byte), seconds away (5 bytes), incarnation (8 bytes, if flagged) and
                                       name of a member (``quorum.py``)
    former  node                       the name of a member with a disk that no longer counts (``former_disks.py``)
    older   b"members"                 a protocol version (2 bytes), and the members with an earlier one (``older.py``)
    absent  node, or b"clock"          unused; before format 7, it timed the absences of writers
    losses  table, key                 what was lost to corruption there (``lost_data.py``)
    meta    b"probe"                   written to test whether commits succeed again
    meta    b"ready", stream           empty; ``space.ready()`` has returned on this disk (``unfinished_fetches.py``)
    meta    b"rejected", stream        empty; no ``confirm`` has reported the latest rejected writes (``undone.py``)
    meta    b"file"                    the identity of the database file at the last start (``copies.py``)
    meta    b"copied", stream, log id  empty; the original of this copy may continue that log (``copies.py``)
    meta    b"non-keeper", node        empty; that former member had ``keeper=False`` (``former_disks.py``)
    meta    b"left", node              the signed record with which a member with a disk has left (``leaves.py``)
    meta    b"receipt/", slot          the result of a client's latest write in that slot (``receipts.py``)
    meta    b"receipts-horizon"        the time of the latest receipt that was removed (``receipts.py``)
    meta    b"unconfirmed", ...        a blob that this node has sent to too few keepers (``blobs/redundancy.py``)

Frames are keyed by their *last* sequence, so that "what follows n" is one seek.
"""

from gossamer.mesh.protocol.effects import Slot
from gossamer.transport.base import KeyRange, Records
from gossamer.transport.identity import KEY_BYTES, LOG_BYTES, Origin

OWN = "own"
FRAMES = "frames"
BASE = "base"
FORKS = "forks"
BRANCHES = "branch"
APART = "apart"
LOST = "lost"
COUNTED = "counted"
BLOCKS = "blocks"
DELTAS = "deltas"
SPARE = "spare"
STORE = "store"
ENDS = "ends"
ABSENT = "absent"
FORMER = "former"
READY = b"ready"  # the prefix of ``ready_key``
OLDER = "older"
UNSENT = "unsent"
COMPACTED = "folded"  # the name on disk
UNDONE = "undone"
HINTS = "meta"  # the name on disk. Damage there loses no data
REJECTED = (LOST, UNDONE)  # the tables of ``space.rejected_writes()``
DURABLE = 1  # the bit of a member with a disk, in the first byte of its record in `counted`
SEQ_BYTES = 8
ORIGIN_BYTES = KEY_BYTES + LOG_BYTES


def stream_key(stream: str) -> bytes:
    """Return the prefix of all keys of a stream. The length comes first, so it is no prefix of another stream's."""
    name = stream.encode()
    return bytes((len(name),)) + name


def read_stream(key: bytes) -> str:
    """Return the stream with which ``key`` begins."""
    return str(key[1 : 1 + key[0]], "utf-8")


def streams(disk: Records, tables: tuple[str, ...] = (OWN, BASE, FRAMES, FORKS)) -> list[str]:
    """Return the streams on disk, or the names in other ``tables``. It costs one seek for each table and name."""
    names: set[str] = set()
    for table in tables:
        first = b""
        while (found := next(iter(disk.scan(table, first)), None)) is not None:
            key, _ = found
            name = read_stream(key)
            names.add(name)
            first = after_prefix(stream_key(name))
    return sorted(names)


def ready_key(stream: str) -> bytes:
    return READY + stream_key(stream)


def unreported_key(stream: str) -> bytes:
    return b"rejected" + stream_key(stream)


def copied_key(stream: str) -> bytes:
    return b"copied" + stream_key(stream)


def copied_logs(disk: Records, stream: str) -> list[bytes]:
    """Return the ids of the own logs that were current when this database was copied."""
    prefix = copied_key(stream)
    return [key[len(prefix) :] for key, _ in disk.scan(HINTS, prefix, after_prefix(prefix))]


def log_key(slot: Slot) -> bytes:
    return stream_key(slot.stream) + slot.origin


def frame_key(slot: Slot, seq: int) -> bytes:
    return key_of(log_key(slot), seq)


def key_of(log: bytes, seq: int) -> bytes:
    """Return the same as ``frame_key``, from the result of ``log_key``."""
    return log + seq.to_bytes(SEQ_BYTES, "big")


def read_origin(key: bytes) -> Origin:
    """Return the origin that follows the stream in ``key``."""
    at = 1 + key[0]
    return Origin(key[at : at + ORIGIN_BYTES])


def after_prefix(prefix: bytes) -> bytes:
    """Return an upper bound for the keys that begin with ``prefix``."""
    return prefix + b"\xff" * (ORIGIN_BYTES + SEQ_BYTES + 1)


def stream_ranges(stream: str, *, spare: tuple[str, ...] = ()) -> list[KeyRange]:
    """Return the ranges of keys that delete a stream from all tables, except those listed in ``spare``."""
    key = stream_key(stream)
    tables = OWN, FRAMES, BASE, BLOCKS, DELTAS, SPARE, FORKS, BRANCHES, APART, UNSENT, COMPACTED, ENDS, *REJECTED
    hints = ready_key(stream), unreported_key(stream), copied_key(stream)
    prefixes = [*((table, key) for table in tables), *((HINTS, hint) for hint in hints)]
    return [(table, prefix, after_prefix(prefix)) for table, prefix in prefixes if table not in spare]


def range_up_to(slot: Slot, seq: int) -> KeyRange:
    """Return the range of keys of the frames of a log that end at or before ``seq``."""
    return FRAMES, frame_key(slot, 0), frame_key(slot, seq + 1)


def range_from(slot: Slot, seq: int) -> KeyRange:
    """Return the range of keys of the frames of a log that end at or after ``seq``."""
    return FRAMES, frame_key(slot, seq), after_prefix(log_key(slot))

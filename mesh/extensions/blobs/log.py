"""Conflict resolution for blobs: ranks the copies and tombstones of a blob, each stored as a hash-chained log.

An entry belongs to the epoch that wrote it. Copies can differ after a partition in which both sides wrote. One of them
then wins as a whole: a closed one first, then the one whose last entry has the higher epoch, then the longer one. This
is the order in which Raft compares logs (Ongaro and Ousterhout 2014, section 5.4.1). The winner does not depend on the
order in which copies are compared.

A blob is a record of an empty entry and its parts. Its id is the hash of its data, so all complete copies are equally
good. Each put raises its epoch. A delete leaves a tombstone with an epoch just above the highest that it saw: this
removes the copies of earlier puts, and none of a later one. A tombstone has the form of an upload that has only begun.
It never expires, since a keeper may return with its copy after any time.

That holds for puts without a token. The others end only by a tombstone that names them (``puts.py``).

A put that replaces a tombstone records that delete in the ``head`` of its copies. Copies from before the delete add
nothing to them, and they become the tombstone again when they expire.
"""

from collections.abc import Iterable
from hashlib import blake2b

from gossamer.mesh.extensions.blobs.puts import Put, Puts, tally
from gossamer.mesh.extensions.blobs.wire import UNOWNED, Append, Epoch, Header, Line, Rest, Version

BLOB = "blob"  # the kind of a blob's record
FOREVER_MS = (1 << 53) - 1
SLACK_MS = 1000  # by which the expiry times of two copies may differ, because a message takes time

Rank = tuple[bool, Epoch, int, bytes]


def rank(header: Header) -> Rank:
    """Return the sort key of a copy. The greater one wins."""
    return header.closed_ms > 0, header.last, header.seq, header.chain


def chained(chain: bytes, epoch: Epoch, bodies: Iterable[bytes]) -> list[Line]:
    """Return ``bodies`` as lines that continue ``chain``."""
    lines = []
    owner = b"%d %s " % (epoch[0], epoch[1].encode())
    for body in bodies:
        chain = blake2b(owner + body, digest_size=12, key=chain).digest()
        lines.append(Line(epoch, body, chain))
    return lines


FIRST = chained(b"", UNOWNED, [b""])[0]  # the entry that begins a blob


def is_complete(header: Header | None) -> bool:
    """Whether the header is that of a blob whose upload has finished."""
    return header is not None and header.kind == BLOB and header.closed_ms > 0


def is_tombstone(copy: Header | Version | None) -> bool:
    """Whether the header is that of a deleted blob."""
    return copy is not None and not copy.closed_ms and copy.until_ms > 0


def tombstone(id: str, copies: int, deletes: Puts) -> Header:
    """The tombstone that records ``deletes``."""
    head = Puts(released=deletes.released, ended=deletes.ended, last_release=deletes.last_release).write({})
    return Header(BLOB, id, copies, (deletes.deleted, ""), seq=1, chain=FIRST.chain, head=head, until_ms=FOREVER_MS)


def puts_of(copy: Header | Append | None) -> Puts:
    """The puts and deletes that a blob's copy, part or tombstone knows of. An unfinished upload has no put yet."""
    if copy is None:
        return Puts()
    keep_ms = FOREVER_MS if copy.until_ms == FOREVER_MS else max(0, copy.until_ms - copy.closed_ms)
    puts = Puts.read(copy.head, Put(copy.epoch[0], keep_ms))
    if not copy.closed_ms:
        puts.live = {}
    if isinstance(copy, Header) and is_tombstone(copy):
        puts.deleted = copy.epoch[0]
    return puts


def joined(*copies: Header | Append | None) -> Puts:
    return Puts.join(map(puts_of, copies))


def has_more_puts(copy: Header) -> bool:
    """Whether the copy has live puts that its header does not list."""
    return copy.rest is not None and bool(copy.rest.live)


def digest(copy: Header) -> int:
    """A hash by which keepers notice that their sets of puts differ. It is 0 for a blob that never had a token."""
    puts = puts_of(copy)
    if copy.rest is None and not puts.has_tokens:
        return 0
    return tally(copy.rest or Rest(), puts).digest


def is_deleted(copy: Header, other: Header | Append | None) -> bool:
    """Whether ``other`` knows of deletes that end all puts of the complete ``copy``."""
    return not has_more_puts(copy) and puts_of(other).ends(puts_of(copy))


def supersedes(one: Header, other: Header) -> bool:
    """Whether a reader that has found both copies uses ``one``."""
    if is_tombstone(one) and is_complete(other):
        return is_deleted(other, one)
    if is_complete(one) and is_tombstone(other):
        return not is_deleted(one, other)
    if is_tombstone(one) or is_tombstone(other) or (is_complete(one) and is_complete(other)):
        return one.epoch > other.epoch
    return rank(one) > rank(other)


def local_until(copy: Header | Version | Append, sender_ms: int, now_ms: int) -> int:
    """``copy.until_ms`` by the receiver's clock, so that only the remaining time passes between two nodes.

    A sender whose clock was set back passes on no more time than it was given.
    """
    if copy.until_ms in (0, FOREVER_MS):
        return copy.until_ms
    return min(max(1, now_ms + copy.until_ms - max(sender_ms, copy.closed_ms)), FOREVER_MS)


def version(header: Header) -> Version:
    """Summarize a copy, so that another keeper can compare it with its own."""
    log = header.last, header.seq, header.chain
    return Version(header.id, header.closed_ms, *log, header.epoch, digest(header), header.until_ms, header.size)


def lacks(mine: Header | None, theirs: Version) -> bool:
    """Whether ``theirs`` has something that ``mine`` lacks. The times of both must be by the same clock.

    A tombstone and a complete copy always lack each other: one of the two keepers has to remove what it holds.
    """
    if mine is None:
        return True
    has_other_puts = theirs.puts != digest(mine)
    if is_tombstone(theirs):
        return theirs.epoch > mine.epoch or mine.closed_ms > 0 or has_other_puts
    if is_tombstone(mine):
        return theirs.closed_ms > 0
    offered = theirs.closed_ms > 0, theirs.last, theirs.seq, theirs.chain
    return (
        (offered > rank(mine) and not is_complete(mine))
        or theirs.epoch > mine.epoch
        or (mine.closed_ms > 0 and has_other_puts)
        or (mine.closed_ms > 0 and theirs.until_ms > mine.until_ms + SLACK_MS)
    )

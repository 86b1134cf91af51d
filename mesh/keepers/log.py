"""The rules of a record's log: which writes a keeper accepts.

An entry belongs to the epoch that wrote it. Where copies differ, after a cut in which both sides wrote, one of them
wins as a whole: what was closed stays closed, then the higher epoch of the last entry counts, then the longer log. This
is the order in which Raft compares logs (Ongaro and Ousterhout 2014, section 5.4.1); the greatest of any number of
copies is the same in whatever order they meet.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b

from mesh.keepers.base import Epoch
from mesh.keepers.wire import Header, Line, Version

Rank = tuple[bool, Epoch, int, bytes]


def rank(header: Header) -> Rank:
    """What decides between two copies: the greater one wins."""
    return header.closed_ms > 0, header.last, header.seq, header.chain


def chained(chain: bytes, epoch: Epoch, bodies: Iterable[bytes]) -> list[Line]:
    """``bodies`` as lines that follow on ``chain``."""
    lines = []
    owner = b"%d %s " % (epoch[0], epoch[1].encode())
    for body in bodies:
        chain = blake2b(owner + body, digest_size=12, key=chain).digest()
        lines.append(Line(epoch, body, chain))
    return lines


def joined_notes(
    one: dict[str, tuple[int, bytes]], other: dict[str, tuple[int, bytes]]
) -> dict[str, tuple[int, bytes]]:
    """The notes of both; of two under one name the earlier."""
    notes = dict(one)
    for name, note in other.items():
        notes[name] = min(notes.get(name, note), note)
    return notes


def version(header: Header) -> Version:
    """How far this copy is."""
    notes = 0
    if header.notes:
        names = "\0".join(sorted(header.notes)).encode()
        notes = int.from_bytes(blake2b(names, digest_size=6).digest(), "big")
    return Version(
        header.id, header.closed_ms, header.last, header.seq, header.chain, header.epoch, notes, header.until_ms
    )  # fmt: skip


def lacks(mine: Header | None, theirs: Version) -> bool:
    """Whether a copy that stands so has something that this one has not."""
    if mine is None:
        return True
    offered = theirs.closed_ms > 0, theirs.last, theirs.seq, theirs.chain
    return offered > rank(mine) or theirs.epoch > mine.epoch or theirs.notes not in (0, version(mine).notes)

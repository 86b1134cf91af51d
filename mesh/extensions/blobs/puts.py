"""The puts that keep a blob alive, and the deletes that have ended them: an observed-remove set in the blob's ``head``.

Equal data is stored once, so each put adds a random token, which its reference carries. The set travels with the data.
So a keeper removes its copy only if all puts of that very copy were deleted, and no put on an offline member is lost.

    puts       token -> [the epoch of that put, for how many milliseconds it keeps the blob, a witness, its run]
    released   token -> the epoch of its delete, which is above that of the copies it saw
    deleted    the epoch of the latest delete of the whole blob, which ends earlier puts without a token
    ended      witness -> its last run that had ended before such a delete
    last_release   the highest epoch in ``released``, if that is not listed

A delete of the whole blob releases the tokens that it sees. Any other token may be of a later put, and an epoch cannot
show that, since it comes from a clock. So each put names a witness: a keeper that has answered it, with the incarnation
of that run. A delete that knows this run to have ended is certainly later than the put.

Join   the union of the puts, less those that either side has deleted.
Cost   one entry for each token, for good. A head lists only a few; keepers store more as rows (``token_rows.py``).
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, NamedTuple

import msgspec

from gossamer.mesh.extensions.blobs.wire import Number, Rest

ANONYMOUS = ""  # stands for all puts without a token, which only a delete of the whole blob ends
WITNESSES_MAX = 100
_DELETES = ("released", "deleted", "ended", "last_release")  # keys of a head


class Put(NamedTuple):
    epoch: Number
    keep_ms: Number
    witness: str = ""  # the short id of a member
    run: Number = 0


@dataclass(slots=True)
class Puts:
    """What some copies and tombstones of one blob know. ``live`` has no put that is known to be deleted."""

    live: dict[str, Put] = field(default_factory=dict)
    released: dict[str, Number] = field(default_factory=dict)
    deleted: Number = 0
    ended: dict[str, Number] = field(default_factory=dict)
    last_release: Number = 0

    @classmethod
    def read(cls, head: dict[str, Any], implied: Put) -> Puts:
        """Parse ``head``. If it lists no puts, it has the ``implied`` one."""
        anonymous = {ANONYMOUS: implied}
        deletes = {key: head[key] for key in _DELETES if key in head}
        try:
            return msgspec.convert({"live": head.get("puts", anonymous), **deletes}, cls)
        except msgspec.ValidationError:
            return cls(anonymous)

    @classmethod
    def join(cls, sets: Iterable[Puts]) -> Puts:
        sets = [*sets]
        joined = cls(deleted=max((puts.deleted for puts in sets), default=0))
        for puts in sets:
            joined.last_release = max(joined.last_release, puts.last_release)
            for token, epoch in puts.released.items():
                joined.released[token] = max(epoch, joined.released.get(token, 0))
            for witness, run in puts.ended.items():
                joined.ended[witness] = max(run, joined.ended.get(witness, 0))
        for puts in sets:
            for token, put in puts.live.items():
                if joined.spares(token, put):
                    joined._add(token, put)
        joined.ended = dict(sorted(joined.ended.items())[:WITNESSES_MAX])
        return joined

    def _add(self, token: str, put: Put) -> None:
        known = self.live.setdefault(token, put)
        if known != put:
            self.live[token] = max(known, put)._replace(keep_ms=max(known.keep_ms, put.keep_ms))

    def spares(self, token: str, put: Put) -> bool:
        """Whether none of these deletes ends that put."""
        if token == ANONYMOUS:
            return put.epoch >= self.deleted
        return token not in self.released and put.run > self.ended.get(put.witness, -1)

    def ends(self, other: Puts) -> bool:
        """Whether these deletes end all puts of ``other``."""
        return not any(self.spares(token, put) for token, put in other.live.items())

    def has_deletes_beyond(self, other: Puts) -> bool:
        has_ended_more = any(run > other.ended.get(witness, -1) for witness, run in self.ended.items())
        return self.deleted > other.deleted or has_ended_more or not self.released.keys() <= other.released.keys()

    @property
    def is_partly_deleted(self) -> bool:
        """Whether the latest delete was that of one reference, and so says nothing about the others."""
        return self.last_delete > self.deleted

    @property
    def last_delete(self) -> int:
        """The epoch of the latest delete of either kind."""
        return max([self.deleted, self.last_release, *self.released.values()])

    @property
    def tokens(self) -> list[str]:
        """The tokens of the live puts."""
        return sorted(self.live.keys() - {ANONYMOUS})

    @property
    def listed(self) -> list[str]:
        """The tokens for a listing.

        A program that deletes what it does not know must not get a hash that also stands for references with a token.
        """
        return sorted(self.live.keys() - {ANONYMOUS} or self.live)

    @property
    def has_tokens(self) -> bool:
        return bool(self.released) or any(token != ANONYMOUS for token in self.live)

    def without_tokens(self) -> Puts:
        """Return what remains in the head when the tokens are stored as rows."""
        live = {token: put for token, put in self.live.items() if token == ANONYMOUS}
        return Puts(live, {}, self.deleted, self.ended, max([self.last_release, *self.released.values()]))

    def write(self, head: dict[str, Any]) -> dict[str, Any]:
        """Return ``head`` with this set."""
        written = {key: value for key, value in head.items() if key not in ("puts", *_DELETES)}
        if self.has_tokens or "puts" in head:
            written["puts"] = {token: [*put] for token, put in sorted(self.live.items())}
        if self.released:
            written["released"] = dict(sorted(self.released.items()))
        if self.deleted:
            written["deleted"] = self.deleted
        if self.ended:
            written["ended"] = dict(sorted(self.ended.items()))
        if self.last_release:
            written["last_release"] = self.last_release
        return written


def tally(rest: Rest, puts: Puts, sign: int = 1) -> Rest:
    """Return ``rest`` with the entries of ``puts``, or without them if ``sign`` is -1."""
    live = dict(rest.live)
    digest = rest.digest
    for token, put in puts.live.items():
        group = put.keep_ms.bit_length()
        number, longest_ms = live.pop(group, (0, 0))
        if number + sign > 0:
            live[group] = number + sign, max(longest_ms, put.keep_ms)
        digest ^= _hash(f"+{token}")
    for token in puts.released:
        digest ^= _hash(f"-{token}")
    count = rest.count + sign * (len(puts.live) + len(puts.released))
    return Rest(live, max(0, count), digest)


def _hash(entry: str) -> int:
    return int.from_bytes(blake2b(entry.encode(), digest_size=6).digest())

"""The puts that keep a blob alive, and the deletes that have ended them: an observed-remove set in the blob's ``head``.

Equal data is stored once, so each put adds a random token, which its reference carries. The set travels with the data.
So a keeper removes its copy only if all puts of that very copy were deleted, and no put on an offline member is lost.

    puts       token -> [the epoch of that put, for how many milliseconds it keeps the blob, a witness, its run]
    released   token -> the epoch of its delete, which is above that of the copies it saw
    deleted    the epoch of the latest delete of the whole blob, which ends earlier puts without a token
    ended      witness -> its last run that had ended before such a delete

A delete of the whole blob releases the tokens that it sees. Any other token may be of a later put, and an epoch cannot
show that, since it comes from a clock. So each put names a witness: a keeper that has answered it, with the incarnation
of that run. A delete that knows this run to have ended is certainly later than the put.

Join   the union of the puts, less those that either side has deleted.
Cost   at most ``TOKENS_MAX`` entries of each kind. The limits can only keep data for longer, and never remove it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from gossamer.mesh.extensions.blobs.wire import Number

ANONYMOUS = ""  # stands for all puts without a token, which only a delete of the whole blob ends
# The same for puts beyond the limit. It has the form of a token, so that a listing can show it in place of the hash.
OVERFLOW = "a" * 16
UNNAMED = frozenset((ANONYMOUS, OVERFLOW))
TOKENS_MAX = 1000  # the head then has at most 80 kB, and still fits into a message beside a part
WITNESSES_MAX = 100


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

    @classmethod
    def read(cls, head: dict[str, Any], implied: Put) -> Puts:
        """Parse ``head``. If it lists no puts, it has the ``implied`` one."""
        anonymous = {ANONYMOUS: implied}
        fields = {"live": head.get("puts", anonymous), "released": head.get("released", {})}
        try:
            return msgspec.convert({**fields, "deleted": head.get("deleted", 0), "ended": head.get("ended", {})}, cls)
        except msgspec.ValidationError:
            return cls(anonymous)

    @classmethod
    def join(cls, sets: Iterable[Puts]) -> Puts:
        sets = [*sets]
        joined = cls(deleted=max((puts.deleted for puts in sets), default=0))
        for puts in sets:
            for token, epoch in puts.released.items():
                joined.released[token] = max(epoch, joined.released.get(token, 0))
            for witness, run in puts.ended.items():
                joined.ended[witness] = max(run, joined.ended.get(witness, 0))
        for puts in sets:
            for token, put in puts.live.items():
                if joined.spares(token, put):
                    joined._add(token, put)
        for token in joined.tokens[TOKENS_MAX:]:
            put = joined.live.pop(token)
            joined._add(OVERFLOW, Put(max(put.epoch, joined.deleted), put.keep_ms))  # no earlier delete may end it
        joined.ended = dict(sorted(joined.ended.items())[:WITNESSES_MAX])
        newest_first = sorted(joined.released, key=lambda token: (joined.released[token], token), reverse=True)
        for token in newest_first[TOKENS_MAX:]:
            del joined.released[token]
        return joined

    def _add(self, token: str, put: Put) -> None:
        known = self.live.setdefault(token, put)
        if known != put:
            self.live[token] = max(known, put)._replace(keep_ms=max(known.keep_ms, put.keep_ms))

    def spares(self, token: str, put: Put) -> bool:
        """Whether none of these deletes ends that put."""
        if token in UNNAMED:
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
        return max([self.deleted, *self.released.values()])

    @property
    def tokens(self) -> list[str]:
        """The tokens of the live puts."""
        return sorted(self.live.keys() - UNNAMED)

    @property
    def listed(self) -> list[str]:
        """The tokens for a listing.

        A program that deletes what it does not know must not get a hash that also stands for references with a token.
        """
        return sorted(self.live.keys() - {ANONYMOUS} or self.live)

    @property
    def _has_had_token(self) -> bool:
        return bool(self.released) or any(token != ANONYMOUS for token in self.live)

    @property
    def digest(self) -> int:
        """A hash by which keepers notice that their sets differ. It is 0 for a blob that never had a token."""
        if not self._has_had_token:
            return 0
        return 1 + crc32(repr((sorted(self.live), sorted(self.released))).encode())

    def write(self, head: dict[str, Any]) -> dict[str, Any]:
        """Return ``head`` with this set."""
        written = {key: value for key, value in head.items() if key not in ("puts", "released", "deleted", "ended")}
        if self._has_had_token:
            written["puts"] = {token: [*put] for token, put in sorted(self.live.items())}
        if self.released:
            written["released"] = dict(sorted(self.released.items()))
        if self.deleted:
            written["deleted"] = self.deleted
        if self.ended:
            written["ended"] = dict(sorted(self.ended.items()))
        return written

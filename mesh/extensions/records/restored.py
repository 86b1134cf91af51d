"""The rules for an unfinished task record from a backup, which may lack a ``once`` step that has run since.

Such a copy has ``Header.is_restored``. It votes only after all other keepers have answered, since a single one may have
a line that was committed together with the lost disk. Its task is held, and its keepers do not change, until one of
them has also shown a copy that is not restored, or until a person sends ``Resume``. The hold is a flag on the
copy, because an entry in the journal would need a vote, which that copy must not cast.
"""

from collections.abc import Mapping

from msgspec import msgpack
from msgspec.structs import replace

from gossamer.mesh.extensions.records.labels import label_of
from gossamer.mesh.extensions.records.log import next_ballot
from gossamer.mesh.extensions.records.wire import Config, Header, Row, encode


class _StoredRow(Row, frozen=True):
    restore: bytes = b""  # the id of the last restore before it was written


_decode = msgpack.Decoder(_StoredRow).decode


class RestoredRows:
    """Stores the open rows of a restored directory. Nothing has to be written to mark those of the backup.

    A directory that cannot meet other members is the ``sole_keeper`` of all that it has.
    """

    def __init__(self, restore: bytes, sole_keeper: bytes | None) -> None:
        self._restore = restore
        self._sole_keeper = sole_keeper

    def encode(self, row: Row) -> bytes:
        return encode(_StoredRow(row.header, row.lines, self._restore))

    def decode(self, raw: bytes) -> Row:
        stored = _decode(raw)
        header = stored.header
        if stored.restore != self._restore:
            # An owner that has outlived the lost disks must claim the record again, and so learns that it is held.
            promised = next_ballot([header], nonce=0) if header.head else header.promised
            header = replace(header, is_restored=True, promised=promised)
            if self._sole_keeper is not None:
                header = replace(header, config=Config((self._sole_keeper,), seq=header.config.seq), former=None)
        return Row(header, stored.lines)


def has_ended(header: Header) -> bool:
    """Whether nothing more runs in the task, unless a person retries it."""
    return header.is_sealed or label_of(header.head).state in ("completed", "failed", "canceled", "rejected")


def is_held(best: Header, copies: Mapping[bytes, Header]) -> bool:
    """Whether one of the keepers that ``best`` names holds its task."""
    return not best.is_sealed and any(copy.is_restored and node in best.config.voters for node, copy in copies.items())


def may_release(mine: Header, copies: Mapping[bytes, Header]) -> bool:
    """Whether a restored copy is as good as any other, given those of all keepers, none of which is better."""
    return has_ended(mine) or any(not copy.is_restored and node in mine.config.voters for node, copy in copies.items())

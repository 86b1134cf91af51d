"""Compares the copies that blobs ask for with the keepers that the mesh has, online or not.

Placement uses only online members, and a node with ``keeper=False`` keeps no copy beside them. So a blob can leave
this node with too few copies. It is then listed on disk, or ``blobs.confirm()`` would no longer know of it.
"""

import logging
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.blobs.log import is_complete
from gossamer.mesh.extensions.blobs.placement import Placement
from gossamer.mesh.extensions.blobs.wire import Header, encode
from gossamer.transport.identity import NodeId

LISTED_MAX = 10_000  # guess: the photos of a long trip. Beyond it, the oldest entries are dropped
ADD_KEEPER = "add a member that has a data directory and no keeper=False, or put blobs with fewer `copies`"

log = logging.getLogger("gossamer.keepers")


class Wanted(NamedTuple):
    """A blob should have ``copies`` copies, at least up to ``until_ms`` by this node's clock."""

    copies: int
    until_ms: int


class Redundancy:
    """``listed`` has the blobs that this node has sent to fewer keepers than they need, oldest first."""

    def __init__(self, context: Context, placement: Placement) -> None:
        self._context = context
        self._placement = placement
        self._table = context.disk.hints()
        self._prefix = f"unconfirmed/{context.namespace or ''}/".encode()
        self._has_warned = False
        self._stored_copies_max = 0  # among the blobs on this node
        self._sent_copies_max = 0  # among those that it has sent away in this run
        self.listed: dict[str, Wanted] = {}
        with suppress(StorageFault):  # the blobs themselves report an unreadable disk
            self._load()

    def _load(self) -> None:
        entries = [
            (key.removeprefix(self._prefix).decode(), msgspec.msgpack.decode(raw, type=Wanted))
            for key, raw in self._table.scan(self._prefix, self._prefix + b"\xff")
        ]
        self.listed = dict(sorted(entries, key=lambda entry: entry[1].until_ms))

    def keepers(self) -> set[NodeId]:
        """Return the members that keep blobs on a disk, including offline ones until they are retired."""
        context = self._context
        rights = context.rights
        return {member for member in context.members.keepers() if rights.may_write(member) and rights.may_keep(member)}

    # -- the list ------------------------------------------------------------------------------------------------------

    def on_sent(self, id: str, wanted: Wanted, held: int) -> None:
        """Note that ``held`` members of the pool have a blob that this node has put, or is about to remove."""
        if self._context.id not in self._placement.pool:
            self._sent_copies_max = max(self._sent_copies_max, wanted.copies)
        # The members of the pool are all of one kind, and are no keepers if none is online.
        is_on_keepers = any(peer.has_disk and peer.keeping == "yes" for peer in self._placement.pool.values())
        if is_on_keepers and (held >= wanted.copies or held >= len(self.keepers())):
            return
        earlier = self.listed.pop(id, Wanted(0, 0))
        self.listed[id] = Wanted(max(wanted.copies, earlier.copies), max(wanted.until_ms, earlier.until_ms))
        self._write([(self._prefix + id.encode(), encode(self.listed[id]))], [])
        if len(self.listed) > LISTED_MAX:
            self.forget([next(iter(self.listed))])

    def forget(self, ids: Iterable[str]) -> None:
        keys = [self._prefix + id.encode() for id in ids if self.listed.pop(id, None)]
        if keys:
            self._write([], [(key, key + b"\0") for key in keys])

    def _write(self, puts: list[tuple[bytes, bytes]], deletes: list[tuple[bytes, bytes]]) -> None:
        if self._has_disk and self._table.fault is None:  # during a fault, these would queue without limit
            self._table.write(puts, deletes, saved=lambda: None)

    @property
    def _has_disk(self) -> bool:
        return self._context.peers[self._context.id].has_disk

    # -- reports -------------------------------------------------------------------------------------------------------

    def on_given_up(self, header: Header) -> None:
        """Warn once if this node has removed its copy although too few other members can take one."""
        others = len(self._placement.pool.keys() - {self._context.id})
        if others >= header.copies or self._has_warned or not self._has_disk:
            return
        self._has_warned = True
        has_enough = len(self.keepers() - {self._context.id}) >= header.copies
        log.warning(
            "this node has given up its copy of %s, which leaves %d of %d copies on online keepers. The same may "
            "apply to further blobs: %s",
            header.id,
            others,
            header.copies,
            "start the offline keepers" if has_enough else ADD_KEEPER,
        )

    def begin_count(self) -> None:
        """Forget the blobs that ``count`` has seen, since some may have been removed."""
        self._stored_copies_max = 0

    def count(self, headers: Iterable[Header]) -> None:
        """Note how many copies these blobs on this node ask for."""
        copies = [header.copies for header in headers if is_complete(header)]
        self._stored_copies_max = max([self._stored_copies_max, *copies])

    def explain(self) -> list[dict[str, Any]]:
        """Return the row for ``node.explain()``, if blobs ask for more copies than there are keepers."""
        copies = max(self._stored_copies_max, self._sent_copies_max)
        keepers = sorted(map(self._context.members.name_of, self.keepers()))
        if len(keepers) >= copies:
            return []
        row = {"copies": copies, "keepers": keepers, "namespace": self._context.namespace, "remedy": ADD_KEEPER}
        return [{"kind": "few-keepers", **row}]

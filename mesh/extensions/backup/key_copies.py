"""Records which backups have copied this node's private key, since anyone with such a file can impersonate the node."""

from typing import Any

import msgspec

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.backup.rights import OTHERS
from gossamer.transport.identity import NodeId

TABLE = "key_copies"
KEY = b"all"
TAKERS_MAX = 16  # further ones are counted together, so that none can push an earlier one out of the list

log = escaping_logger("gossamer.backup")


class KeyCopy(msgspec.Struct, frozen=True):
    """All backups that were taken ``by`` one name: their ``count``, and the time and taker of the latest."""

    by: str
    count: int
    last_ms: int
    last_id: str = ""  # finds a member that was renamed since; stored records may lack it


class KeyCopies:
    """The stored ``KeyCopy`` records, which stay on disk for as long as the key does."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._table = context.disk.table(TABLE)
        stored = self._table.get(KEY)
        copies = [] if stored is None else msgspec.msgpack.decode(stored, type=list[KeyCopy])
        self._by_name = {copy.by: copy for copy in copies}
        context.reports.explain.append(self._explain)

    def all(self) -> list[KeyCopy]:
        return [*self._by_name.values()]

    def record(self, member: NodeId) -> None:
        """Record a backup. Call this before the data is copied, so that a restored node has the record too."""
        taker = self._context.members.name_of(member)
        log.warning(
            "%s takes a backup of this node, with its private key. To refuse that, turn off serve_backups", taker
        )
        if taker not in self._by_name and len(self._by_name) >= TAKERS_MAX:
            taker = OTHERS
        earlier = self._by_name.get(taker)
        count = earlier.count + 1 if earlier else 1
        self._by_name[taker] = KeyCopy(taker, count, self._context.now_ms(), str(member))
        self._table.write([(KEY, msgspec.msgpack.encode(self.all()))], [], saved=lambda: None)

    def _explain(self) -> list[dict[str, Any]]:
        return [{"kind": "key-copied", **msgspec.structs.asdict(copy)} for copy in self.all()]

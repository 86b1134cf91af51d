"""Stores the result of a client's write in the same commit as the write, so that a retry does not make it twice.

A client sends its writes through slots, one write at a time in each. The next write in a slot shows that the
result of the previous one has arrived, and so replaces its receipt. A busy client therefore needs only a few.

Source: the reply cache of NFS 4.1 (RFC 8881, section 2.10.6).
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from gossamer.mesh.base.write_id import ReceiptExpired, WriteId
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.journal import ENTRY_OVERHEAD_BYTES, Journal, nothing
from gossamer.mesh.state.disk.other_records import Batch
from gossamer.transport.base import SECOND, Env, Records, StorageFault, Timer
from gossamer.transport.upkeep import UpkeepCall

PREFIX = b"receipt/"  # in ``records.HINTS``, before the slot
HORIZON = b"receipts-horizon"  # in ``records.HINTS``
NUMBER_BYTES = 8
KEEP_NS = 600 * SECOND
EXPIRY_INTERVAL_NS = 60 * SECOND
BYTES_MAX = 32 << 20  # of all receipts; beyond it the oldest are removed early


class _Receipt(NamedTuple):
    sequence: int
    sent_ns: int
    result: bytes

    @property
    def size(self) -> int:
        return ENTRY_OVERHEAD_BYTES + len(self.result)

    def pack(self) -> bytes:
        return self.sequence.to_bytes(NUMBER_BYTES) + self.sent_ns.to_bytes(NUMBER_BYTES) + self.result

    @classmethod
    def unpack(cls, raw: bytes) -> _Receipt:
        sequence = int.from_bytes(raw[:NUMBER_BYTES])
        sent_ns = int.from_bytes(raw[NUMBER_BYTES : 2 * NUMBER_BYTES])
        return cls(sequence, sent_ns, raw[2 * NUMBER_BYTES :])


class Receipts:
    """The receipts on a node's disk, and those that wait for their commit."""

    def __init__(self, env: Env, storage: Records, journal: Journal, batch: Batch) -> None:
        self._env = env
        self._journal = journal
        self._batch = batch
        self._timer: Timer | None = None
        # No receipt that was removed has a later ``sent_ns``. So a later write without a receipt was never made.
        self._horizon_ns = int.from_bytes(storage.get(records.HINTS, HORIZON) or b"")
        self._by_slot: dict[bytes, _Receipt] = {}
        self._size = 0
        for key, raw in storage.scan(records.HINTS, PREFIX, records.after_prefix(PREFIX)):
            self._replace(key.removeprefix(PREFIX), _Receipt.unpack(raw))
        self._expire_after(0)

    def result_of(self, id: WriteId) -> bytes | None:
        """Return the result of this write, or None if it was not made. Raises ``ReceiptExpired``."""
        receipt = self._by_slot.get(id.slot)
        if receipt is None:
            if id.is_retry and id.sent_ns <= self._horizon_ns:
                raise ReceiptExpired
            return None
        if receipt.sequence > id.sequence:
            raise ReceiptExpired  # an earlier try that was delayed; its client no longer waits for it
        return receipt.result if receipt.sequence == id.sequence else None

    def store(self, id: WriteId, write: Callable[[], bytes]) -> None:
        """Call ``write``, and commit its result together with all that it has written. Flush the space afterwards."""
        self._batch.commit()  # its waiting records may have deletes, which cannot share this commit
        # A large write fills a frame before it returns, which would otherwise be committed at once.
        with self._journal.together():
            receipt = _Receipt(id.sequence, id.sent_ns, write())
            undo = partial(self._undo, id.slot, self._by_slot.get(id.slot))
            self._replace(id.slot, receipt)
            self._batch.add([(records.HINTS, PREFIX + id.slot, receipt.pack())], (), saved=nothing, lost=undo)
            self._batch.commit()
        if self._size > BYTES_MAX:
            self._shrink()
        self._expire_after(EXPIRY_INTERVAL_NS)

    def remove_all(self) -> None:
        """Remove all receipts, since a result may contain a record that was deleted since."""
        self._remove([*self._by_slot])

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _undo(self, slot: bytes, previous: _Receipt | None, fault: StorageFault) -> None:
        self._replace(slot, previous)

    def _replace(self, slot: bytes, receipt: _Receipt | None) -> None:
        if (old := self._by_slot.pop(slot, None)) is not None:
            self._size -= old.size
        if receipt is not None:
            self._by_slot[slot] = receipt
            self._size += receipt.size

    def _shrink(self) -> None:
        """Remove the oldest half by size, so that the next writes need not remove any. The latest one always stays."""
        *earlier, _ = sorted(self._by_slot, key=lambda slot: self._by_slot[slot].sent_ns)
        excess = self._size - BYTES_MAX // 2
        removed = []
        for slot in earlier:
            if excess > 0:
                excess -= self._by_slot[slot].size
                removed.append(slot)
        self._remove(removed)

    def _expire_after(self, delay_ns: int) -> None:
        if self._by_slot and self._timer is None:
            self._timer = self._env.call_at(self._env.mono() + delay_ns, UpkeepCall(self._expire))

    def _expire(self) -> None:
        self._timer = None
        now = self._env.now()
        # A receipt lies in the future after the clock was set back.
        self._remove([slot for slot, receipt in self._by_slot.items() if abs(now - receipt.sent_ns) > KEEP_NS])
        self._expire_after(EXPIRY_INTERVAL_NS)

    def _remove(self, slots: Iterable[bytes]) -> None:
        deletes = []
        for slot in slots:
            self._horizon_ns = max(self._horizon_ns, self._by_slot[slot].sent_ns)
            self._replace(slot, None)
            deletes.append((records.HINTS, PREFIX + slot, PREFIX + slot + b"\0"))
        if deletes:
            horizon = (records.HINTS, HORIZON, self._horizon_ns.to_bytes(NUMBER_BYTES))
            self._journal.append([horizon], deletes, saved=nothing)

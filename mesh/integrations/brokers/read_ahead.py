"""Prefetch control: decides how many more records a route takes from its broker. This does no I/O."""

from collections.abc import Sequence

from gossamer.mesh.integrations.brokers.broker import Record

USUAL_DELIVERIES = 2  # any restart of a route causes a second one


def is_suspect(record: Record) -> bool:
    """Whether the record keeps being redelivered, and may be a poison message that crashes its receivers."""
    return record.deliveries > USUAL_DELIVERIES


def size_of(record: Record) -> int:
    """The bytes of its body and its headers."""
    body = record.body
    size = sum(map(len, (*body, *body.values()))) if isinstance(body, dict) else len(body)
    return size + sum(map(len, record.headers.values())) if record.headers else size


def _total_size(records: Sequence[Record]) -> int:
    # A call for each of many small records would slow down large batches.
    sizes = [size_of(record) if record.headers or type(record.body) is dict else len(record.body) for record in records]
    return sum(sizes)


class ReadAhead:
    """The records that one connection holds, within ``count_max`` and about ``bytes_max``.

    Each record that is held when a connection ends counts one more delivery, and a broker may drop it for that. So
    after a suspect record, the connection holds only one more than it has finished. A route that keeps stopping at one
    message then returns no other, and one that makes progress doubles its window in each round.
    """

    def __init__(self, count_max: int, bytes_max: int, first_count: int) -> None:
        self.count = 0
        self._bytes = 0
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._expected_size = bytes_max / (first_count + 0.5)  # so that ``limit`` begins with that many
        self._finished = 0
        self._has_seen_suspect = False

    @property
    def _window(self) -> int:
        return min(self._count_max, 1 + self._finished) if self._has_seen_suspect else self._count_max

    @property
    def is_low(self) -> bool:
        """Whether so much space is free that the next read should not wait."""
        return 2 * self.count <= self._window and 2 * self._bytes <= self._bytes_max

    @property
    def limit(self) -> int:
        """Return how many records to request, assuming that they are as large as the last ones."""
        if self._bytes >= self._bytes_max:
            return 0
        fitting = max(1, int((self._bytes_max - self._bytes) / self._expected_size))
        return max(0, min(self._window - self.count, fitting))

    def add(self, records: Sequence[Record]) -> None:
        if records:
            size = _total_size(records)
            self.count += len(records)
            self._bytes += size
            self._expected_size = max(1, size / len(records))
            self._has_seen_suspect |= is_suspect(records[0])

    def remove(self, records: Sequence[Record]) -> None:
        self.count -= len(records)
        self._bytes -= _total_size(records)
        self._finished += len(records)

"""``Broker``: the driver interface to a queue, stream, topic or channel of a message broker."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, MutableMapping, Sequence
from types import MappingProxyType
from typing import Any, Self

import msgspec

from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.integrations.brokers.errors import RecordsRefused

__all__ = ["ERROR", "NO_HEADERS", "RECEIVE_S", "Broker", "Record", "RecordsRefused"]

ERROR = "gossamer-error"  # the header of a dead letter that has the cause
NO_HEADERS: Mapping[str, str] = MappingProxyType({})
READ_AHEAD_BYTES = 16 << 20  # four of the largest calls; a delivery makes several copies of a body
ID = "message.id"  # the header in which a sender names its message, where the broker has no field for that
ID_CHARS_MAX = 256  # a longer one is ignored
RECEIVE_S = 1.0  # how long ``receive`` waits for a record; well below the socket timeouts of the clients


class Record(msgspec.Struct, gc=False):
    """One message of a broker.

    - ``body``: its bytes. A message that consists of named fields, such as a Redis stream entry, has a dict of them.
    - ``id``: of a received record, the same at each delivery to any node, and never that of another record: not in
      another queue, on another server, or after the queue was created again. It is "" if the broker has nothing to
      make it from. A sender's repeats under one id are the same record. Of a record to send, the id that readers see,
      where the broker has a place for it.
    - ``partition``: records with the same value are in order.
    - ``subject``: the routing key, channel or topic. A record to send has the mesh's topic here, or "".
    - ``key``: what the broker chooses a partition by.
    - ``headers``: such as ``content-type``, ``traceparent`` and ``via``. Without ``via`` routes may form a loop.
    - ``receipt``: whatever the driver needs to acknowledge it. Routes do not read it.
    - ``raw_headers``: the headers as received, where they may be binary or repeated. A dead letter has them too.
    - ``deliveries``: the broker has delivered it at least this often, this time included.
    - ``former_ids``: other ids that an earlier delivery may have had. A task for one of them counts as its task.
    - ``omitted_bytes``: the size of a body that the driver has left in the broker, since the target cannot take it.
    """

    body: bytes | dict[bytes, bytes]
    id: str = ""
    partition: int | str = 0
    subject: str = ""
    key: bytes | None = None
    headers: Mapping[str, str] = NO_HEADERS
    receipt: Any = None
    raw_headers: Sequence[tuple[str, bytes | None]] | None = None
    deliveries: int = 1
    former_ids: Sequence[str] = ()
    omitted_bytes: int = 0


class Broker(ABC):
    """One connection to one queue, stream, topic or channel. A driver is a subclass, and is created from a ``Url``.

    Creating it does no I/O, and raises ``InvalidUrl`` for a URL that it cannot use. ``async with`` connects. A method
    that fails raises any error, and does not retry: the route then closes this object, and opens a new one. Each
    method may be cancelled. One object either sends or receives.

    - ``is_durable``: the receivers share the records, and a record that is not acknowledged is delivered again.
      Otherwise each receiver gets each record at most once, and the route runs on one node at a time.
    - ``lost``: how many records it knows to have missed since it was opened, such as those that were trimmed.
    - ``name``: stands for the URL of an object that is passed to ``node.bridge``. Each connection is a shallow copy of
      such an object.
    - ``read_ahead_bytes``: the route asks for no more records while it holds this much.
    - ``returns_max``: the broker may drop a record that has come back unacknowledged more often. The route then takes
      none while its target is absent. A record's last delivery makes it a dead letter, or counts as lost if it fails.
    - ``can_reject``: it has ``reject_record``.

    A driver needs only the abstract methods. With the others, it gives routes what else its server knows.

    Internal: ``acknowledge_confirmed``, ``skips_backlog``.
    """

    is_durable: bool = True
    lost: int = 0
    name: str = ""
    read_ahead_bytes: int = READ_AHEAD_BYTES
    returns_max: int | None = None
    can_reject: bool = False
    skips_backlog: bool = False  # ``start=newest``, until the driver has skipped the backlog or found none

    @abstractmethod
    async def __aenter__(self) -> Self:
        """Connect. After an error nothing is left open."""

    @abstractmethod
    async def __aexit__(self, *error: object) -> None:
        """Disconnect. Records that were not acknowledged go to the next receiver, as soon as the broker allows."""

    @abstractmethod
    async def send(self, records: Sequence[Record]) -> None:
        """Return when the broker has confirmed all, in this order. Their bodies are bytes. Calls do not overlap.

        Raises ``RecordsRefused``. After any other error, each record may have arrived or not.
        """

    @abstractmethod
    async def subscribe(self, unacknowledged_max: int, group: str = "gossamer") -> None:
        """Begin to receive. The route will hold at most ``unacknowledged_max`` records. ``group`` is the name of the
        consumer group, where the broker has such groups and the URL names none."""

    @abstractmethod
    async def receive(self, limit: int) -> Sequence[Record]:
        """Return at most ``limit`` records as soon as there are any, and none after about ``RECEIVE_S``.

        They should not have much more than ``read_ahead_bytes``. A first record with more than two ``deliveries``
        should come alone, since it may be what has stopped the earlier receivers.

        While the mesh takes nothing, the route calls this with a ``limit`` of 0. The driver then keeps its session and
        its unacknowledged records, gives nothing back to the broker, and may return at once.
        """

    @abstractmethod
    async def acknowledge(self, records: Sequence[Record]) -> None:
        """These records need not be delivered again. They come from this object, and those of one partition are
        acknowledged in the order in which they were received, without a gap.

        It may be called while ``receive`` waits, and should not wait for that. Calls do not overlap. Records that the
        broker has meanwhile given to another receiver are not an error.
        """

    async def acknowledge_confirmed(self, records: Sequence[Record]) -> Sequence[Record]:
        """As ``acknowledge``, for delivery at most once. Return the records whose acknowledgement the broker has
        accepted. It delivers the others again."""
        await self.acknowledge(records)
        return records

    async def prepare_receiver(  # noqa: B027 - optional
        self, body_bytes_max: int | None, open_bookmarks: Callable[[], Awaitable[MutableMapping[str, Any]]]
    ) -> None:
        """Called before ``subscribe``. A body above ``body_bytes_max`` will be rejected, and need not be fetched.

        If the server does not remember the position of a receiver, store it in the result of ``open_bookmarks``. All
        routes of the mesh share that mapping of plain values, so its keys should name the place and the group.
        """

    async def reject_record(self, record: Record) -> None:
        """Pass one record to the broker's own dead letters, for ``rejected="source"``. It will not be acknowledged.

        It may be called while other methods wait, and before earlier records are acknowledged.
        """
        raise NotImplementedError

    def is_still_assigned(self, record: Record) -> bool:
        """False once this receiver has lost the partition since it got the record, even if it has it again.

        The route then begins no delivery of the record, and does not acknowledge it.
        """
        return True

    async def measure_lag(self) -> int | None:
        """How many records wait for this receiver or are not acknowledged, or None if that is not known.

        The route asks every few seconds, also while other methods wait.
        """
        return None


def read_ahead_of(url: Url) -> int:
    """The option ``read_ahead``. Raises ``InvalidUrl``."""
    return url.integer("read_ahead", READ_AHEAD_BYTES, least=1 << 16, most=1 << 30)


def use_senders_id(record: Record, prefix: str, *, may_be_redelivered: bool) -> None:
    """Name a record by the id in its header, if it has one. A sender that repeats a message writes a second record.

    An earlier receiver may have known it only by its place in the log, and have created a task for that.
    """
    id = record.headers.get(ID, "")
    if 0 < len(id) <= ID_CHARS_MAX:
        record.former_ids = [record.id] if may_be_redelivered else ()
        record.id = f"{prefix}id/{id}"

"""Tracks what RabbitMQ does not report over AMQP 0-9-1: cluster identity, and the read offset of a stream."""

from collections.abc import MutableMapping, Sequence
from datetime import UTC, datetime
from typing import Any

ADDRESSES_MAX = 32  # remembered for a queue; in containers, each start of a server may bring a new name
OTHER_NAMES_MAX = 7  # each costs a search for a message that is delivered again; clusters are rarely larger


class Cluster:
    """The name that stands for a server in the ids of its messages.

    Unless ``cluster_name`` is set, each node of a cluster reports its own name, such as ``rabbit@mq1``. Servers that
    were reached through a common host in a URL are one cluster, which keeps the name that was met first. So the ids
    of a single server are those in data of format 3, and separate servers have different ones.
    """

    def __init__(self, bookmarks: MutableMapping[str, Any], place: str, reported: str, hosts: Sequence[str]) -> None:
        self._bookmarks = bookmarks
        self._place = place
        self._reported = reported
        self._addresses = [*hosts, reported][-ADDRESSES_MAX:]

    def prefixes(self) -> list[str]:
        """Return the current prefix of message ids, followed by those that an earlier receiver may have used."""
        return [f"amqp:{name}/{self._place}/" for name in self._names()]

    def _names(self) -> list[str]:
        if not _is_node_name(self._reported):
            return [self._reported]
        key = f"amqp/{self._place}/servers"
        known: dict[str, str] = dict(self._bookmarks.get(key, ()))
        name = min((known[address] for address in self._addresses if address in known), default=self._reported)
        if any(known.get(address) != name for address in self._addresses):
            known = {address: known[address] for address in known if address not in self._addresses}
            known |= dict.fromkeys(self._addresses, name)
            self._bookmarks[key] = [[*pair] for pair in known.items()][-ADDRESSES_MAX:]
        newest_first = filter(_is_node_name, reversed(known))
        return [*dict.fromkeys((name, self._reported, *newest_first))][: 1 + OTHER_NAMES_MAX]


def _is_node_name(name: str) -> bool:
    return "@" in name


class StreamPosition:
    """Where a group continues in a stream. ``lost`` counts what retention has removed before it was read."""

    def __init__(self, bookmarks: MutableMapping[str, Any], cluster: Cluster, group: str) -> None:
        self.lost = 0
        self._bookmarks = bookmarks
        self._cluster = cluster
        self._group = group
        self._next: int | None = None  # the offset after the last one that has arrived
        self._is_attaching = False

    def _key(self, name: str) -> str:
        return f"{self._cluster.prefixes()[0]}{self._group}/{name}"

    def begin(self, at_s: int) -> None:
        """A new group reads from this time on. An offset is known only from a message, and none may come for long."""
        self._bookmarks.setdefault(self._key("since"), at_s)

    def attach(self) -> int | datetime:
        """The ``x-stream-offset`` of a new consumer."""
        self._is_attaching = True
        if self._next is None:
            self._next = self._bookmarks.get(self._key("offset"))
        if self._next is None:
            return datetime.fromtimestamp(self._bookmarks.get(self._key("since"), 0), UTC)
        return self._next

    def accept(self, offset: int) -> bool:
        """Record an arrival. Returns False if the stream was recreated, so that the consumer must attach again."""
        if self._is_attaching and self._next is not None:  # later gaps are the server's own entries
            if offset < self._next:
                self._next = 0
                return False
            self.lost += offset - self._next
        self._is_attaching = False
        self._next = offset + 1
        return True

    def commit(self, offset: int) -> None:
        """Record that all messages up to this offset are finished."""
        self._bookmarks[self._key("offset")] = offset + 1

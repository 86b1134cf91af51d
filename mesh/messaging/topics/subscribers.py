"""Which members subscribe to a topic: lists this node's patterns in the directory, and looks up those of the others.

The directory is replicated on all members. A publisher needs these lists to send its frames to the subscribers alone
(``direct_sender.py``).
"""

from contextlib import suppress

from gossamer.mesh.messaging.topics.pattern import Pattern
from gossamer.mesh.messaging.topics.readers import ROUTES_MAX, TopicReaders
from gossamer.mesh.protocol.members import MemberTable
from gossamer.mesh.state.holders.directory import Directory
from gossamer.transport.base import SECOND, Env, Timer
from gossamer.transport.identity import NodeId

# A node lists its patterns once this many other members are online. That is below ``DIRECT_ABOVE``, because a publisher
# may count more members than its subscriber does.
LISTED_ABOVE = 16
LINGER_NS = 30 * SECOND  # a pattern stays listed after its last subscription: each change goes to all members
AGAIN_NS = SECOND  # before a failed write to the directory is retried


class Subscribers:
    """The subscriptions in the directory. A small mesh lists none, since all its frames go to the overlay."""

    def __init__(self, env: Env, table: MemberTable, directory: Directory, readers: TopicReaders) -> None:
        self._env = env
        self._table = table
        self._directory = directory
        self._readers = readers
        self._known: dict[str, list[NodeId]] = {}  # by topic
        self._unused: dict[str, int] = {}  # listed patterns without a subscription, and since when
        self._is_listing = False  # the mesh has reached ``LISTED_ABOVE``
        self._is_closed = False
        self._timer: Timer | None = None
        directory.on_readers.add(self._on_directory)

    def of(self, topic: str) -> list[NodeId]:
        """Return the other members with a matching pattern, online or not, sorted by id."""
        if (known := self._known.get(topic)) is None:
            found: set[NodeId] = set()
            for pattern, nodes in self._directory.readers.items():
                with suppress(ValueError):  # any member can write anything there
                    if pattern == topic or ("*" in pattern and Pattern(pattern).matches(topic)):
                        found.update(nodes)
            if len(self._known) >= ROUTES_MAX:
                self._known.clear()
            known = self._known[topic] = sorted(found - {self._table.me})
        return known

    def members_changed(self) -> None:
        if not self._is_listing and self._table.others >= LISTED_ABOVE:
            self._is_listing = True
            if self._readers.is_any or self._directory.readers:
                self.schedule_listing()

    def _on_directory(self, pattern: str) -> None:
        self._known.clear()
        if (self._table.me in self._directory.readers.get(pattern, ())) != (pattern in self._readers.patterns()):
            self.schedule_listing()

    def schedule_listing(self, after_ns: int = 0) -> None:
        """Update this node's patterns in the directory after ``after_ns``, if the mesh is large enough."""
        if self._timer is not None:
            self._timer.cancel()
        if self._is_listing and not self._is_closed:
            self._timer = self._env.call_at(self._env.mono() + after_ns, self._list)

    def _list(self) -> None:
        me = self._table.me
        now = self._env.mono()
        directory = self._directory
        wanted = self._readers.patterns()
        unused = [pattern for pattern, nodes in directory.readers.items() if me in nodes and pattern not in wanted]
        self._unused = {pattern: self._unused.get(pattern, now) for pattern in unused}
        for pattern in (*wanted, *unused):
            directory.set_reader(me, pattern, now - self._unused.get(pattern, now) < LINGER_NS)
        if any(me not in directory.readers.get(pattern, ()) for pattern in wanted):
            self.schedule_listing(AGAIN_NS)
        elif unused:
            self.schedule_listing(LINGER_NS)

    def close(self) -> None:
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()

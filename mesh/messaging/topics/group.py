"""Groups: which members belong to one, and messages to all of them.

Membership is shared state, so a node knows it during a partition too: the space ``groups`` has a set of node ids under
each name. Messages use the topic ``groups.NAME``, so each is delivered at most once, or counted as missed.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from types import TracebackType
from typing import Any

from gossamer.crdt import Set
from gossamer.mesh.base.errors import Closed, MeshError, SpaceReadOnly
from gossamer.mesh.messaging.topics.pattern import check_topic
from gossamer.mesh.messaging.topics.subscription import Subscription, TopicMessage
from gossamer.mesh.state.replica.watch import Watch
from gossamer.mesh.state.spaces import Spaces
from gossamer.transport.base import SECOND, Env, Timer
from gossamer.transport.identity import KEY_BYTES, NodeId

SPACE = "groups"
AGAIN_S = 1.0  # before a failed write is retried
UNKNOWN_NS = 600 * SECOND  # after this uptime, a node has heard of every member that may return (an estimate)


class Groups:
    """Maintains the membership of groups.

    This node belongs to a group while it has a reader of it, or from ``join`` to ``leave``. The first online member
    removes the ids that will not return, since a node without a disk has a new id after each start. A node that was
    removed while it was only partitioned adds itself again.
    """

    def __init__(self, env: Env, me: NodeId, spaces: Spaces, *, is_present: Callable[[NodeId], bool]) -> None:
        self._env = env
        self._me = me
        self._spaces = spaces
        self._is_present = is_present
        self._readers: Counter[str] = Counter()
        self._joined: set[str] = set()
        self._left: set[str] = set()  # the groups that this node has left since its start
        self._following: Timer | None = None
        self._began = env.mono()

    def _ids(self, name: str) -> Set:
        return self._spaces.opened.space(SPACE).set(name)

    def join(self, name: str) -> None:
        self._add(name)
        self._joined.add(name)

    def leave(self, name: str) -> None:
        self._joined.discard(name)
        del self._readers[name]
        self._remove(name)

    def enter(self, name: str) -> None:
        """Count a new reader of the group on this node."""
        self._add(name)
        self._readers[name] += 1

    def exit(self, name: str) -> None:
        """Count a reader less. The last one leaves the group, unless ``join`` was called."""
        if name not in self._readers:  # it has left, or the node stops
            return
        self._readers[name] -= 1
        if not self._readers[name]:
            del self._readers[name]
            if name not in self._joined:
                self._remove(name)

    def finish(self) -> None:
        """Leave the groups to which this node belongs only through its readers, because it stops."""
        for name in sorted(self._readers.keys() - self._joined):
            with suppress(MeshError):  # if the write fails, the node stays in the group, as after a crash
                self.leave(name)
        self._readers.clear()

    def _add(self, name: str) -> None:
        self._ids(name).add(bytes(self._me))  # this comes first, so that nothing has changed if it raises
        self._left.discard(name)
        self._follow()

    def _remove(self, name: str) -> None:
        self._left.add(name)
        self._follow()
        self._ids(name).discard(bytes(self._me))

    def members(self, name: str) -> list[NodeId]:
        """Return the group's members that are online, sorted by id."""
        return [node for node in sorted(_nodes(self._ids(name))) if self._is_present(node)]

    def _follow(self) -> None:
        if self._following is None:
            self._following = self._env.spawn(self._stay(self._spaces.opened.space(SPACE).watch()), "groups")

    async def _stay(self, changes: Watch) -> None:
        """Repair this node's entries whenever the space changes.

        Another member may have removed this node, a failed commit may have undone a write, or a restored backup may
        lack one.
        """
        try:
            async for _ in changes:
                while not self._repair() and not self._spaces.journal.is_closed:
                    await self._env.sleep(AGAIN_S)
        except Closed:
            pass
        finally:
            self._following = None

    def _repair(self) -> bool:
        """Make the space agree with this node's membership. Return False if the space is read-only."""
        me = bytes(self._me)
        try:
            for name in sorted({*self._joined, *self._readers}):
                if me not in self._ids(name):
                    self._ids(name).add(me)
            for name in sorted(self._left):
                if me in self._ids(name):
                    self._ids(name).discard(me)
        except MeshError as error:
            return not isinstance(error, SpaceReadOnly)
        return True

    def look(self) -> None:
        """Remove the members that will not return from all groups."""
        if SPACE not in self._spaces.names or not self._spaces.quorum.leads(SPACE):
            return
        knows_all = self._env.mono() - self._began > UNKNOWN_NS
        with suppress(MeshError):  # the next call tries again
            for name in self._spaces.opened.space(SPACE).live_keys():
                for node in _nodes(self._ids(name)):
                    if self._spaces.quorum.why_gone(node) or (knows_all and node not in self._spaces.quorum):
                        self._ids(name).discard(bytes(node))


def _nodes(ids: Iterable[object]) -> list[NodeId]:
    """Return the valid node ids. Any member can write any value to the set."""
    return [NodeId(value) for value in ids if isinstance(value, bytes) and len(value) == KEY_BYTES]


class Group[Result = Any]:
    """A named group of nodes, and the messages to it.

    ``async with node.group("cooks") as group:`` joins it for the block, and ``async for`` then reads its messages.
    ``join`` and ``leave`` change the membership without reading. A node that crashes stays in the group until it leaves
    or is known not to return.
    """

    _ends_with_node = True  # also in the blocking form

    def __init__(
        self, name: str, *, groups: Groups, messages: Subscription, publish: Callable[[str, Any], Awaitable[None]]
    ) -> None:
        self.name = name
        self.topic = topic_of(name)
        self._groups = groups
        self._messages = messages
        self._publish = publish

    def join(self) -> None:
        """Add this node to the group, until ``leave``."""
        self._groups.join(self.name)

    def leave(self) -> None:
        """Remove this node from the group, even if it still reads the group's messages."""
        self._groups.leave(self.name)

    def members(self) -> list[NodeId]:
        """Return the ids of the group's members that are online, including this node if it is one."""
        return self._groups.members(self.name)

    async def send(self, body: Any) -> None:
        """Send ``body`` to all readers of the group, like ``Node.publish``. The sender need not be a member."""
        await self._publish(self.topic, body)

    @property
    def dropped(self) -> int:
        """The number of messages that this reader is known to have missed. See ``Subscription``."""
        return self._messages.dropped

    async def __aenter__(self) -> Group[Result]:
        self._groups.enter(self.name)
        await self._messages.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, wrong: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self._groups.exit(self.name)
        finally:
            await self._messages.__aexit__(kind, wrong, trace)

    def __aiter__(self) -> Group[Result]:
        aiter(self._messages)  # which raises unless this is open
        return self

    async def __anext__(self) -> TopicMessage[Result]:
        return await self._messages.__anext__()


def topic_of(name: str) -> str:
    """Return the topic of a group. Raises ``ValueError`` for an invalid name."""
    topic = f"{SPACE}.{name}"
    check_topic(topic)
    return topic

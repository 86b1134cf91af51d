"""Delivers broker records to tasks, calls and topics, and attributes each failure to the message or to the mesh."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from hashlib import blake2b
from typing import Any, NamedTuple

from gossamer.mesh.base.errors import AnswerLost, BodyInvalid, HandlerFailed, RequestTimeout, ValueRefused
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.records import Capability
from gossamer.mesh.extensions.agents.spaces import SPACE
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable, UnknownRecord
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal.errors import KeyTaken
from gossamer.mesh.extensions.tasks.journal.submission import prepare
from gossamer.mesh.extensions.tasks.journal.wire import id_of
from gossamer.mesh.integrations.brokers import bodies, via
from gossamer.mesh.integrations.brokers.bodies import Shape
from gossamer.mesh.integrations.brokers.broker import Record
from gossamer.mesh.integrations.brokers.ends import Ends
from gossamer.mesh.integrations.brokers.errors import NotNow, Unusable, WorkerLost
from gossamer.mesh.integrations.brokers.events import RouteNotDurable
from gossamer.mesh.messaging.content.received import Encoded, Forwarded
from gossamer.mesh.messaging.content.spans import Parent
from gossamer.mesh.messaging.topics.pattern import Pattern, check_topic
from gossamer.transport.codec import encode_value

BODY_BYTES_MAX = 64 << 20  # far above what a call or a topic carries, in any encoding
SHAPE_VALID_S = 0.5  # how long a schema from the directory is used


class Publication(NamedTuple):
    """A message that is published once the broker will not deliver it again."""

    topic: str
    body: Encoded
    cause: Forwarded


class Target(ABC):
    """The destination of a route in the mesh. A body above ``body_bytes_max`` is always too large for it."""

    body_bytes_max: int | None = BODY_BYTES_MAX

    def __init__(self, context: Context, ends: Ends) -> None:
        self._context = context
        self._ends = ends
        self._end = ends.mesh

    def is_loop(self, record: Record) -> bool:
        """Whether the record came from this target."""
        return False

    @abstractmethod
    def check_present(self) -> None:
        """Raises ``NotNow`` if a delivery would have to wait, whatever its records."""

    @abstractmethod
    async def deliver(self, records: Sequence[Record]) -> Sequence[Publication]:
        """Return when the records may be acknowledged.

        Raises ``Unusable`` if one of them is at fault, and ``WorkerLost`` if that is possible. Any ``MeshError`` or
        ``StorageFault`` is a fault of the mesh.
        """


class _Function(Target):
    """A target that an agent offers."""

    def __init__(self, context: Context, ends: Ends) -> None:
        super().__init__(context, ends)
        self._directory = AgentsExtension.of(context.node).host.directory
        self._known: tuple[float, Shape] | None = None

    @abstractmethod
    def _offers(self) -> list[Capability]: ...

    def _shape(self) -> Shape | None:
        """What the function takes for each record; None if no agent offers it."""
        now = self._context.clock()
        if self._known is None or now >= self._known[0]:
            if not (schemas := [each.arguments for each in self._offers()]):
                return None
            shape = Shape.of(schemas)
            self._known = now + SHAPE_VALID_S, shape.item() if self._end.is_list else shape
        return self._known[1]

    def _span(self, record: Record) -> AbstractContextManager[Any]:
        """Continues the trace of the record."""
        parent = record.headers and Parent.parse(
            record.headers.get("traceparent", ""), record.headers.get("tracestate", "")
        )
        return self._context.spans.span("bridge", str(self._end), parent) if parent else nullcontext()


class TaskTarget(_Function):
    """One task for each record, however often and to whichever node the broker delivers it.

    Only the function's parameters decide whether ``42`` is a number, a text or bytes. So while its agent is offline,
    the last known ones apply. A record waits for the agent if there are none, or if it does not fit them.
    """

    body_bytes_max = None

    def __init__(self, context: Context, ends: Ends) -> None:
        super().__init__(context, ends)
        self._engine = TasksExtension.of(context.node).engine
        self._has_seen_disk = self._has_warned = False

    def _offers(self) -> list[Capability]:
        agents = (each for each in self._directory.records() if each.namespace == self._end.namespace)
        return [offer for each in agents for offer in each.tasks if offer.name == self._end.name]

    def check_present(self) -> None:
        has_agent = self._shape() is not None
        self._last_shape()
        self._require_disks(has_agent=has_agent)

    def _last_shape(self) -> Shape:
        if self._known is None:
            raise NotNow(f"no agent offers the task {self._end.name!r} in the namespace {self._end.namespace!r}")
        return self._known[1]

    async def deliver(self, records: Sequence[Record]) -> Sequence[Publication]:
        (record,) = records
        end = self._end
        # With a retry instead, a later record could stop the route while this one pauses.
        joining = self._context.joining
        await self._context.progress.wait_until(lambda: not joining.awaits("announcements", SPACE) or self._shape())
        has_agent = self._shape() is not None
        shape = self._last_shape()
        try:
            (arguments,) = bodies.decode(records, shape)
            shape.check(arguments)
        except Unusable as wrong:
            if has_agent:
                raise
            raise NotNow(
                f"no agent offers the task {end.name!r}, and a message does not fit the last known parameters: {wrong}"
            ) from None
        # A sender may use an id twice by mistake. With another body, that is another message.
        digest = blake2b(bodies.as_bytes(record.body), digest_size=8).hexdigest()
        key = f"{record.id}/{digest}"
        keepers = self._keepers(id_of(end.namespace, end.name, key), has_agent=has_agent)
        for former_id in record.former_ids:
            # Most members with a disk are present, so the route does not wait for one that is offline.
            with suppress(UnknownRecord, KeepersUnreachable):
                await self._engine.store.find(id_of(end.namespace, end.name, f"{former_id}/{digest}"))
                return ()
        try:
            with self._span(record):
                submission, _ = prepare(end.name, arguments, key=key, namespace=end.namespace)
                await self._engine.within(end.namespace).create(submission, keepers=keepers)
        except KeyTaken:
            pass  # an earlier delivery has created it, and has read the same body for another version of the function
        except ValueRefused as wrong:
            raise Unusable(wrong) from None
        return ()

    def _keepers(self, id: str, *, has_agent: bool) -> tuple[bytes, ...]:
        """Where the task must be created, or none for the usual members. Raises ``NotNow`` if it would not be safe."""
        self._require_disks(has_agent=has_agent)
        context = self._context.within(self._end.namespace)
        if not self._has_seen_disk:
            if not self._has_warned:
                self._has_warned = True
                context.emit(RouteNotDurable(str(self._ends)))
            return ()
        members = context.extension(RecordsExtension).records.members
        keepers = members.place(id)
        if not keepers or not all(peer.has_disk for each in keepers if (peer := members.peer(each))):
            raise NotNow("no member with a data directory can store the task")
        # Left to choose, a node without a disk would keep the task itself if those members failed meanwhile.
        return () if context.peers[context.id].has_disk else keepers

    def _require_disks(self, *, has_agent: bool) -> None:
        """Raises ``NotNow`` if no task would be safe."""
        context = self._context.within(self._end.namespace)
        disks = [each for each in context.peers.values() if each.is_keeper and not context.members.is_retired(each.id)]
        disks = [each for each in disks if context.rights.may_keep(each.id)]
        self._has_seen_disk |= bool(disks)
        if not (self._has_seen_disk or has_agent):
            raise NotNow(f"no member has a data directory, and no agent offers the task {self._end.name!r}")
        # Behind a partition the task could not be found by a node that gets the message again.
        silent = [each.name for each in disks if each.state == "down" and each.cause == "timeout"]
        if len(silent) > sum(each.is_present for each in disks):
            raise NotNow(
                f"most members with a data directory do not answer: {', '.join(sorted(silent)):.200} "
                "(for one that is lost for good: `gossamer retire NAME`)"
            )
        if self._has_seen_disk and not any(peer.is_present for peer in disks):
            raise NotNow("no member with a data directory can store the task")


class CallTarget(_Function):
    """One call for each record, or for each batch."""

    def __init__(self, context: Context, ends: Ends) -> None:
        super().__init__(context, ends)
        self._agents = AgentsExtension.of(context.node)
        self._hop = via.call_hop(context.mesh.id, self._end.namespace, self._end.name)

    def _offers(self) -> list[Capability]:
        return [offer for _, _, offer in self._directory.offers(self._end.namespace, self._end.name)]

    def is_loop(self, record: Record) -> bool:
        return via.has_hop(record.headers.get(via.VIA, ""), self._hop)

    def check_present(self) -> None:
        self._offered_shape()
        offers = self._directory.offers(self._end.namespace, self._end.name)
        working = (node for node, agent, _ in offers if agent.is_ready and agent.state == "active")
        if not any(map(self._context.is_present, working)):
            raise NotNow(f"no agent that offers {self._end.name!r} takes calls; `gossamer agents` shows their states")

    def _offered_shape(self) -> Shape:
        if (shape := self._shape()) is None:
            raise NotNow(f"no agent offers {self._end.name!r} in the namespace {self._end.namespace!r}")
        return shape

    async def deliver(self, records: Sequence[Record]) -> Sequence[Publication]:
        end = self._end
        values = bodies.decode(records, self._offered_shape())
        peers_before = self._context.peers
        try:
            with self._span(records[0]):
                arguments = values if end.is_list else values[0]
                await self._agents.call(end.name, arguments, timeout=end.timeout_s, retries=0, namespace=end.namespace)
        except (BodyInvalid, ValueRefused, RecursionError) as wrong:
            raise Unusable(wrong) from None
        except HandlerFailed as failed:
            raise Unusable(failed, is_transient=True) from None
        except (AnswerLost, RequestTimeout) as unanswered:
            peer = self._context.peers.get(unanswered.node)
            if isinstance(unanswered, RequestTimeout) and peer is not None and peer.state == "alive":
                raise Unusable(unanswered, is_transient=True) from None
            called = peers_before.get(unanswered.node)
            if called is None or called.state != "alive":
                raise  # it was in trouble before this call
            raise WorkerLost(unanswered, (called.id, called.incarnation)) from None
        return ()


class TopicTarget(Target):
    """Publishes on one topic. With a pattern, each record names its own."""

    def __init__(self, context: Context, ends: Ends) -> None:
        super().__init__(context, ends)
        self._pattern = Pattern(self._end.name) if "*" in self._end.name else None
        self._hop = ends.broker.hop

    def _topic(self, record: Record) -> str:
        return record.subject if self._pattern else self._end.name

    def is_loop(self, record: Record) -> bool:
        return via.has_left_topic(record.headers.get(via.VIA, ""), self._context.mesh.id, self._topic(record))

    def check_present(self) -> None:
        if self._ends.broker.is_durable and not self._context.members.has_audience:
            raise NotNow("this node reaches no other member, and has no subscriber itself")

    async def deliver(self, records: Sequence[Record]) -> Sequence[Publication]:
        self.check_present()
        return [*map(self._prepare, records, bodies.decode(records, bodies.ANYTHING))]

    def _prepare(self, record: Record, value: Any) -> Publication:
        topic = self._topic(record)
        headers = record.headers
        try:
            if self._pattern is not None:
                check_topic(topic)
                if not self._pattern.matches(topic):
                    raise ValueError(f"the message subject {topic!r} does not match {self._end.name!r}")
            body = Encoded(encode_value(value))
        except (ValueError, ValueRefused) as wrong:
            raise Unusable(wrong) from None
        if (guard := self._context.rights.guard) is not None:  # `publish` checks only after the acknowledgement
            guard.require(guard.topic(topic))
        hops = via.with_hop(headers.get(via.VIA, ""), self._hop)
        cause = Forwarded(self._context.id, headers.get("traceparent", ""), headers.get("tracestate", ""), hops)
        return Publication(topic, body, cause)


TARGETS: dict[str, type[TaskTarget | CallTarget | TopicTarget]] = {
    "task": TaskTarget,
    "call": CallTarget,
    "topic": TopicTarget,
}

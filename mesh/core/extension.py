"""The interface between a node and its features: ``Extension`` is a feature, and ``Context`` is what it may use.

``docs/extensions.md`` has an example.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Coroutine, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any, ClassVar, Self, TypeAlias, TypeVar

from mesh.base.callbacks import Callbacks
from mesh.base.dangers import Dangers
from mesh.base.errors import Closed, MeshError, RequestTimeout
from mesh.base.messages import Note
from mesh.base.uptime import uptime_ms
from mesh.core.config import NodeConfig
from mesh.core.handles import OWN_SPACES
from mesh.core.membership import Member, member_of
from mesh.core.metrics import Metrics
from mesh.core.node_metrics import declare_metrics, declare_queues
from mesh.core.runtime import Runtime
from mesh.core.search import Search
from mesh.core.search import wait_while as wait_while
from mesh.core.table import Table
from mesh.messaging.calls.hooks import OWN
from mesh.messaging.content.guard import Who
from mesh.messaging.content.handler import RequestHandler
from mesh.messaging.content.spans import Spans, is_in_span, outside_spans
from mesh.protocol.effects import Announce
from mesh.protocol.facts import Fact
from mesh.protocol.joining import CATCH_UP_S as CATCH_UP_S
from mesh.protocol.joining import CHECK_MESH as CHECK_MESH
from mesh.protocol.joining import JOIN_S as JOIN_S
from mesh.protocol.joining import UNKNOWN_MEMBERS as UNKNOWN_MEMBERS
from mesh.protocol.joining import UNREACHED as UNREACHED
from mesh.protocol.joining import Awaited
from mesh.protocol.members import MemberState
from mesh.protocol.record import Keeping, Status
from mesh.state.base import records
from mesh.state.disk.volume import CACHE_STORE as CACHE_STORE
from mesh.state.disk.volume import disk_space
from mesh.state.members.majority import shortfall
from mesh.state.space import Space
from mesh.state.store import Store
from mesh.transport.base import MILLISECOND, SECOND, Hint, Link, Timer
from mesh.transport.identity import Mesh, NodeId
from mesh.transport.offload import offloaded
from mesh.transport.upkeep import skipped_ns
from mesh.trust import privacy
from mesh.trust.policy import Need
from mesh.trust.statements import is_own_space

if TYPE_CHECKING:
    from mesh.core.admission import Admission
    from mesh.core.node import CoreNode
    from mesh.trust.trust import Trust

T = TypeVar("T")
E = TypeVar("E", bound="Extension")

Spawn: TypeAlias = Callable[[Coroutine[Any, Any, None], str], Any]
"""Runs a coroutine under a name until it ends or the node stops. What it returns has ``cancel()``."""


@dataclass(frozen=True, slots=True)
class Peer:
    """A member, this node included, with what decides whether it can keep data.

    ``cause``: why it is down, as in ``MemberDown``. ``since``: when it got its state, by ``Context.clock``.
    ``version``: of the protocol. ``has_ended``: it left in order, or this node saw its host close the link and refuse
    a new one. A member that is only silent may still run. ``machine``: as in ``Member``. ``keeping``: "no" once its
    ``keeper=False`` has taken effect, and "ending" while it hands its copies over.
    """

    id: NodeId
    name: str
    state: MemberState
    cause: str
    since: float
    incarnation: int
    has_disk: bool
    version: int
    status: Status
    has_ended: bool
    machine: str = ""
    keeping: Keeping = "yes"

    @property
    def is_present(self) -> bool:
        """Whether it is alive, or only suspected."""
        return self.state in ("alive", "suspect")

    @property
    def is_keeper(self) -> bool:
        """Whether the others rely on its disk for tasks and blobs."""
        return self.has_disk and self.keeping != "no"


@dataclass(frozen=True, slots=True)
class Reports:
    """What extensions add to the reports of a node: fields of the requests "status" and "invite", and rows of
    ``node.explain()``."""

    status: list[Callable[[], dict[str, Any]]] = field(default_factory=list)
    invite: list[Callable[[], dict[str, Any]]] = field(default_factory=list)
    explain: list[Callable[[], list[dict[str, Any]]]] = field(default_factory=list)


class Extension:
    """A feature of a node. One object lives as long as the node, and is opened for each of its runs.

    If ``drain``, ``hand_over`` or ``close`` raises, the node logs that and goes on. It cancels the first two if they
    run far beyond their time.

    Subclass it, and pass the class to ``Node(extensions=[…])``. The node creates it without arguments.

    Internal: ``control``, ``control_of``, ``within``.
    """

    control: ClassVar[tuple[str, ...]] = ()  # the modules whose ``ControlRequest`` classes the node answers
    _loads: ClassVar[str] = ""  # the module of an extension that it loads on demand, which stops in its place
    _context: Context | None = None

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        for name in ("open", "start", "close"):
            if inspect.iscoroutinefunction(getattr(cls, name)):
                raise TypeError(
                    f"{cls.__name__}.{name} is async, but the node does not await it. Write `def {name}`, and await "
                    "in a task from `context.spawn`, or in `drain`"
                )

    @classmethod
    def of(cls, node: CoreNode) -> Self:
        """This extension of ``node``. One that it does not have yet is created, and opened if the node runs."""
        return node._extension(cls)

    def within(self, namespace: str) -> Self:
        """The instance that serves ``namespace``: see ``Context.within``."""
        return self.context.within(namespace).extension(type(self))

    @staticmethod
    def control_of(node: CoreNode) -> tuple[str, ...]:
        """The modules with the control requests of all extensions of ``node``."""
        return tuple(module for each in node._extensions for module in each.control)

    @property
    def context(self) -> Context:
        """That of the current run. Raises ``Closed`` if the node is not running."""
        if self._context is None:
            raise Closed("this part of a node")
        return self._context

    def open(self, context: Context) -> None:
        """A run of the node begins: register handlers and callbacks, and declare metrics."""
        self._context = context

    def start(self) -> None:
        """All extensions are open, and the node is about to answer others: continue what an earlier run has stored."""

    @property
    def is_idle(self) -> bool:
        """Whether a stop can skip ``drain`` and ``hand_over``. It then changes nothing in a simulated run."""
        return False

    @property
    def has_data(self) -> bool:
        """Whether it holds something that other members should get. If any extension does, a node that has just
        started meets its mesh before ``hand_over``."""
        return False

    async def drain(self, grace_s: float) -> None:
        """The node will stop: take no new work, and let running work finish within ``grace_s``."""

    async def _after_drain(self, grace_s: float) -> None:
        """The same for what the running work of other extensions has needed, within the rest of that period."""

    async def hand_over(self, deadline: float) -> None:
        """All extensions have drained: give what this node holds to other members, by ``deadline`` of the clock. The
        other extensions do so at the same time."""

    async def _release(self) -> bool:
        """The node continues with ``keeper=False``: return whether other members have all that it has kept for them.
        It is asked again until then."""
        return True

    def close(self) -> None:
        """The node ends, also after a start that failed. It cancels what ``Context.spawn`` has started."""
        self._context = None


class Context:
    """Clocks, tasks, random numbers, storage, requests, events, metrics and members of one run of a node, real or
    simulated. ``node`` is for what an extension does in the program's name, such as the call of an agent.

    ``id`` and ``config`` are those of the node. ``spawn(coroutine, name)`` runs a task until the node stops.
    ``metrics.counter(name, description)`` and ``metrics.gauge(name, description, read)`` declare metrics.

    Internal: ``absences``, ``accept_clients``, ``admission``, ``allows``, ``announce``, ``began``, ``can_write``,
    ``dangers``, ``entered``, ``extension``, ``flush``, ``former_disks``, ``guard``, ``has_audience``, ``has_space``,
    ``heartbeat_clock``, ``hint``, ``identity``, ``is_copy``, ``is_disk_low``, ``is_linked``, ``is_new``,
    ``is_partial``, ``is_private``, ``is_retired``, ``is_revoked``, ``joining``, ``joins``, ``left_behind``, ``listen``,
    ``may_be_alone``, ``may_keep``, ``may_see``, ``may_write``, ``member``, ``mesh``, ``name_of``, ``namespace``,
    ``on_rights``, ``principal``, ``private``, ``query``, ``reach_mesh``, ``renew_space``, ``reports``,
    ``has_private_records``, ``require``,
    ``require_clearance``, ``require_open``, ``require_still_inside``, ``restore``, ``rights_changed``, ``root``,
    ``save_restore``, ``search``, ``sees_less_than_caller``, ``send``, ``skipped_s``, ``spans``, ``stopped_disks``,
    ``table``, ``title``, ``trust``, ``unheard``, ``uptime_ms``, ``voters``, ``wait_for_mesh``, ``within``,
    ``is_majority``, ``missed_keepers``, ``shared_machines``, ``unheard_keepers``, ``votes``.
    """

    namespace: str | None = None  # the private one that it serves: see ``mesh/extensions/namespaces/context.py``

    def __init__(
        self, node: CoreNode, runtime: Runtime, config: NodeConfig, exits: AsyncExitStack, *,
        discovers: bool, joins: bool, remembers: bool, round_left_s: Callable[[], float],
    ) -> None:  # fmt: skip
        # ``discovers``: the node searches the LAN. ``joins``: it was given addresses of other nodes, or a way to find
        # them. ``remembers``: it has such addresses on its disk.
        self._exits = exits
        self._runtime, self._env = runtime, runtime.env
        self.node, self.config, self.metrics = node, config, Metrics()
        declare_metrics(self.metrics, runtime)
        declare_queues(self.metrics, runtime, config)
        self.id, self.identity = runtime.identity.id, runtime.identity
        self.spawn: Spawn = self._spawn
        self.guard = runtime.guard  # None without invitations: every member then has every right
        self.began = self.clock()
        self.joins = joins
        self.root = self
        self.reports = Reports()
        self.left_behind = runtime.left_behind  # what its stop could not hand over: see ``hand_over.py``
        self.private: dict[str, Context] = {}  # of the private namespaces that this node is in
        self.entered: set[str] = set()  # those that it has been in since it started
        self.on_rights = Callbacks[Callable[[], object]]()  # see ``rights_changed``
        self.joining = runtime.joining
        self.restore = runtime.restore  # None unless the data directory has come from a backup
        self.is_copy = self.restore is not None and self.restore.is_copy
        self.search = Search(runtime, discovers=discovers or remembers, joins=joins, round_left_s=round_left_s)
        exits.callback(self.search.close)
        self._peers: dict[NodeId, Peer] | None = None
        self._last_peers: dict[NodeId, Peer] = {}  # only the members that have changed are made anew
        self._last_refusing: set[NodeId] = set()
        runtime.on_members.add(self._forget_peers)

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> Timer:
        # Leaving a span takes as long as starting the task.
        if not is_in_span():
            return self._env.spawn(work, name)
        with outside_spans():
            return self._env.spawn(work, name)

    def clock(self) -> float:
        """Monotonic time in seconds."""
        return self._env.mono() / SECOND

    def skipped_s(self) -> float:
        """The idle time that a simulator has skipped. It is 0 on a real machine."""
        return skipped_ns(self._env) / SECOND

    def heartbeat_clock(self) -> float:
        """``clock`` without skipped time, to judge whether a heartbeat or a renewal is overdue."""
        return (self._env.mono() - skipped_ns(self._env)) / SECOND

    def now_ms(self) -> int:
        """Wall time of this machine, which may be wrong and may jump."""
        return self._env.now() // MILLISECOND

    def uptime_ms(self) -> int:
        """Monotonic time that also counts while the machine is suspended."""
        return uptime_ms(self._env)

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> Timer:
        """Call ``callback`` once, without a task. The extension cancels the timer when it closes."""
        return self._env.call_at(self._env.mono() + int(delay_s * SECOND), callback)

    def on_exit(self, release: Callable[[], Awaitable[None]]) -> None:
        """Await ``release`` after all extensions have closed, such as to end a connection. It must limit its time."""
        self._exits.push_async_callback(release)

    def rng(self, stream: str) -> Random:
        """The random numbers of that name."""
        return self._env.rng(stream)

    def entropy(self, size: int) -> bytes:
        """Random bytes that cannot be guessed."""
        return self._env.entropy(size)

    async def offload(self, work: Callable[[], T]) -> T:
        """The result of ``work``, which runs off the event loop and must be short."""
        return await offloaded(self._env, work)

    @property
    def spans(self) -> Spans:
        """What records the spans of this node: ``with context.spans.span("verb", name):``."""
        spans = self.node._registry.hooks.spans
        assert spans is not None
        return spans

    @property
    def is_simulated(self) -> bool:
        """Whether the node runs in a simulated world, from which nothing may reach the real one."""
        from mesh.transport.system_env import SystemEnv

        return not isinstance(self._env, SystemEnv)

    def emit(self, event: Fact) -> None:
        """Log an event, and pass it to ``node.events()`` and the observers."""
        self._runtime.tell(event)

    def observe(self, callback: Callable[[Fact], None]) -> Callable[[], None]:
        """Like ``node.observe``. In ``open``, it first passes the events since the node began to start."""
        for event in [*(self._runtime.early or ())]:
            callback(event)
        return self.node.observe(callback)

    # -- storage and requests, under names that programs do not see ---------------------------------------------------

    def store(self, name: str) -> Store:
        """A key-value store on this node's disk. Its name begins with "mesh."."""
        return self.node.store(self.title(_own(name, OWN_SPACES)))

    def has_private_records(self) -> bool:
        """Whether the program has a record in a ``node.store``. Raises ``StorageFault``."""
        return not all(map(is_own_space, records.streams(self._runtime.storage, (records.STORE,))))

    def table(self, name: str) -> Table:
        """Raw records on this node's disk, for a log that is written too often for a ``store``."""
        return Table(name, self._runtime.storage, self._runtime.spaces.journal)

    def save_restore(self) -> None:
        """Write the changed ``restore`` to disk, after all that was written before."""
        assert self.restore is not None
        self._runtime.spaces.keep([self.restore.record])

    def space(self, name: str) -> Space:
        """Shared state that ``node.spaces()`` does not list. Its name begins with "mesh."."""
        self._runtime.spaces.dangers.own_spaces.add(_own(name, OWN_SPACES))
        return self.node.space(self.title(name))

    async def renew_space(self, name: str) -> None:
        """Drop a ``space`` of this extension, which programs cannot do. Raises what ``node.drop_space`` raises."""
        await self._runtime.spaces.opened.renew(self.title(name))

    @property
    def dangers(self) -> Dangers:
        """The path of operations that destroy data or override a safeguard."""
        return self._runtime.spaces.dangers

    async def flush(self) -> None:
        """Return when the writes to all spaces so far are on disk. Raises ``StorageFault``."""
        await self._runtime.spaces.flush()

    def has_space(self, name: str) -> bool:
        """Whether this node has that space. ``space`` would create it."""
        return self.title(name) in self._runtime.spaces.names

    def is_partial(self, name: str) -> bool:
        """Whether that space is on some members only. Any other node has to open it to get it."""
        return self._runtime.spaces.is_partial(self.title(name))

    def title(self, name: str) -> str:
        """The whole name of a ``space`` or a ``store``."""
        return name if self.namespace is None else f"{self.namespace}/{name}"

    def serve(self, name: str, handler: RequestHandler, *, timeout: float | None = None) -> None:
        """Answer requests, as ``node.on`` does. The name begins with "mesh/". ``node.instrument`` skips them. In a
        mesh by invitation the sender needs the role writer, unless a manifest of gossamer says otherwise."""
        self.node.on(self._hidden(name), timeout=timeout)(handler)

    def request(self, to: NodeId, name: str, body: Any = None, *, timeout: float | None) -> Coroutine[Any, Any, Any]:
        """Ask what ``serve`` has registered on a member. Raises what ``node.request`` raises."""
        return self.node.request(to, self._hidden(name), body, timeout=timeout)

    def stream(self, to: NodeId, name: str, body: Any) -> AsyncGenerator[Any, None]:
        """The same for a handler that is an async generator."""
        return self.node.stream(to, self._hidden(name), body)

    def _hidden(self, name: str) -> str:
        self.node._registry.hooks.hide(_own(name, OWN))
        return name

    async def query(self, to: NodeId, name: str, body: Any = None, *, timeout: float) -> Any:
        """A ``request`` that changes nothing. A loss among relays is not reported, so without a link to the member it
        is sent once more after a third of ``timeout``."""
        began = self.clock()
        if not self.is_linked(to):
            with suppress(RequestTimeout):
                return await self.request(to, name, body, timeout=timeout / 3)
        return await self.request(to, name, body, timeout=timeout - min(self.clock() - began, timeout / 3))

    def listen(self, name: str, callback: Callable[[NodeId, bytes], object]) -> None:
        """Pass the sender and the body of each ``send`` to ``callback``. It runs inside a step of the node."""
        self._runtime.delivery.listeners[_own(name, OWN)] = callback

    def send(self, to: NodeId, name: str, body: bytes) -> bool:
        """Queue at most 256 KiB for the ``listen`` of a member, without waiting. It may be lost or overtaken. Without a
        link, other members relay it, and a link is opened if there is a free slot. False: it was certainly not sent."""
        out = self._runtime.delivery.out
        out.link_soon(to)
        return out.try_send(to, Note(name, body))

    def accept_clients(self, on_link: Callable[[Link], None]) -> None:
        """Pass the link of each client that has proven the secret to ``on_link``, which has to close it."""
        self._runtime.dialer.on_client = on_link

    @property
    def mesh(self) -> Mesh:
        """The name and the keys of the mesh."""
        return self._runtime.mesh

    @property
    def trust(self) -> Trust | None:
        """Who is invited, and with which rights. None in a mesh without invitations."""
        return self._runtime.trust

    @property
    def admission(self) -> Admission | None:
        """What acts on ``trust``."""
        return self._runtime.admission

    def require(self, need: Need, who: Who | None = None) -> None:
        """Raise ``AccessDenied`` unless ``who`` has this right. The default is this node."""
        if self.guard is not None:
            self.guard.require(need, who)

    def allows(self, who: Who, need: Need) -> bool:
        """Whether ``who`` has this right."""
        return self.guard is None or self.guard.allows(who, need)

    def principal(self, client: NodeId) -> NodeId:
        """The key whose rights a client has: its own, or this node's if it got its key from the control socket."""
        admission = self._runtime.admission
        return self.id if admission is not None and client == admission.gate.local_client else client

    # -- private namespaces ------------------------------------------------------------------------------------------

    def extension(self, kind: type[E]) -> E:
        """The instance of an extension that runs on this context."""
        return kind.of(self.node)

    def is_private(self, namespace: str) -> bool:
        return self.trust is not None and namespace in self.trust.private

    def within(self, namespace: str) -> Context:
        """The context that serves ``namespace``. Raises ``AccessDenied`` unless this node, and the caller for which it
        acts, may read it."""
        if self.guard is None or not self.is_private(namespace):
            return self.root
        for who in (self.guard.actor, self.id):
            self.guard.require(Need("namespace", namespace, access="read"), who)
        if namespace not in self.private:
            raise Closed(f"the namespace {namespace!r}")
        return self.private[namespace]

    def require_open(self) -> None:
        """Raises ``AccessDenied`` if this node has lost its right to this context's namespace, and ``Closed`` if it has
        regained it since."""
        if self.namespace is not None and self.within(self.namespace) is not self:
            raise Closed(f"this handle in {self.namespace!r}", "the right was withdrawn meanwhile: get a new handle")

    def may_see(self, namespace: str, who: Who | None = None) -> bool:
        """Whether data of ``namespace`` may go to ``who``: by default the caller for which this node acts."""
        if self.guard is None or not self.is_private(namespace):
            return True
        return self.guard.allows(who or self.guard.actor, Need("namespace", namespace, access="read"))

    def sees_less_than_caller(self) -> bool:
        """Whether the caller for which this node acts is in a private namespace that the node is not in."""
        private = () if self.trust is None else self.trust.private
        return any(self.may_see(each) and not self.may_see(each, self.id) for each in private)

    def require_still_inside(self, namespace: str | None, who: Who) -> None:
        """Before an answer goes to ``who``, which had the right when it asked. Raises ``MeshError``."""
        if namespace is not None and not self.may_see(namespace, who):
            raise MeshError(f"the caller has lost its right to the private namespace {namespace!r} during the request")

    def require_clearance(self, who: Who | None = None) -> None:
        """Before data goes out that mixes all namespaces of this node, such as spans. Raises ``AccessDenied``."""
        if self.guard is not None and (asker := who or self.guard.actor) != self.id:
            for each in sorted(self.entered):
                self.guard.require(Need("namespace", each, access="read"), asker)

    def may_write(self, member: NodeId) -> bool:
        """Whether the copies and the agents of ``member`` count."""
        return (trust := self._runtime.trust) is None or privacy.may_write(trust, member, self.namespace)

    def may_keep(self, member: NodeId) -> bool:
        """Whether ``member`` may be chosen as a keeper."""
        return (trust := self._runtime.trust) is None or privacy.may_keep(trust, member, self.namespace)

    def rights_changed(self) -> None:
        """Report that these answers may have changed, to ``on_members`` and ``on_rights``."""
        self._runtime.on_members()
        self.on_rights()

    # -- members -----------------------------------------------------------------------------------------------------

    @property
    def peers(self) -> Mapping[NodeId, Peer]:
        """All known members. It is the same object until one of them changes."""
        if self._peers is None:
            table, refusing, peers = self._runtime.stack.swim.table, self._runtime.refusing, {**self._last_peers}
            is_sorted = len(peers) == len(table)
            for id in table.changed | (refusing ^ self._last_refusing):
                if (each := table.get(id)) is None:
                    continue
                record, state = each.record, each.state.word
                is_sorted = is_sorted and id in peers and peers[id].name == record.name
                peers[id] = Peer(
                    id=id,
                    name=record.name,
                    state=state,
                    cause=each.cause,
                    since=each.since / SECOND,
                    incarnation=record.incarnation,
                    has_disk=record.durable,
                    version=record.version,
                    status=record.status,
                    has_ended=state == "left" or (state == "down" and each.cause == "closed" and id in refusing),
                    machine=record.machine,
                    keeping=record.keeping,
                )
            table.changed.clear()
            if not is_sorted:
                peers = {each.record.node: peers[each.record.node] for each in table.by_name()}
            self._peers, self._last_peers, self._last_refusing = peers, peers, {*refusing}
        return self._peers

    def shared_machines(self) -> dict[NodeId, str]:
        """See ``MemberTable.shared_machines``."""
        return self._runtime.stack.swim.table.shared_machines()

    def member(self, id: NodeId) -> Member | None:
        """One of ``node.members()``."""
        swim = self._runtime.stack.swim
        return None if (each := swim.table.get(id)) is None else member_of(swim.view(each))

    def name_of(self, member: NodeId) -> str:
        """Its name, also if this node knows it only from its disk. Otherwise its short id."""
        peer = self.peers.get(member)
        return self._runtime.spaces.quorum.remembered_name(member) if peer is None else peer.name

    def outdated_nodes(self) -> list[str]:
        """The names of the running nodes that are refused as members, because their protocol is too old."""
        return [record.name for record in self._runtime.stack.swim.outdated.running(self._env.mono())]

    def _forget_peers(self) -> None:
        self._peers = None

    def is_present(self, member: NodeId) -> bool:
        """Whether ``member`` is alive, or only suspected."""
        return self._runtime.stack.is_present(member)

    def is_linked(self, member: NodeId) -> bool:
        """Whether this node has a link to ``member``. Without one, other members relay what is sent to it."""
        return self._runtime.delivery.out.is_near(member)

    @property
    def has_audience(self) -> bool:
        """Whether a published message could reach a reader: another member is present, or this node subscribes."""
        others = (each for each in self.peers.values() if each.id != self.id)
        return self._runtime.topics.has_readers or any(each.is_present for each in others)

    def is_retired(self, member: NodeId) -> bool:
        """Whether ``member`` was retired or revoked, and has not returned."""
        return (self._runtime.spaces.is_retired(member) or self.is_revoked(member)) and not self.is_present(member)

    def is_revoked(self, member: NodeId) -> bool:
        """Whether an administrator has removed ``member`` for good."""
        return (trust := self._runtime.trust) is not None and trust.is_revoked(member)

    def voters(self) -> list[NodeId]:
        """The other members that count for ``space.confirm``, also those that this node knows only from its disk."""
        return self._runtime.spaces.quorum.counted()

    def may_return(self, member: NodeId) -> bool:
        """Whether ``member`` is one of the ``voters``, or has a disk and would be one if it had not left."""
        return self._runtime.spaces.quorum.may_return(member)

    def unheard(self) -> list[NodeId]:
        """The ``voters`` with a disk that are not in ``peers``: this node has not heard of them since it started."""
        return self._runtime.spaces.quorum.unheard()

    def votes(self, member: NodeId) -> bool:
        """False if its ``keeper=False`` has taken effect, also for a member that this node knows only from its disk."""
        return self._runtime.spaces.quorum.votes(member)

    def is_majority(self, members: Container[NodeId]) -> bool:
        """Whether these are a majority of the ``voters`` and this node, as for ``space.confirm``."""
        return not shortfall([self.id, *self.voters()], members, self.votes)

    def unheard_keepers(self) -> list[NodeId]:
        """The ``unheard`` members that may have tasks and blobs."""
        return [*filter(self.votes, self.unheard())]

    def missed_keepers(self) -> list[NodeId]:
        """On a node with a disk and ``keeper=False``: all keepers that it has known, unless one is present.

        They have handed nothing over to it, so it cannot take their absence for the end of their data.
        """
        me = self.peers[self.id]
        if not me.has_disk or me.is_keeper or any(peer.is_present and peer.is_keeper for peer in self.peers.values()):
            return []
        known = dict.fromkeys([*self.absences(), *self.former_disks()])
        return [member for member in known if self.votes(member) and self.may_keep(member)]

    def is_disk_low(self, more_bytes: int = 0) -> bool:
        """Whether this node's volume is almost full, or would be with ``more_bytes``."""
        space = disk_space(self._runtime.storage)
        return space is not None and space._replace(free=space.free - more_bytes).is_low

    def former_disks(self) -> dict[NodeId, str]:
        """The names of the members with a disk that no longer count and are not retired, over all runs of this node."""
        return self._runtime.spaces.quorum.former.names()

    def stopped_disks(self) -> list[NodeId]:
        """The members with a disk that have left, and are not retired."""
        return self._runtime.spaces.quorum.stopped_disks()

    def absences(self) -> dict[NodeId, float]:
        """The members with a disk that are down, or stopped together with this node, each with the seconds of its
        absence over all runs of this node."""
        return self._runtime.spaces.quorum.absences()

    def on_members(self, callback: Callable[[], object]) -> Callable[[], None]:
        """Call ``callback`` when ``peers`` or ``is_retired`` may have changed. It runs inside a step of the node, so it
        should only set a flag. Returns a function that ends this."""
        return self._runtime.on_members.add(callback)

    def hint(self, hint: Hint) -> None:
        """Dial addresses at which a node of this mesh may be. Those that never answer are given up."""
        self._runtime.hint(hint)

    def announce(self, status: Status) -> None:
        """Show ``status`` to all members, in ``Peer.status``. A node that is stopping stays so."""
        if status == "stopping":
            self._runtime.spaces.quorum.on_stopping()
        if self.peers[self.id].status != "stopping":
            self._runtime.feed(Announce(status))

    @property
    def can_write(self) -> bool:
        """False from a failed write to this node's disk until a later one succeeds."""
        return self.peers[self.id].status != "full" and self._runtime.spaces.journal.fault is None

    # -- joining -----------------------------------------------------------------------------------------------------

    async def wait_for(self, what: Awaited, space: str = "", timeout: float | None = None) -> None:
        """Wait while ``joining.awaits(what)``, for at most ``timeout`` seconds. Running out of time is no error.

        The wait for a "required member" includes that for a "first member", and lasts ``JOIN_S`` by default.
        Afterwards ``joining.misses_mesh()`` shows whether this node can answer for the mesh.
        """
        if what == "first member" and timeout is None:
            if self.joining.met_at is None:
                await self.search.finished()
        elif what == "required member" and timeout is None:
            deadline = self.clock() + JOIN_S
            await self.search.finished()
            await self.wait_for(what, timeout=deadline - self.clock())
        else:
            await wait_while(lambda: self.joining.awaits(what, self.title(space)), timeout)

    async def catch_up(self, space: str = "") -> None:
        """On a node that has just started, wait for the list of members and for their writes to ``space``.

        This ends at most 15 seconds after the node has met its mesh.
        """
        await self.wait_for("writes", space)


def _own(name: str, prefix: str) -> str:
    if not name.startswith(prefix):
        raise ValueError(f"the names of an extension begin with {prefix!r}: write {prefix + name!r}")
    return name

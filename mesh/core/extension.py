"""The interface between a node and its features: ``Extension`` is a feature, and ``Context`` is what it may use.

A feature that takes its clock, tasks, random numbers and storage from the context runs unchanged in the simulator.
``docs/guides/extensions.md`` has an example. ``mesh/extensions/__init__.py`` has the steps for a built-in feature.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, Self

from gossamer.mesh.base.dangers import Dangers
from gossamer.mesh.base.errors import Closed
from gossamer.mesh.base.messages import Note
from gossamer.mesh.base.uptime import uptime_ms
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.core.context_members import ContextMembers
from gossamer.mesh.core.context_members import Peer as Peer
from gossamer.mesh.core.context_rights import ContextRights
from gossamer.mesh.core.handles import OWN_SPACES
from gossamer.mesh.core.local_disk import LocalDisk
from gossamer.mesh.core.metrics import Metrics
from gossamer.mesh.core.node_metrics import declare_metrics, declare_queues
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.core.search import Search
from gossamer.mesh.messaging.calls.hooks import OWN
from gossamer.mesh.messaging.content.handler import RequestHandler
from gossamer.mesh.messaging.content.handler_tasks import TaskWork
from gossamer.mesh.messaging.content.spans import Spans, is_in_span, outside_spans
from gossamer.mesh.protocol.facts import Fact
from gossamer.mesh.protocol.joining import CATCH_UP_S as CATCH_UP_S
from gossamer.mesh.protocol.joining import JOIN_S as JOIN_S
from gossamer.mesh.protocol.joining import UNKNOWN_MEMBERS as UNKNOWN_MEMBERS
from gossamer.mesh.protocol.joining import UNREACHED as UNREACHED
from gossamer.mesh.protocol.joining import Awaited
from gossamer.mesh.protocol.record import PROTOCOL_VERSION as PROTOCOL_VERSION
from gossamer.mesh.protocol.record import RELEASE as RELEASE
from gossamer.mesh.state.disk.volume import CACHE_STORE as CACHE_STORE
from gossamer.mesh.state.space import Space
from gossamer.mesh.state.store import Store
from gossamer.mesh.trust.policy import Need
from gossamer.transport.base import MILLISECOND, SECOND, Hint, Link, Thread, Timer
from gossamer.transport.identity import NodeId
from gossamer.transport.offload import offloaded
from gossamer.transport.upkeep import skipped_ns

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode

log = logging.getLogger("gossamer.node")


type Spawn = Callable[[Coroutine[Any, Any, None], str], Any]
"""Runs a coroutine under a name until it ends or the node stops. What it returns has ``cancel()``."""


@dataclass(frozen=True, slots=True)
class Reports:
    """The additions of extensions to a node's reports: fields of the requests "status" and "invite", and rows of
    ``node.explain()``."""

    status: list[Callable[[], dict[str, Any]]] = field(default_factory=list)
    invite: list[Callable[[], dict[str, Any]]] = field(default_factory=list)
    explain: list[Callable[[], list[dict[str, Any]]]] = field(default_factory=list)


class StoredItem(NamedTuple):
    """Something of which a node has a copy, such as a task. A copy with a higher ``seq`` supersedes it.

    A backup needs it until the wall time ``until_ms``, or for ever if that is ``None``. ``closed_ms`` is the wall time
    of its last change, or ``None`` while it is still being written.
    """

    name: str
    seq: int
    until_ms: int | None
    closed_ms: int | None = None


class Extension:
    """A feature of a node. One object lives as long as the node, and is opened for each of its runs.

    If ``drain``, ``hand_over`` or ``close`` raises, the node logs that and continues. It cancels the first two if they
    run far beyond their time.

    Subclass it, and pass the class to ``Node(extensions=[…])``. The node creates it without arguments.

    Internal: ``control``, ``control_of``, ``within``.
    """

    # The modules whose ``ControlRequest`` classes the node answers. Give full names, unlike the targets of a manifest.
    control: ClassVar[tuple[str, ...]] = ()
    _loads: ClassVar[str] = ""  # the module of an extension that it loads on demand; that one is ordered next to it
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
        """Return this extension of ``node``. A missing one is created, and is opened if the node runs."""
        return node._extension(cls)

    def within(self, namespace: str) -> Self:
        """The instance that serves ``namespace``: see ``Context.within``."""
        return self.context.within(namespace).extension(type(self))

    @staticmethod
    def control_of(node: CoreNode) -> tuple[str, ...]:
        """The modules with the control requests of all extensions of ``node``."""
        return tuple([module for kind in node._extensions for module in kind.control])

    @property
    def context(self) -> Context:
        """The context of the current run. Raises ``Closed`` if the node is not running."""
        if self._context is None:
            raise Closed("this part of a node")
        return self._context

    def open(self, context: Context) -> None:
        """A run of the node begins: register handlers and callbacks, and declare metrics.

        The node has set ``self.context`` already, so an override need not call this method.
        """
        self._context = context

    def start(self) -> None:
        """All extensions are open, and the node is about to answer others: continue what an earlier run has stored."""

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to finish or hand over, so that a stop can skip ``drain`` and ``hand_over``."""
        return False

    @property
    def has_data(self) -> bool:
        """Whether it holds something that other members should get. If any extension does, a node that has just
        started meets its mesh before ``hand_over``."""
        return False

    async def drain(self, grace_s: float) -> None:
        """The node will stop: take no new work, and let running work finish within ``grace_s``."""

    async def _after_drain(self, grace_s: float) -> None:
        """Drain what the running work of other extensions has needed, within the rest of the grace period."""

    async def hand_over(self, deadline: float) -> None:
        """All extensions have drained: give what this node holds to other members, by ``deadline`` of the clock. The
        other extensions do so at the same time."""

    async def _release(self) -> bool:
        """Return whether other members now hold all that this node kept for the mesh.

        A node with ``keeper=False`` calls this repeatedly until it returns True.
        """
        return True

    async def _discard_deleted(self) -> list[str]:
        """Before an erasure, remove cached data that other members know to be deleted. Returns why some may remain."""
        return []

    async def _stored_items(self) -> AsyncGenerator[StoredItem]:
        """Yield what this node keeps for the mesh outside of spaces. By default that is nothing."""
        return
        yield

    def _items_at_stop(self, count: int) -> AsyncGenerator[StoredItem]:
        """Like ``_stored_items``, but called during the hand-over.

        Of the items that a backup needs, the caller keeps only the newest ``count``. An override may omit the others.
        """
        return self._stored_items()

    def _lacks_successor(self) -> bool:
        """Whether no member could take those items, even if a keeper stays. It is valid once they are listed."""
        return False

    def close(self) -> None:
        """The node ends, also after a start that failed. It cancels what ``Context.spawn`` has started."""
        self._context = None


class Context:
    """Clocks, tasks, random numbers, storage, requests, events, metrics and members of one run of a node, real or
    simulated. ``node`` is for what an extension does in the program's name, such as the call of an agent.

    ``id`` and ``config`` are those of the node. ``spawn(coroutine, name)`` runs a task until the node stops.
    ``metrics.counter(name, description)`` and ``metrics.gauge(name, description, read)`` declare metrics.

    Internal: ``accept_clients``, ``began``, ``dangers``, ``disk``, ``extension``, ``has_space``, ``heartbeat_clock``,
    ``hint``, ``identity``, ``is_congested``, ``is_linked``, ``is_partial``, ``joining``, ``joins``, ``left_behind``,
    ``listen``, ``members``, ``mesh``, ``namespace``, ``private``, ``progress``, ``renew_space``,
    ``reports``, ``require_current``, ``rights``, ``root``, ``search``, ``send``, ``skipped_s``, ``spans``,
    ``task_work``, ``title``, ``uptime_ms``, ``wait_for``, ``within``.
    """

    namespace: str | None = None  # the private one that it serves: see ``mesh/extensions/namespaces/context.py``

    def __init__(
        self, node: CoreNode, runtime: Runtime, config: NodeConfig, exits: AsyncExitStack, search: Search
    ) -> None:
        self._exits = exits  # unwound after all extensions have closed
        self._runtime = runtime
        self._env = runtime.env
        self.node = node
        self.config = config
        self.id = runtime.identity.id
        self.identity = runtime.identity
        self.mesh = runtime.mesh  # its name and keys
        self.spawn: Spawn = self._spawn
        self.began = self.clock()

        self.rights = ContextRights(runtime)
        self.members = ContextMembers(runtime, self.rights)
        runtime.on_members.add(self.members.invalidate)
        self.disk = LocalDisk(runtime, self.members)
        self.joining = runtime.joining
        self.progress = runtime.progress
        self.search = search
        self.joins = search.joins  # the arguments of the node show that other members exist

        self.metrics = Metrics()
        declare_metrics(self.metrics, runtime)
        declare_queues(self.metrics, runtime, config)
        self.reports = Reports()
        self.left_behind = runtime.left_behind  # what the stop could not hand over: see ``hand_over.py``

        self.root = self  # the context of the whole mesh
        self.private: dict[str, Context] = {}  # the contexts of the private namespaces that this node is in

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> Timer:
        # The task must not inherit the caller's span. Leaving a span costs as much as starting the task, so that is
        # done only if there is one.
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
        """Monotonic time that also counts while the machine is suspended. It does not begin with the node."""
        return uptime_ms(self._env)

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> Timer:
        """Call ``callback`` once, without a task. The extension cancels the timer when it closes."""
        return self._env.call_at(self._env.mono() + int(delay_s * SECOND), callback)

    def on_exit(self, release: Callable[[], Awaitable[None]]) -> None:
        """Await ``release`` after all extensions have closed, such as to end a connection. It must limit its time."""
        self._exits.push_async_callback(release)

    def rng(self, stream: str) -> Random:
        """Return the random generator named ``stream``. In the simulator, the seed determines its numbers."""
        return self._env.rng(stream)

    def entropy(self, size: int) -> bytes:
        """Random bytes that cannot be guessed."""
        return self._env.entropy(size)

    async def offload[T](self, work: Callable[[], T]) -> T:
        """The result of ``work``, which runs off the event loop and must be short."""
        return await offloaded(self._env, work)

    async def _offload_long[T](self, work: Callable[[], T]) -> T:
        """Like ``offload``, for work that waits for the disk. Checks of signatures do not queue behind it."""
        return await offloaded(self._env, work, Thread.LONG)

    @property
    def spans(self) -> Spans:
        """The recorder of this node's spans: ``with context.spans.span("verb", name):``."""
        spans = self.node._registry.hooks.spans
        assert spans is not None
        return spans

    @property
    def is_simulated(self) -> bool:
        """Whether the node runs in a simulated world, from which nothing may reach the real one."""
        from gossamer.transport.system_env import SystemEnv

        return not isinstance(self._env, SystemEnv)

    def emit(self, event: Fact) -> None:
        """Log an event, and pass it to ``node.events()`` and the observers."""
        self._runtime.emit(event)

    def _stop_logging(self, kind: type[Fact]) -> None:
        """Keep this node's events of one kind out of the log. Observers and metrics still receive them."""
        self._runtime.facts.unlogged.add(kind.name)

    def observe(self, callback: Callable[[Fact], None]) -> Callable[[], None]:
        """Like ``node.observe``. In ``open``, it first passes the events since the node began to start."""
        for event in [*(self._runtime.facts.early or ())]:
            callback(event)
        return self.node.observe(callback)

    # -- storage and requests, under names that programs do not see ---------------------------------------------------

    def store(self, name: str) -> Store:
        """A key-value store on this node's disk. Its name begins with "mesh."."""
        return self.node.store(self.title(_own(name, OWN_SPACES)))

    def space(self, name: str) -> Space:
        """Shared state that ``node.spaces()`` does not list. Its name begins with "mesh."."""
        self._runtime.spaces.dangers.own_spaces.add(_own(name, OWN_SPACES))
        return self.node.space(self.title(name))

    async def renew_space(self, name: str) -> None:
        """Drop a ``space`` of this extension, which programs cannot do. Raises what ``node.drop_space`` raises."""
        await self._runtime.spaces.opened.renew(self.title(name))

    @property
    def dangers(self) -> Dangers:
        """Checks and records the operations that destroy data or override a safeguard."""
        return self._runtime.spaces.dangers

    def has_space(self, name: str) -> bool:
        """Whether this node has that space. ``space`` would create it."""
        return self.title(name) in self._runtime.spaces.names

    def is_partial(self, name: str) -> bool:
        """Whether that space is on some members only. Any other node has to open it to get it."""
        return self._runtime.spaces.is_partial(self.title(name))

    def title(self, name: str) -> str:
        """Return the full name of a ``space`` or a ``store``. In a private namespace, it begins with the namespace."""
        return name if self.namespace is None else f"{self.namespace}/{name}"

    def serve(self, name: str, handler: RequestHandler, *, timeout: float | None = None) -> None:
        """Answer requests, as ``node.on`` does. The name begins with "mesh/". ``node.instrument`` skips them. In a
        mesh with invitations the sender needs the role writer, unless a manifest of gossamer declares another."""
        self.node.on(self._hidden(name), timeout=timeout)(handler)

    def extend_handler(self, until: float) -> None:
        """Move the time limit of the request handler that calls this to the event loop time ``until``."""
        self._runtime.delivery.tasks.extend(until)

    @property
    def task_work(self) -> TaskWork:
        """The work on this node for the requests of tasks. Add to it what outlives a handler."""
        return self._runtime.delivery.tasks.task_work

    def request(self, to: NodeId, name: str, body: Any = None, *, timeout: float | None) -> Coroutine[Any, Any, Any]:
        """Send a request to the handler that a member has passed to ``serve``. Raises what ``node.request`` raises."""
        return self.node.request(to, self._hidden(name), body, timeout=timeout)

    def stream(self, to: NodeId, name: str, body: Any) -> AsyncGenerator[Any]:
        """Like ``request``, for a handler that is an async generator."""
        return self.node.stream(to, self._hidden(name), body)

    def _hidden(self, name: str) -> str:
        self.node._registry.hooks.hide(_own(name, OWN))
        return name

    def listen(self, name: str, callback: Callable[[NodeId, bytes], object]) -> None:
        """Pass the sender and the body of each ``send`` to ``callback``. It runs inside a step of the node."""
        self._runtime.delivery.listeners[_own(name, OWN)] = callback

    def send(self, to: NodeId, name: str, body: bytes) -> bool:
        """Queue at most 256 KiB for the ``listen`` callback of a member, without waiting.

        The message may be lost, or arrive out of order. Without a link, other members relay it, and a link is opened if
        there is a free slot. Returns False if it was certainly not sent.
        """
        out = self._runtime.delivery.out
        out.link_soon(to)
        return out.try_send(to, Note(name, body))

    def accept_clients(self, on_link: Callable[[Link], None]) -> None:
        """Pass the link of each client that has proven the secret to ``on_link``, which has to close it."""
        self._runtime.dialer.on_client = on_link

    def is_linked(self, member: NodeId) -> bool:
        """Whether this node has a link to ``member``. Without one, other members relay what is sent to it."""
        return self._runtime.delivery.out.is_near(member)

    def is_congested(self, member: NodeId) -> bool:
        """Whether relayed messages to or from ``member`` are held up on their way."""
        return self._runtime.delivery.out.retransmission.is_congested(member)

    def hint(self, hint: Hint) -> None:
        """Dial addresses at which a node of this mesh may be. Those that never answer are given up."""
        self._runtime.hint(hint)

    # -- private namespaces ------------------------------------------------------------------------------------------

    def extension[E: Extension](self, kind: type[E]) -> E:
        """Return the instance of an extension that runs on this context."""
        return kind.of(self.node)

    def _own_extensions(self) -> list[Extension]:
        """Return the extensions that run on this context."""
        return [*self.node._extensions.values()]

    def within(self, namespace: str) -> Context:
        """Return the context that serves ``namespace``.

        Raises ``AccessDenied`` unless both this node and the caller for which it acts may read the namespace.
        """
        guard = self.rights.guard
        if guard is None or not self.rights.is_private(namespace):
            return self.root
        for who in (guard.actor, self.id):
            guard.require(Need("namespace", namespace, access="read"), who)
        if namespace not in self.private:
            raise Closed(f"the namespace {namespace!r}")
        return self.private[namespace]

    def require_current(self, namespace: str | None) -> None:
        """Check that a handle in ``namespace``, which is bound to this context, may still be used.

        Raises ``AccessDenied`` on a node outside the namespace, and ``Closed`` if another context serves it now.
        """
        if self.namespace is not None and self.within(self.namespace) is not self:
            raise Closed(f"this handle in {self.namespace!r}", "access was withdrawn meanwhile: get a new handle")
        if namespace is not None and self.within(namespace) is not self:
            raise Closed(f"this handle in {namespace!r}", "the namespace has become private: get a new handle")

    # -- members -----------------------------------------------------------------------------------------------------

    @property
    def peers(self) -> Mapping[NodeId, Peer]:
        """All known members, including this node and those that are down or have left.

        Check ``is_present`` before you send to one. The mapping is the same object until a member changes.
        """
        return self.members.peers

    def is_present(self, member: NodeId) -> bool:
        """Whether ``member`` is alive, or only suspected."""
        return self._runtime.stack.is_present(member)

    def may_return(self, member: NodeId) -> bool:
        """Whether ``member`` counts for ``space.confirm``, or has a disk and would count if it had not left."""
        return self._runtime.spaces.quorum.may_return(member)

    def outdated_nodes(self) -> list[str]:
        """Return the names of the running nodes that are refused as members, because their protocol is too old."""
        return [record.name for record in self._runtime.stack.swim.outdated.running(self._env.mono())]

    def on_members(self, callback: Callable[[], object]) -> Callable[[], None]:
        """Call ``callback`` when ``peers`` may have changed, or a member was retired. Returns a function to end this.

        The callback runs inside a step of the node, so it should only set a flag.
        """
        return self._runtime.on_members.add(callback)

    # -- joining -----------------------------------------------------------------------------------------------------

    async def wait_for(self, what: Awaited, space: str = "", timeout: float | None = None) -> None:
        """Wait while ``joining.awaits(what)``, for at most ``timeout`` seconds. Running out of time is not an error.

        The wait for a "required member" includes that for a "first member", and lasts ``JOIN_S`` by default.
        Afterwards ``joining.misses_mesh()`` shows whether this node can answer for the mesh.
        """
        if what == "required member" and timeout is None:
            deadline = self.clock() + JOIN_S
            await self.wait_for("first member")
            timeout = deadline - self.clock()
        await self.progress.wait_until(lambda: not self.joining.awaits(what, self.title(space)), timeout)

    async def catch_up(self, space: str = "") -> None:
        """On a node that has just started, wait for the list of members and for their writes to ``space``.

        This ends at most 15 seconds after the node has met its mesh.
        """
        await self.wait_for("writes", space)


def _own(name: str, prefix: str) -> str:
    if not name.startswith(prefix):
        raise ValueError(f"this extension's names must begin with {prefix!r}: write {prefix + name!r}")
    return name


def open_extension(extension: Extension, context: Context) -> None:
    Extension.open(extension, context)  # in case the subclass does not call ``super().open``
    extension.open(context)


def close_extension(extension: Extension) -> None:
    try:
        extension.close()
    except Exception:
        log.exception("%s.close failed; shutdown continues", type(extension).__name__)
    Extension.close(extension)

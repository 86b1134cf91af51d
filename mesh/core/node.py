"""``CoreNode``: the arguments, start and stop of a node, and its extensions."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import inspect
import logging
from collections.abc import Callable, Coroutine, Iterable, Sequence
from datetime import timedelta
from functools import partial
from itertools import islice
from os import PathLike
from pathlib import Path
from types import TracebackType
from typing import Any, ClassVar, Self, TypeVar, cast

from mesh.base.durations import to_seconds
from mesh.base.errors import AnotherLoop, Closed, StorageInUse
from mesh.base.loggers import enable_loggers
from mesh.base.machines import check_machine, machine_from
from mesh.base.own_loop import check_home
from mesh.base.secret_file import given_secret
from mesh.base.simulated_process import SIMULATED, suite_of
from mesh.core import data_in_use
from mesh.core.admission import OtherMeshId
from mesh.core.config import DEFAULT, NodeConfig, Profile, with_profile
from mesh.core.enrolment import enrol, is_enrolled
from mesh.core.extension import Context, Extension
from mesh.core.hand_over import report
from mesh.core.handles import SharedState
from mesh.core.listening import is_listening_at, listen
from mesh.core.membership import Membership
from mesh.core.messenger import Messenger
from mesh.core.release import Release, keeping_at_start
from mesh.core.runtime import Runtime
from mesh.core.search import Search
from mesh.messaging.content.received import Message, at_work, handling
from mesh.messaging.content.spans import Spans, outside_spans
from mesh.protocol.joining import DISCOVERY_S, JoinState
from mesh.state.disk.memory import UncheckedDamage, open_storage
from mesh.state.disk.restore_mark import open_mark
from mesh.state.replica.secret_change import META, NODE_NAME, belong, name_of
from mesh.transport.address import (
    ALL_INTERFACES,
    is_loopback,
    join_address,
    read_address,
    read_addresses,
    split_address,
)
from mesh.transport.base import SECOND, Announcement, Discovery, Env, HasRound, Hint, Listener, Put, Storage, Thread
from mesh.transport.discovery.bootstrap import Bootstrap
from mesh.transport.identity import Identity, Mesh, NodeId, verify
from mesh.transport.mesh_keys import admission, undo_code_page
from mesh.transport.offload import offloaded
from mesh.transport.upkeep import Upkeep
from mesh.trust.invite import Invite

DEFAULT_MESH = type("str", (str,), {})("default")  # equal to the name, and distinct from one that was given
SCOUT = b"scout"  # the purpose under which discovery's datagrams are signed
LOOPBACK = "127.0.0.1"
KNOWN = "known"  # a table: where others were reached
SEEDS = b"seeds"  # in ``META``: the addresses at which this node has joined
SLEPT_NS = 5 * SECOND  # wall time that passed beside monotonic time: the machine slept, or its clock was set
KNOWN_MAX = 256  # peers remembered for the next start
ADMISSION_S = 3.0  # a newly invited node waits this long for the answer of a member whose address it was given
HAND_OVER_S = 60.0  # at most, after the grace period; it ends sooner when nothing moves
OVERDUE_S = 12.0  # a hand-over is cancelled this long after its deadline; its last request may take 10 s

log = logging.getLogger("gossamer.node")

E = TypeVar("E", bound=Extension)
LookUp = Callable[[Env, str, Callable[[Hint], None]], Coroutine[None, None, None]]


class CoreNode(SharedState, Messenger, Membership):
    """The base class of ``Node``, without agents and tasks. Where a signature names it, pass a ``Node``."""

    _EXTENSIONS: ClassVar[tuple[type[Extension], ...]] = ()  # opened at each start, since other nodes may ask them

    def __init__(
        self,
        name: str | None = None,
        *,
        mesh: str = DEFAULT_MESH,
        secret: str | bytes | None = None,
        open: bool = False,
        listen: str | None = None,
        bootstrap: str | Iterable[str] = (),
        discovery: bool | Discovery | Iterable[bool | Discovery] = True,
        data: str | PathLike[str] | None = None,
        config: NodeConfig | None = None,
        env: Env | None = None,
        secret_file: str | PathLike[str] | None = None,
        invite: str | None = None,
        alone: bool = True,
        profile: Profile = "default",
        machine: str | None = None,
        keeper: bool = True,
    ) -> None:
        secret = given_secret(secret, secret_file)
        if secret is None and invite is None and not open:
            secret = getattr(env, "default_secret", None)  # the nodes that a simulated world spawns share one
        for what, given, kinds in (
            ("name", name, (str,)), ("mesh", mesh, (str,)), ("secret", secret, (str, bytes)),
            ("listen", listen, (str,)), ("data", data, (str, PathLike)), ("config", config, (NodeConfig,)),
            ("invite", invite, (str,)),
        ):  # fmt: skip
            if not isinstance(given, kinds) and (given is not None or what == "mesh"):
                wanted = " or ".join(each.__name__ for each in kinds)
                raise TypeError(f"{what} must be {wanted}, not {type(given).__name__}")
        for what, flag in (("alone", alone), ("keeper", keeper)):
            if not isinstance(flag, bool):
                raise TypeError(f"{what} must be bool, not {type(flag).__name__}")
        check_machine(machine)
        if secret is not None and open:
            raise ValueError("secret=… and open=True cannot be combined")
        self._invite = None if invite is None else Invite.parse(invite, suite_of(env))
        self._is_invited = invite is not None  # or its data directory is, which the start shows
        if self._invite is not None:
            if open:
                raise ValueError("invite=… and open=True cannot be combined")
            self._invite.check_mesh(None if mesh is DEFAULT_MESH else mesh)
            mesh = self._invite.mesh
            if not self._invite.is_for_replicas:
                name = name or self._invite.invitation.name
        if isinstance(secret, str):
            secret = undo_code_page(secret).encode()
        if secret is not None and not (secret := secret.strip()):
            raise ValueError("the secret is empty: make one with 'gossamer secret > FILE'")
        if listen is not None:
            listen = read_address(listen)
            if secret is None and invite is None and not open and not is_loopback(listen):
                raise ValueError(
                    f"listening at {listen} without a secret would admit anyone: "
                    "give secret=…, or open=True to allow that"
                )
        if isinstance(data, str) and not data.strip():
            raise ValueError("data is empty: name a directory, or leave it out to keep everything in memory")
        self._given_name = name
        self._mesh_name, self._secret, self._open = mesh, secret, open
        self._listen_at = listen
        self._bootstrap = read_addresses(bootstrap)
        ways = [*discovery] if isinstance(discovery, Iterable) else [discovery]
        self._own_discoveries = [_checked(each) for each in ways if not isinstance(each, int | None)]
        self._discover = any(each for each in ways if isinstance(each, int))
        self._joins = bool(self._bootstrap or self._own_discoveries)  # also with a registry
        self._look_ups: list[LookUp] = []  # one for each registry
        self._may_be_alone = alone
        self._machine = machine
        self._is_keeper = keeper
        self._advertised: tuple[tuple[str, int], ...] = ()
        self._data = None if data is None else str(Path(data).expanduser())
        self._profile = profile
        self._config = with_profile(config or DEFAULT, profile)
        Messenger.__init__(self)
        Membership.__init__(self, self._config.events_max)
        self._given_env = env
        self._env: Env | None = None  # while it runs, and before and after that as long as it is under way
        self._opened: contextlib.AsyncExitStack | None = None  # what stop() closes, in reverse order
        self._under_way: asyncio.Event | None = None  # a start, or a stop; set at its end
        self._starting: asyncio.Timeout | None = None  # what calls off the start that is under way
        self._known: list[Put] = []  # as last written down
        self._seeds: list[str] = []  # the same
        self._storage: Storage | None = None
        self._runtime: Runtime | None = None
        self._listener: Listener | None = None
        self._id: NodeId | None = None
        self._context: Context | None = None
        self._extensions: dict[type[Extension], Extension] = {each: each() for each in self._EXTENSIONS}

    # -- life ------------------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, wrong: BaseException | None,
                        trace: TracebackType | None) -> None:  # fmt: skip
        await self.stop()

    async def start(self) -> None:
        """Open the data directory, listen, and search for other nodes. ``async with`` does this.

        If a ``stop`` is running, this waits for it. If the start is cancelled, or the node is stopped meanwhile (this
        then raises ``Closed``), nothing is left running.
        """
        if self._env is not None:
            check_home(self._env, "node.start()")
        while self._under_way is not None and self._starting is None:
            await self._under_way.wait()
        if self._env is not None:
            raise RuntimeError("this node is already running")
        enable_loggers()
        self._env = env = self._given_env or system_env(tune_interpreter=self._config.tune_interpreter)
        self._under_way, self._starting = asyncio.Event(), asyncio.timeout(None)
        self._show_to_simulator(has_started=False)
        try:
            async with self._starting as called_off, contextlib.AsyncExitStack() as opened:
                if env is not self._given_env:
                    opened.push_async_callback(env.close)
                with outside_spans():
                    await self._start_in_mesh(env, opened)
                self._opened = opened.pop_all()
        except TimeoutError:
            if called_off.expired():
                raise Closed("node.start()", "the node was stopped while it was starting") from None
            raise
        finally:
            self._settle()
        self._show_to_simulator(has_started=True)

    def _show_to_simulator(self, *, has_started: bool) -> None:
        if (simulated := SIMULATED.get()) is not None:
            simulated.on_node(self, has_started=has_started)

    def _settle(self) -> None:
        """A start or a stop is over: those who wait for that go on."""
        if self._opened is None:
            self._env = None
        if self._under_way is not None:
            self._under_way.set()
        self._under_way = self._starting = None

    async def _start_in_mesh(self, env: Env, opened: contextlib.AsyncExitStack) -> None:
        """A node that is invited to a mesh which once had a secret learns its id from a member, and starts again.

        So does one that meets a broken page in its state.
        """
        attempt = await opened.enter_async_context(contextlib.AsyncExitStack())
        try:
            await self._start(env, attempt)
        except OtherMeshId as other:
            await attempt.aclose()
            self._early.clear()
            await self._start(env, attempt, other.mesh_id)
        except UncheckedDamage:
            await attempt.aclose()
            self._early.clear()
            await self._start(env, attempt)

    async def _start(self, env: Env, opened: contextlib.AsyncExitStack, learned_id: bytes = b"") -> None:
        """Open one thing after another; what was opened closes in the reverse order, also when a later one fails."""
        self._storage = None
        opened.push_async_callback(offloaded, env, self._close_storage, Thread.DISK)  # behind what is being written
        storage = await offloaded(env, partial(self._open_storage, env), Thread.DISK)
        if self._mesh_name is DEFAULT_MESH:
            self._mesh_name = name_of(storage) or DEFAULT_MESH
        mesh = await offloaded(env, partial(admission, self._mesh_name, secret=self._secret, open=self._secret is None))
        identity = Identity(env.load_seed(self._data), env.suite)
        self._id = identity.id
        trust = None
        if self._invite is not None or is_enrolled(storage):
            read = partial(enrol, env, storage, identity, mesh, self._invite, self._data or "", learned_id)
            mesh, trust = await offloaded(env, read, Thread.DISK)
            name = trust.invitation_of(identity.id).node_name(self._given_name or identity.id.short)
            if name != (self._given_name or name) and not trust.standings[identity.id].is_replica:
                log.warning("this node is called %r, as its invitation says, and not %r", name, self._given_name)
            self._given_name, self._is_invited = name, True
        await offloaded(env, partial(belong, storage, identity, mesh, self._data or "", env.entropy), Thread.DISK)
        incarnation = int.from_bytes(storage.get(META, b"incarnation") or b"\0", "big") + 1
        raw_name = self.name.encode(errors="replace")
        storage.commit([(META, b"incarnation", incarnation.to_bytes(8, "big")), (META, NODE_NAME, raw_name)])
        keeping = keeping_at_start(storage, is_keeper=self._is_keeper, is_first_start=incarnation == 1)
        restore = open_mark(storage, env)
        is_copy = restore is not None and restore.is_copy
        if is_copy:
            self._stay_alone()
        self._registry.hooks.spans = Spans(env.mono, env.now, env.rng("spans"), self._config.spans_bytes_max)
        runtime = Runtime(
            env, identity, mesh, storage, self._config, name=self.name, incarnation=incarnation,
            durable=self._data is not None, on_fact=self._tell, dropped=self._dropped,
            registry=self._registry, trust=trust, may_be_alone=self._may_be_alone, restore=restore,
            machine=self._machine or machine_from(_machine_ids(env), mesh.id), keeping=keeping,
        )  # fmt: skip
        opened.callback(report, runtime.left_behind)
        opened.push_async_callback(runtime.close, leave=False)
        await runtime.open()
        listener = self._listener = await listen(
            env.transport, runtime.dialer.accept, address=self._listen_at, port=self._config.port,
            host=LOOPBACK if self.is_loopback_only else ALL_INTERFACES,
        )  # fmt: skip
        opened.push_async_callback(listener.close)
        if not listener.addresses:
            raise OSError(errno.ENETDOWN, "no network interface of this machine is up, not even loopback (lo)")
        runtime.start(self._for_members(listener.addresses))
        known = [] if is_copy else self._recall(storage)
        await self._find(opened, env, mesh, identity, runtime, known)
        opened.push_async_callback(runtime.close)  # says goodbye, before the slow farewells of discovery
        if runtime.admission is not None:
            discovery_s = max(DISCOVERY_S, self._round_left_s()) if known or len(self._sources) > 1 else 0.0
            wait_s = ADMISSION_S if self._bootstrap else discovery_s
            with contextlib.ExitStack() as joining:
                # Extensions start later, and a new replica has to learn before that whether it is one too many.
                if self._look_ups and runtime.admission.is_new_replica and not is_copy:
                    wait_s = ADMISSION_S
                    for look_up in self._look_ups:
                        joining.callback(env.spawn(look_up(env, mesh.name, runtime.hint), "look-up").cancel)
                await runtime.admission.join(self.name, wait_s, may_restart=not learned_id)
            if self._bootstrap and (left_s := runtime.admission.arrival_left_s()) is not None and left_s > 0:
                log.warning("no member has accepted this node's invitation yet; it expires in %.1f h", left_s / 3600)
        if (runtime.spaces.logs.has_log_of(runtime.identity.id) or runtime.trust) and (known or self._bootstrap):
            # A restored backup that wrote at once would sign a second history of its log, and lose both.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._config.startup_peer_wait_s):
                    await runtime.links.compared.wait()
        if runtime.trust is not None and runtime.dialer.links:
            # The statements come first on a link. Agents must not start before they tell which namespaces are private.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(ADMISSION_S):
                    await runtime.links.compared.wait()
        opened.callback(env.spawn(self._watch_addresses(env, listener, runtime), "addresses").cancel)
        exits = await opened.enter_async_context(contextlib.AsyncExitStack())
        opened.callback(self._end, runtime)
        self._runtime = runtime
        search = Search(
            runtime,
            discovers=self._discover or bool(known),
            joins=self._joins or not self._may_be_alone,
            round_left_s=self._round_left_s,
        )
        exits.callback(search.close)
        self._context = Context(self, runtime, self._config, exits, search)
        self._context.metrics.queue(
            "events",
            "items",
            "Unread events of one `node.events()`. At the limit the oldest are dropped.",
            self._events_fill,
        )
        extensions = [*self._extensions.values()]
        for each in extensions:
            _open(each, self._context)
        for each in extensions:
            each.start()
        if not self._is_keeper:
            release = Release(self._context, runtime, lambda: [*self._extensions.values()])
            exits.callback(self._context.spawn(release.run(), "release").cancel)
        runtime.facts.early = None
        runtime.delivery.begun.set()

    def _stay_alone(self) -> None:
        """A copy is often started with the arguments of its original. It neither searches nor announces itself."""
        self._bootstrap = read_addresses(())
        self._own_discoveries = []
        self._discover = self._joins = False
        self._may_be_alone = True

    def _end(self, runtime: Runtime) -> None:
        """Close the extensions. From here on calls raise ``Closed``, and readers end."""
        for each in reversed([*self._extensions.values()]):
            _close(each)
        self._remember(runtime)
        runtime.delivery.out.is_draining = True
        self._runtime = self._listener = self._context = None
        self._end_readers()

    async def stop(self, grace: float | timedelta | None = None) -> None:
        """Leave the mesh: other members see ``left``, all writes are on disk, and links, port and data directory are
        released.

        Running steps of tasks and blocks of locks first get ``grace`` seconds to finish (default: ``config.grace_s``,
        10). Then tasks, blobs and quota rights are handed over to the members that stay.

        Everyone who calls this waits until that is done; repeated calls are safe. A handler of the node may call it,
        and continues afterwards: its caller gets ``AnswerLost``, and a durable message counts as handled. A start that
        is running is cancelled. In a child process after ``fork()`` it does nothing. Raises ``AnotherLoop`` and
        ``AnotherThread``, which say what happened to the node.
        """
        if self._env is None or self._env.elsewhere() == "process":
            return
        if self._env.elsewhere() == "closed loop":
            self._abandon()
            raise AnotherLoop("node.stop()", is_closed=True)
        check_home(self._env, "node.stop()")
        if self._starting is not None:
            called_off, self._starting = self._starting, None
            called_off.reschedule(0)
        if self._under_way is not None:
            await self._under_way.wait()
        opened, self._opened = self._opened, None
        if opened is None:
            return
        self._env.release(asyncio.current_task())  # a callback that stops the node must not be cancelled by that
        if (handler := at_work.get()) is not None:
            self._env.release(handler)
            if self._runtime is not None and isinstance(letter := handling.get(), Message):
                self._runtime.delivery.inbox.settle(letter.id)
        self._under_way = asyncio.Event()
        try:
            async with opened:
                await self._hand_over(self._config.grace_s if grace is None else to_seconds(grace))
        finally:
            self._settle()

    async def _hand_over(self, grace_s: float) -> None:
        """The node is about to stop, and still answers: let running work finish, and give what it holds to the members
        that stay. All extensions drain at the same time, and then all hand over: the slowest may need the whole period,
        and a service manager waits for each period only once."""
        assert self._context is not None
        grace_ends = self._context.clock() + grace_s
        busy = [each for each in reversed(self._extensions.values()) if not each.is_idle]
        await asyncio.gather(*(_contained(each, each.drain, grace_s, within_s=grace_s + HAND_OVER_S) for each in busy))
        for extension in [*self._extensions.values()]:
            await extension._after_drain(grace_ends - self._context.clock())
        deadline = self._context.clock() + HAND_OVER_S
        if self._context.joining.awaits("writes") and any(map(_has_data, self._extensions.values())):
            await self._context.catch_up()  # else it would take itself for the last member
        limit_s = deadline - self._context.clock() + OVERDUE_S
        busy = [each for each in self._extensions.values() if not each.is_idle]
        await asyncio.gather(*(_contained(each, each.hand_over, deadline, within_s=limit_s) for each in busy))

    def _extension(self, kind: type[E]) -> E:
        """See ``Extension.of``."""
        found = self._extensions.get(kind)
        if found is None:
            # A subclass stands in for its base, since a second instance would replace its handlers.
            found = next((other for other in self._extensions.values() if isinstance(other, kind)), None)
        if found is None:
            found = kind()
            if self._context is not None:
                try:
                    _open(found, self._context)
                    found.start()
                except BaseException:
                    _close(found)
                    raise
            self._insert(found)
        return cast(E, found)

    def _insert(self, extension: Extension) -> None:
        """Add it after its loader, or else last. So the order of a stop does not depend on when it was loaded."""
        kind = type(extension)
        ordered = {}
        for other_kind, other in self._extensions.items():
            ordered[other_kind] = other
            if other._loads == kind.__module__:
                ordered[kind] = extension
        ordered.setdefault(kind, extension)
        self._extensions = ordered

    def _use(self, kind: type[E], what: str) -> E:
        """That extension, for the public call ``what``. Raises ``Closed``, ``AnotherLoop`` and ``AnotherThread``."""
        self._running(what)
        return self._extension(kind)

    def _abandon(self) -> None:
        """Its loop is closed, so nothing of it can end in order: let go of what it has open."""
        from mesh.transport.system_env import SystemEnv

        assert isinstance(self._env, SystemEnv)  # no other env has a loop that closes
        self._env.abandon()
        self._close_storage()
        self._runtime = self._listener = self._context = self._opened = None
        self._settle()

    def _open_storage(self, env: Env) -> Storage:
        try:
            self._storage = env.open_storage(self._data)
        except StorageInUse as error:
            if self._data is not None and (cause := data_in_use.likely_cause(self._data)):
                raise StorageInUse(f"{error}. {cause}") from None
            raise
        is_real = env is not self._given_env and SIMULATED.get() is None
        if self._data is not None and is_real:
            data_in_use.register(self._data, self)
        return self._storage

    def _close_storage(self) -> None:
        if self._storage is not None:
            data_in_use.unregister(self)
            self._storage.close()

    async def _find(
        self, opened: contextlib.AsyncExitStack, env: Env, mesh: Mesh, identity: Identity, runtime: Runtime,
        known: list[tuple[NodeId | None, list[str]]],
    ) -> None:  # fmt: skip
        self._sources = [Bootstrap(self._bootstrap, known), *self._own_discoveries]
        if self._discover:
            self._sources += env.discoveries()
        # A newly invited node knows the charter, and not yet the id of a mesh that began with a secret.
        ids = [mesh.id] if runtime.trust is None else [*dict.fromkeys((mesh.id, runtime.trust.id))]
        announcement = Announcement(
            mesh_tag=mesh.tag,
            node=identity.id,
            port=int(self.addresses[0].rpartition(":")[2]),
            sign=partial(identity.sign, SCOUT, mesh.id if mesh.proof_key else ids[-1]),
            verify=lambda node, datagram, signature: any(
                verify(env.suite, node, SCOUT, each, datagram, signature) for each in ids
            ),
            loopback_only=self.is_loopback_only,
            size=lambda: runtime.stack.overlay.size,
            is_linked=lambda node: node in runtime.neighbours,
            interval_s=self._config.discovery_interval_s,
            listens_at=partial(is_listening_at, self._listen_at, self.addresses),
        )
        for source in self._sources:
            await source.start(announcement, runtime.hint)
            opened.push_async_callback(source.stop)

    def _round_left_s(self) -> float:
        return max((source.round_left_s() for source in self._sources if isinstance(source, HasRound)), default=0.0)

    def _for_members(self, listening: tuple[str, ...]) -> tuple[str, ...]:
        """The addresses that other members receive: those to advertise, else those at which this node listens."""
        own_port = split_address(listening[0])[1] if listening else 0
        return tuple(join_address(host, port or own_port) for host, port in self._advertised) or listening

    async def _watch_addresses(self, env: Env, listener: Listener, runtime: Runtime) -> None:
        """Tell the others when this host's addresses change, and look around again: another Wi-Fi, sleep, resume. And
        store the known members, which it needs after a power cut."""
        seen, ahead = listener.addresses, env.now() - env.mono()
        version = 0
        while True:
            with Upkeep():
                await env.sleep(self._config.addresses_interval_s)
            addresses, was_ahead = listener.addresses, ahead
            ahead = env.now() - env.mono()  # monotonic time stands still while the machine sleeps
            if addresses != seen or ahead - was_ahead > SLEPT_NS:
                seen = addresses
                runtime.start(self._for_members(addresses))
                for source in self._sources:
                    source.rescan()
            if version != runtime.stack.members_version:
                version = runtime.stack.members_version
                self._remember(runtime)

    def _recall(self, storage: Storage) -> list[tuple[NodeId | None, list[str]]]:
        """What ``_remember`` has stored. Addresses that are given now replace those of an earlier start."""
        self._seeds = (storage.get(META, SEEDS) or b"").decode().split()
        seeds = [] if self._joins else [(None, [address]) for address in self._seeds]
        members = [(NodeId(key), value.decode().split("\n")) for key, value in storage.scan(KNOWN, b"")]
        return [*seeds, *members]

    def _remember_seeds(self, runtime: Runtime) -> None:
        """Keep the given addresses that have led to the mesh. A member that has left is not dialled, but its address
        is: a hub cannot dial the members behind NAT when it returns."""
        proven = {*self._seeds, *runtime.dialer.seeds()}
        seeds = [address for address in self._bootstrap if address in proven]
        if seeds and seeds != self._seeds and self._data is not None:
            self._seeds = seeds
            runtime.spaces.keep([(META, SEEDS, "\n".join(seeds).encode())], [])

    def _remember(self, runtime: Runtime) -> None:
        """Keep where the members were reached, for the next start. Who is alone keeps those it knew last."""
        self._remember_seeds(runtime)
        present = (each.record for each in runtime.stack.swim.table.by_name() if each.state.is_present)
        others = islice((each for each in present if each.node != self._id and each.addresses), KNOWN_MAX)
        known = [(KNOWN, bytes(each.node), "\n".join(each.addresses).encode()) for each in others]
        if not known:
            ended = runtime.stack.swim.table.left_for_good()
            known = [(table, node, addresses) for table, node, addresses in self._known if node not in ended]
        if known != self._known and self._data is not None:
            self._known = known
            runtime.spaces.keep(known, [(KNOWN, b"", b"\xff" * 33)])

    def _running(self, what: str) -> Runtime:
        if self._runtime is None:
            raise Closed(what)
        if self._runtime.env.elsewhere():
            check_home(self._runtime.env, what)
        return self._runtime

    def __repr__(self) -> str:
        if self._runtime is None:
            return f"<Node {self.name!r}, not running>"
        alive = sum(each.state == "alive" for each in self._runtime.stack.members())
        return f"<Node {self.name!r} ({self.id.short}) of the mesh {self._mesh_name!r}, {alive} alive>"

    # -- who it is ------------------------------------------------------------------------------------------------

    @property
    def id(self) -> NodeId:
        """The public key of this node. ``str(node.id)`` is its text form."""
        if self._id is None:
            raise Closed("node.id")
        return self._id

    @property
    def name(self) -> str:
        """The name of this node."""
        if self._given_name is None:
            from mesh.transport.system import host_name  # late, as the whole system is (``system_env``)

            self._given_name = host_name()
        return self._given_name

    def sign_token(self, token: str) -> bytes:
        """This node's Ed25519 signature of ``HEADER.PAYLOAD`` (a JWS, RFC 7515), which programs outside of the mesh can
        check with ``node.id``."""
        return self._running("node.sign_token()").identity.sign_token(token)

    @property
    def mesh_name(self) -> str:
        """The name of the mesh that this node belongs to."""
        return self._mesh_name

    @property
    def _expects_members(self) -> bool:
        return self._joins or self._secret is not None or self._is_invited or not self._may_be_alone

    @property
    def join_state(self) -> JoinState:
        """How this node stands to its mesh. Local reads and writes work in every state.

        - ``searching``: it has just started, and discovery or a first connection is under way, for at most 10 s.
        - ``syncing``: it has met a member, and fetches what that had then.
        - ``joined``: it has that, and another member is present.
        - ``alone``: there is no sign of a mesh, so it is a mesh of one.
        - ``unreached``: there is such a sign, and no other member is present.
        """
        return self._running("node.join_state").joining.state

    @property
    def is_loopback_only(self) -> bool:
        """Whether only programs on this machine can reach this node: it has no secret, is not open, and listens on
        loopback."""
        if self._listen_at is not None:
            return is_loopback(self._listen_at)
        return self._secret is None and not self._open and not self._is_invited

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses at which this node listens, as ``bootstrap`` of another node accepts them. With ``advertise``,
        ``members()`` has those that it gives to others."""
        if self._listener is None:
            raise Closed("node.addresses")
        return self._listener.addresses


def _machine_ids(env: Env) -> Sequence[str]:
    """A program's own ``Env`` may lack the method."""
    return env.machine_ids() if hasattr(env, "machine_ids") else ()


def _checked(discovery: Any) -> Discovery:
    if missing := [each for each in ("name", "start", "rescan", "explain", "stop") if not hasattr(discovery, each)]:
        raise TypeError(
            f"discovery must be True, False or a Discovery, and {type(discovery).__name__} has no {missing[0]!r}. "
            "Give addresses and registries as bootstrap=[…]"
        )
    return cast(Discovery, discovery)


def system_env(*, tune_interpreter: bool = False) -> Env:
    """The real world, imported when first used: it brings aiohttp. On a simulated machine, that machine."""
    if (simulated := SIMULATED.get()) is not None:
        return simulated.new_env()
    from mesh.transport.system_env import SystemEnv

    return SystemEnv(open_storage, tune_interpreter=tune_interpreter)


async def _contained(
    extension: Extension, phase: Callable[[float], Coroutine[Any, Any, None]], argument: float, *, within_s: float
) -> None:
    """Run one phase of a stop. An extension that fails or hangs in it is logged, and does not hold up the others."""

    async def run() -> None:
        result = phase(argument)
        if inspect.isawaitable(result):  # a phase with nothing to await may be a plain function
            await result

    name = f"{type(extension).__name__}.{phase.__name__}"
    task = asyncio.ensure_future(run())
    try:
        await asyncio.wait([task], timeout=within_s)
    finally:
        is_late = task.cancel()  # it is not awaited again, since it may ignore this
    if is_late:
        log.error("%s was cancelled after %g s; the node stops all the same", name, within_s)
    elif task.cancelled() or task.exception() is not None:
        error = None if task.cancelled() else task.exception()
        log.error("%s failed; the node stops all the same", name, exc_info=error)


def _has_data(extension: Extension) -> bool:
    try:
        return extension.has_data
    except Exception:
        log.exception("%s.has_data failed; the node stops all the same", type(extension).__name__)
        return True


def _open(extension: Extension, context: Context) -> None:
    Extension.open(extension, context)  # its ``context`` works also if it does not call ``super().open``
    extension.open(context)


def _close(extension: Extension) -> None:
    try:
        extension.close()
    except Exception:
        log.exception("%s.close failed; the node stops all the same", type(extension).__name__)
    Extension.close(extension)

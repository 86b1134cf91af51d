"""The spaces that the program has open: opens, closes and drops them by name, and waits for the mesh."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping

from gossamer.mesh.base.callbacks import log as logger
from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.base.errors import (
    Closed,
    MeshError,
    NotConfirmed,
    NotHandedOver,
    SpaceNotReady,
    TooManySpaces,
    read_only_clone,
)
from gossamer.mesh.base.first_use import BEHIND
from gossamer.mesh.base.messages import REPLICAS_MAX
from gossamer.mesh.protocol.effects import TRANSIENT
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.protocol.joining import RECORD_S, UNREACHED, Awaited
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.base.unfinished_fetches import store_ready, was_any_ready, was_ready
from gossamer.mesh.state.holders.directory import may_be_partial
from gossamer.mesh.state.holders.holders import STAY_NS, Holders
from gossamer.mesh.state.members.confirm import Confirmations
from gossamer.mesh.state.members.damage import Damage
from gossamer.mesh.state.members.decisions import SPACE as DECISIONS
from gossamer.mesh.state.members.decisions import Decisions
from gossamer.mesh.state.members.pending import PendingWrites
from gossamer.mesh.state.members.quorum import LEVELS, Quorum
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.state.space import READY_S, Space
from gossamer.transport.base import SECOND, StorageFault
from gossamer.transport.frame import STREAM_BYTES_MAX
from gossamer.transport.identity import Origin

BORROW_S = 8.0  # a command waits this long for a partial space: less than its caller waits for the answer
FOREVER_S = 10 * 365 * 24 * 3600  # stands for "no timeout", so that every wait has a deadline

type ReadDisks = Callable[[str, int, Callable[[], object]], Awaitable[None]]


def _check_name(name: str) -> None:
    if isinstance(name, str) and 0 < len(name.encode()) <= STREAM_BYTES_MAX and not name.startswith(TRANSIENT):
        _, generation = read_stream(name)
        if not generation:
            return
    raise ValueError(
        f"a space's name must have 1 to {STREAM_BYTES_MAX} bytes and no NUL in front or before a number, got {name!r}"
    )


class OpenSpaces:
    """Keeps one ``Space`` for each open name, and implements the ``Replication`` interface for it.

    ``open_replica`` finds or creates the replica of a stream, and returns None if there are too many.
    """

    def __init__(
        self,
        services: Services,
        replicas: Mapping[str, Replica],
        open_replica: Callable[[str], Replica | None],
        holders: Holders,
        decisions: Decisions,
        quorum: Quorum,
        confirmations: Confirmations,
        damage: Damage,
    ) -> None:
        self._services = services
        self._replicas = replicas
        self._open_replica = open_replica
        self._holders = holders
        self._audience = holders.audience
        self._holdings = holders.holdings
        self._decisions = decisions
        self._quorum = quorum
        self._confirmations = confirmations
        self.pending = PendingWrites(services, confirmations)
        self._damage = damage
        self._spaces: dict[str, Space] = {}
        self._has_logged_early_export = False
        self._has_logged_offline = False
        self.has_caught_up = False  # ``catch_up_all`` has returned
        self._closing: set[str] = set()  # names whose ``close`` waits to learn whether they are partial
        self._asked: dict[str, int] = {}  # the ``replicas`` with which the program has opened a name
        self._awaited: list[Space] = []  # their ``ready`` waits for the first news of the mesh
        self._read_disks: ReadDisks
        if services.trust is not None:
            services.trust.on_presumed_revoked.add(self._end_denied_watches)

    def __contains__(self, name: str) -> bool:
        return name in self._spaces

    # -- opening -------------------------------------------------------------------------------------------------------

    def space(self, name: str, replicas: int | None = None) -> Space:
        """Open the space ``name``. It returns the same object for as long as the space is open.

        Raises ``TooManySpaces``, ``ValueError`` for an invalid name, and ``StorageFault`` if the disk cannot be read.
        """
        space = self._spaces.get(name)
        self._closing.discard(name)
        if space is None or replicas is not None:
            _check_name(name)
            stream = self._decisions.generations.stream_of(name)
            if replicas is not None:
                self._check_replicas(name, stream, replicas)
                if not self._audience.may_keep(self._services.identity.id, name):
                    replicas = None  # only a writer makes a space partial
            replica = self._open_replica(stream)
            if replica is None:
                raise TooManySpaces(name, self._services.config.spaces_max)
            if replicas is not None or stream in self._holdings:
                holding = self._holders.limit(replica, replicas or 1)
                holding.use()
                holding.is_open = True
            if replicas is not None:
                self._asked[name] = max(replicas, self._asked.get(name, 1))
            if space is None:
                space = self._spaces[name] = Space(replica, self)
                if may_be_partial(stream):  # extensions do their own waiting for the mesh's spaces
                    BEHIND[id(space._doc)] = space
        return space

    def in_use(self, name: str) -> Space | None:
        """Return a space that is open. Any thread may ask."""
        return self._spaces.get(name)

    def stays(self, space: Space) -> bool:
        """Whether this node keeps its copy of ``space`` although no request uses it."""
        replica = space._replica
        if replica.name not in self._audience.partial or self._audience.fixed(replica.name) is not None:
            return True
        holding = self._holders.limit(replica, 1)
        return holding.is_open or self._services.identity.id in holding.keepers

    def is_behind(self, name: str) -> bool:
        """Whether a blocking call to this space would first catch up. Any thread may ask."""
        space = self._spaces.get(name)
        return space is None or id(space._doc) in BEHIND

    def _end_denied_watches(self) -> None:
        """End the watches of the spaces that this node may not read any more."""
        for replica in self._replicas.values():
            if denial := replica.read_denial():
                replica.watches.fail(denial)
                replica.indexes.end_live_queries(denial)

    def _check_replicas(self, name: str, stream: str, replicas: int) -> None:
        if not isinstance(replicas, int) or isinstance(replicas, bool):
            raise TypeError(f"replicas must be an int, such as 3, or None, got {replicas!r}")
        if not 1 <= replicas <= REPLICAS_MAX:
            raise ValueError(f"replicas must be 1 to {REPLICAS_MAX}, or None for all members, got {replicas}")
        if not may_be_partial(stream):
            raise ValueError(f"every member needs the space {name!r}: omit replicas, or choose another name")

    def held(self, name: str) -> Space | None:
        """Return this node's copy of a space, if it has one, without opening it."""
        replica = self._replicas.get(self._decisions.generations.stream_of(name))
        return None if replica is None else Space(replica, self)

    @contextlib.asynccontextmanager
    async def borrowed(self, name: str) -> AsyncIterator[Space]:
        """Provide a space for one command. A partial one is fetched first, and does not stay open."""
        stream = self._decisions.generations.stream_of(name)
        replica = self._open_replica(stream) if stream in self._audience.partial else None
        if replica is None or self._audience.fixed(stream) is not None:
            yield self.space(name)
            return
        holding = self._holders.limit(replica, 1)
        holding.use()
        holding.borrowers += 1
        try:
            await self._holders.ready(replica, self._deadline(BORROW_S))
            yield Space(replica, self)
        finally:
            holding.borrowers -= 1
            holding.stays_until = self._services.env.mono() + STAY_NS
            holding.wake()

    # -- waiting and closing -------------------------------------------------------------------------------------------

    def _deadline(self, timeout_s: float | None) -> int:
        return self._services.env.mono() + int((FOREVER_S if timeout_s is None else timeout_s) * SECOND)

    def read_disks_with(self, wait: ReadDisks) -> None:
        """``wait(name, disks, check_open)`` returns when this node has what that many disks have of a space."""
        self._read_disks = wait

    async def _fetch_from_disks(self, space: Space, disks: int, timeout_s: float | None) -> None:
        self._awaited.append(space)
        try:
            async with asyncio.timeout(timeout_s):
                await self._read_disks(space.name, disks, lambda: space._replica.writer.check_open())
        except TimeoutError:
            error = SpaceNotReady(space.name, self._quorum.missed_disks(), self._quorum.name_of)
            error.args = (
                f"space {space.name!r} is not ready, and may lack values: disks={disks} needs members with a data "
                "directory on that many machines, and too few have delivered it. Start one, or wait again",
            )
            raise self._holders.explained(error, space._replica.name) from None
        finally:
            self._awaited.remove(space)

    async def ready(self, space: Space, timeout_s: float | None, disks: int = 0) -> None:
        deadline = self._deadline(timeout_s)
        network = self._services.network

        def knows_drops() -> bool:
            self._decisions.apply_new()
            space._replica.writer.check_open()
            is_coming = network.lacks(DECISIONS) or network.announcers(DECISIONS, self._quorum.may_deliver)
            return not self._holders.awaits_directory() and not is_coming

        # This node's own disk counts as one.
        if disks > self._services.has_disk:
            await self._fetch_from_disks(space, disks, timeout_s)
        if network.joining.awaits("directory") and not space._replica.doc.clock:
            # The mesh may have dropped this space. If so, ``dropping`` switches it to the present generation.
            self._awaited.append(space)
            try:
                await self._holders.until(lambda: bool(space._replica.doc.clock) or knows_drops(), deadline)
            finally:
                self._awaited.remove(space)
        await self._holders.ready(space._replica, deadline)
        self._mark_ready(space._replica)
        self._warn_if_empty(space._replica)
        if network.joining.misses_mesh():
            self._warn_of_local_data(space)

    async def catch_up(self, space: Space, *, is_for_client: bool) -> None:
        """Wait before the first use of ``space``, so that the caller does not take a missing value for an absent one.

        Unlike ``ready``, this lets a node that reaches no member go on with its own data soon. But a client knows
        nothing of its member's state, so it gets that only from a directory that has been ready, and may be alone.
        """
        joining = self._services.network.joining
        awaited = self._awaited_at_first_use()
        works_offline = awaited == "latest writes" and joining.may_be_alone
        if is_for_client and (not works_offline or space._replica.name in self._holdings):
            await self.ready(space, READY_S)
            return

        def is_over() -> bool:
            self._decisions.apply_new()
            return self._is_closed(space) or not joining.awaits(awaited, space._replica.name)

        deadline = self._deadline(READY_S)
        self._awaited.append(space)
        try:
            await self._holders.until(is_over, self._deadline(None))
        finally:
            self._awaited.remove(space)
        if self._is_closed(space):
            return  # the call itself reports that
        replica = space._replica
        is_first_fetch = replica.name in self._holdings or not was_ready(self._services.storage, replica.name)
        has_member = joining.state in ("syncing", "joined")
        if (is_first_fetch and has_member) or self.has_only_part(replica) or self.awaits_repair(replica):
            await self.ready(space, max(0, deadline - self._services.env.mono()) / SECOND)
        elif joining.may_be_alone:
            self._mark_ready(replica)
            if joining.misses_mesh():
                self._warn_of_local_data(space)

    async def catch_up_all(self) -> None:
        """Wait before a first call that may use any space. This opens none, and ends after ``CATCH_UP_S`` of a join."""
        joining = self._services.network.joining
        awaited = self._awaited_at_first_use()

        def is_over() -> bool:
            return self._services.journal.is_closed or not joining.awaits(awaited, None)

        await self._holders.until(is_over, self._deadline(None))
        self.has_caught_up = True

    def _awaited_at_first_use(self) -> Awaited:
        return "latest writes" if self._services.has_disk and was_any_ready(self._services.storage) else "writes"

    def _is_closed(self, space: Space) -> bool:
        return space._replica.writer.is_closed or self._services.journal.is_closed

    def _warn_of_local_data(self, space: Space) -> None:
        if not self._has_logged_offline:
            self._has_logged_offline = True
            logger.warning("space %r has only this node's local data, since %s", space.name, UNREACHED)

    def _warn_if_empty(self, replica: Replica) -> None:
        holding = self._holdings.get(replica.name)
        if holding is not None and not holding.has_warned_empty and (warning := self.why_empty(replica)):
            holding.has_warned_empty = True
            logger.warning("%s", warning)

    def why_empty(self, replica: Replica) -> str | None:
        return self._holders.offline_sources.warning_for(replica)

    def _mark_ready(self, replica: Replica) -> None:
        """Record once that an ordinary space was ready. A partial or private one asks its holders at each start."""
        services = self._services
        if replica.has_ready_mark or not services.has_disk or replica.name in self._holdings:
            return
        replica.has_ready_mark = True
        if not was_ready(services.storage, replica.name):
            store_ready(services.journal, replica.name)

    def follow_pending(self, replica: Replica) -> None:
        self.pending.follow(replica)

    def awaits_repair(self, replica: Replica) -> bool:
        return self._holders.awaits_repair(replica)

    def awaits_fetch(self, replica: Replica) -> bool:
        """Whether this is a space with ``replicas`` that has not been fetched since it was opened."""
        holding = self._holdings.get(replica.name)
        return holding is not None and not holding.is_ready

    def has_only_part(self, replica: Replica) -> bool:
        return self._holders.has_only_part(replica.name)

    def has_lost_data(self, replica: Replica) -> bool:
        return self._damage.affects(replica.title)

    def check_fetched(self, replica: Replica) -> None:
        """Raise or warn if the space is not fetched yet.

        An early export lacks values, and an early restore doubles the counts and elements that arrive later.
        """
        remedy = "wait for `space.ready()` before an export or a restore"
        joining = self._services.network.joining
        holding = self._holdings.get(replica.name)
        if holding is not None and not holding.is_ready:
            error = SpaceNotReady(replica.title, holding.awaited())
            error.args = (f"space {replica.title!r} is not fetched yet: {remedy}",)
            raise joining.explained(error)
        has_mesh = bool(self._services.network.table.others) or joining.awaits("connection")
        is_early = joining.misses_mesh() or (has_mesh and joining.awaits("writes", replica.name))
        if is_early and not self._has_logged_early_export:
            self._has_logged_early_export = True
            logger.warning("space %r may lack values, as this node has not joined its mesh: %s", replica.title, remedy)

    async def release(self, space: Space, replica: Replica, timeout_s: float | None) -> None:
        """Implement ``Space.close``: hand over a partial space, and only flush any other."""
        if replica.writer.is_closed:
            return
        replica.writer.check_home()
        deadline = self._deadline(timeout_s)
        if self._holders.may_turn_partial(replica.name) and not await self._may_close(replica, deadline):
            if space._replica is not replica:
                await self.release(space, space._replica, (deadline - self._services.env.mono()) / SECOND)
            return
        holding = self._holdings.get(replica.name) if self._audience.fixed(replica.name) is None else None
        if holding is not None and holding.replica is replica and self._spaces.get(replica.title, space) is space:
            self._spaces.pop(replica.title, None)
            space._end_catch_up()
            self._asked.pop(replica.title, None)
            replica.watches.end()
            replica.indexes.end_live_queries()
            await self._holders.release(holding, deadline)
        else:
            await replica.writer.flush()

    async def _may_close(self, replica: Replica, deadline_ns: int) -> bool:
        """Wait to learn whether the space is partial. Returns ``False`` if it was reopened or closed meanwhile."""
        name = replica.title
        writer = replica.writer
        network = self._services.network
        self._closing.add(name)
        await writer.flush()
        has_written = writer.has_written

        def is_done() -> bool:
            return writer.is_closed or name not in self._closing or not self._holders.may_turn_partial(replica.name)

        is_known = await self._holders.until(is_done, deadline_ns)
        if has_written:
            writer.check_open()
            if not is_known and (network.table.others or network.joining.awaits("connection")):
                raise NotHandedOver(name, [], has_disk=replica not in self._holders.only_here())
        return name in self._closing and not writer.is_closed

    async def confirm(self, replica: Replica, level: str, timeout_s: float | None, disks: int = 0) -> None:
        await replica.writer.flush()
        own = self._services.identity.id
        logs = [log for log in replica.logs.values() if log.slot.origin.node == own and log.saved.seq]
        if level not in LEVELS:
            raise ValueError(f"the level of confirm() must be one of {', '.join(map(repr, LEVELS))}, not {level!r}")
        deadline = self._deadline(timeout_s)
        network = self._services.network
        joining = network.joining

        def is_in_doubt() -> bool:
            """Whether the known members may be only a part of the mesh."""
            replica.writer.check_open()
            return joining.awaits("writes") or self._is_stranded(replica, logs)

        def is_settled() -> bool:
            """Whether no write may still move to another log. A member may report a log, but have another history."""
            return not (logs and replica.state.backup.disputed) and replica.state.forks.attempt is None

        async def ask_members() -> None:
            for log in logs:  # usually one; there are more after a restored backup or a failed commit
                await self._confirmations.confirm(log, level, deadline, disks)
            if not is_settled() and not await self._holders.until(is_settled, deadline):
                raise self._confirmations.failure_alone(replica.title, level, is_syncing=True)

        was_new = joining.awaits("writes")
        if (level == "all" or not network.table.others) and joining.awaits("member record"):
            await self._holders.until(
                lambda: not joining.awaits("member record"), min(deadline, self._deadline(RECORD_S))
            )
        try:
            await ask_members()
            # A node that is still joining may have counted too few members. It asks again once it knows the mesh.
            while logs and level != "one" and (was_new or self._is_stranded(replica, logs)):
                was_new = False
                is_sure = await self._holders.until(lambda: not is_in_doubt(), deadline)
                if not is_sure and (joining.awaits("connection") or self._is_stranded(replica, logs)):
                    raise self._confirmations.failure_alone(replica.title, level)
                if not is_sure and network.table.others:
                    raise self._confirmations.failure_alone(replica.title, level, is_syncing=True)
                await ask_members()
        except NotConfirmed as error:
            raise joining.explained(error) from None
        if self._services.is_clone():  # a clone that knows no member has just confirmed its writes alone
            raise read_only_clone(replica.title)

    async def confirm_received(
        self, replica: Replica, actor: str, level: str, timeout_s: float | None, disks: int
    ) -> None:
        """Like ``confirm``, for what this node has received from ``actor``, through which a client has written."""
        origin = Origin.parse(actor)
        log = replica.logs.get(origin)
        if log is None or origin.node == self._services.identity.id:
            return
        await replica.flush()
        if level != "one" or disks:  # else this node is that one other member
            await self._confirmations.confirm(log, level, self._deadline(timeout_s), disks)

    def _is_stranded(self, replica: Replica, logs: list[Log]) -> bool:
        """Whether this node needs the mesh or a member with a disk to confirm ``logs``, and does not reach it."""
        network = self._services.network
        if not may_be_partial(replica.name) or (self._services.has_disk and network.joining.may_be_alone):
            return False
        misses_mesh = network.joining.misses_mesh() or self._holders.misses_insiders(replica.name)
        misses_disks = bool(self._confirmations.awaited_disks())
        return (misses_mesh or misses_disks) and not self._confirmations.has_left_with(logs)

    # -- dropping ------------------------------------------------------------------------------------------------------

    async def drop(self, name: str) -> bool:
        """Delete the space ``name`` on all members. Returns ``False`` if there is no such space.

        Raises what a write raises, ``SpaceNotReady``, and ``ValueError`` for a space that cannot be dropped.
        """
        danger = await self.danger_of_drop(name)
        if danger is None:
            return False
        self._services.dangers.begin(danger)
        await self._decisions.drop(name)
        return True

    async def renew(self, name: str) -> None:
        """Drop a space for the extension that owns it, which will write its content again."""
        if await self._can_drop(name):
            await self._decisions.drop(name)

    async def danger_of_drop(self, name: str) -> Danger | None:
        """Describe what a drop would lose, or return ``None`` if there is no such space. Raises as ``drop`` does."""
        self._services.dangers.protect(name)
        if not await self._can_drop(name):
            return None
        space = self.held(name)
        count = "" if space is None else f" ({len(space._doc.live_keys())} at its top level)"
        return Danger("space.dropped", {"space": name}, [f"all members lose all keys of the space {name!r}{count}"])

    async def _can_drop(self, name: str) -> bool:
        await self._learn_of(name)
        stream = self._decisions.generations.stream_of(name)
        if stream not in self._replicas and stream not in self._audience.partial:
            return False
        rights = self._services.rights
        me = self._services.identity.id
        if rights is not None and not rights.writes(me, name):
            raise rights.denial(me, name)
        return True

    async def _learn_of(self, name: str) -> None:
        """Wait until this node knows whether the mesh has the space ``name``, and how often that was dropped."""
        network = self._services.network

        def is_known() -> bool:
            if self._services.journal.is_closed:
                raise Closed("node.drop_space()")
            if network.joining.awaits("required member"):
                return False
            if not network.table.others:
                return not network.joining.awaits("writes")
            self._decisions.apply_new()
            stream = self._decisions.generations.stream_of(name)
            is_coming = stream not in self._replicas and network.lacks(stream)
            return not network.joining.awaits("directory") and not network.lacks(DECISIONS) and not is_coming

        if not await self._holders.until(is_known, self._deadline(BORROW_S)):
            raise network.joining.explained(SpaceNotReady(name, []))

    @contextlib.contextmanager
    def dropping(self, name: str) -> Iterator[bool]:
        """Enclose the removal of the dropped space ``name``, and yield whether to notify the program.

        A space that was opened before the drop was known, and is unused, silently continues with the next generation.
        """
        space = self._spaces.pop(name, None)
        replicas = self._asked.pop(name, None)
        unused = None
        if space is not None and self._is_outdated(space):
            replica = space._replica
            if replica.writer.has_written:
                logger.warning(
                    "space %r was dropped before this node met the mesh, so its writes to it are lost. "
                    "Wait for `space.ready()` before you write",
                    name,
                )
            elif not (replica.doc.clock or replica.watches or replica.writer.open_transaction):
                unused = None if replica.indexes.has_live_queries else space
        yield unused is None
        if unused is not None:
            with contextlib.suppress(MeshError, StorageFault, ValueError):  # its use then raises ``SpaceDropped``
                unused._continue_with(self.space(name, replicas)._replica)
                self._spaces[name] = unused

    def _is_outdated(self, space: Space) -> bool:
        """Whether ``space`` was opened before this node met the mesh, which had dropped it."""
        replica = space._replica
        network = self._services.network
        is_early = space in self._awaited or (bool(network.table.others) and network.joining.awaits("directory"))
        return is_early and may_be_partial(replica.name) and self._decisions.generations.is_over(replica.name)

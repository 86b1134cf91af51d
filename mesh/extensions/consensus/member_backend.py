"""A member's ``Backend``: routes each call to the Raft voters or to etcd, whichever the mesh uses now."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import ExitStack, aclosing, suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.dangers import Danger, broken_lock
from gossamer.mesh.base.errors import Closed, MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.consensus.agreement import moving
from gossamer.mesh.extensions.consensus.base.backend import (
    PAGE_ENTRIES_MAX,
    TIMEOUT_S,
    Backend,
    Changes,
    Outcome,
    Page,
    Range,
    Transaction,
)
from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused, NoQuorum
from gossamer.mesh.extensions.consensus.base.names import CHOICES
from gossamer.mesh.extensions.consensus.base.rights import VOTE, WRITE_KEYS
from gossamer.mesh.extensions.consensus.choices import VOTERS, Choices
from gossamer.mesh.extensions.consensus.extension import ConsensusExtension
from gossamer.mesh.extensions.consensus.recipes.values import decode_value
from gossamer.transport.upkeep import Upkeep

if TYPE_CHECKING:
    from gossamer.mesh.extensions.consensus.etcd.backend import EtcdBackend
    from gossamer.mesh.extensions.consensus.etcd_access import InheritedEtcd, OwnEtcd

RECORD_AGAIN_S = 0.25  # doubles after each attempt
RECORD_AGAIN_S_MAX = 60.0
USE = "`gossamer consensus use etcd` on a member that was given the right URL, or `gossamer consensus use voters`"
RESET = "etcd was emptied or restored, so it has lost keys and locks, and fencing tokens can repeat"
AFTER_RESET = "reset the highest token that each guarded resource has seen, and restart the nodes"

log = escaping_logger("gossamer.consensus")


class MemberBackend(Backend):
    """Chooses the store for each call. Only the code of the store in use is imported."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._consensus = ConsensusExtension.of(context.node)
        self._choices = Choices(context)
        self._access: OwnEtcd | InheritedEtcd | None = None
        self._has_caught_up = False
        self._revisions: dict[EtcdBackend, int] = {}  # the highest one of the etcd that is in use
        self._was_reset = False
        self._consensus.identify = self._check_id

    # -- choosing

    @cached_property
    def _voters(self) -> Backend:
        from gossamer.mesh.extensions.consensus.embedded.backend import EmbeddedBackend

        return EmbeddedBackend(self._consensus.group)

    @property
    def remembers_ids(self) -> bool:
        return self._consensus.uses_voters

    def _etcd_access(self) -> OwnEtcd | InheritedEtcd:
        """Return the access to etcd, after the checks that etcd cannot make: for backup copies and revocations."""
        context = self._context
        if context.disk.is_copy:
            raise ConsensusRefused("this node is a copy from a backup, and does not use etcd. Ask a member of the mesh")
        if context.rights.guard is not None:
            context.rights.guard.require_member("use locks or keys")
        if self._access is None:
            from gossamer.mesh.extensions.consensus.etcd_access import InheritedEtcd, OwnEtcd

            url = self._consensus.url
            self._access = (
                InheritedEtcd(context) if url is None else OwnEtcd(context, url, self._consensus.groups, self._on_reset)
            )
        return self._access

    async def _etcd(self, timeout: float) -> EtcdBackend:
        stores = self._consensus.stores()
        if len(stores) > 1:
            listed = " and ".join(map(self._choices.describe, sorted(stores)))
            raise ConsensusRefused(
                f"this mesh uses both {listed}, so a lock could have two holders. Keep one with {USE}"
            )
        return await self._etcd_access().backend_for(stores, timeout)

    async def _check_id(self) -> str:
        from gossamer.mesh.extensions.consensus.etcd_access import OwnEtcd

        access = self._etcd_access()
        assert isinstance(access, OwnEtcd)
        return await access.check_id()

    def _on_reset(self) -> None:
        if not self._was_reset:
            log.warning("%s: %s", RESET, AFTER_RESET)
        self._was_reset = True

    def _check_revision(self, etcd: EtcdBackend, revision: int, earlier: int) -> None:
        """Detect a revision below ``earlier``, which was seen before the call: concurrent calls end in any order."""
        if revision < earlier:
            self._on_reset()
        self._revisions = {etcd: max(revision, self._revisions.get(etcd, 0))}

    async def _return_to_voters(self, timeout: float) -> None:
        """Former voters continue if the members that brought the etcd run without it, but not if they are only off."""
        consensus = self._consensus
        has_no_url = consensus.url is None and not consensus.inherited
        if has_no_url and not consensus.uses_voters and consensus.is_bootstrapped:
            await self._context.wait_for("writes", CHOICES, timeout)
            present = {peer.name for peer in self._context.peers.values() if peer.is_present}
            locations = [location for store in consensus.stores() for location in self._choices.locations(store)]
            if all(location.member in present for location in locations):
                await consensus.leave_etcd(timeout)

    async def _catch_up(self, timeout: float) -> None:
        """A node that has just started learns first what its mesh uses."""

        def is_early() -> bool:
            consensus = self._consensus
            is_known = consensus.stores() or (consensus.url is None and consensus.is_bootstrapped)
            return not is_known and self._context.joining.awaits("writes", CHOICES)

        if not self._has_caught_up:
            await self._context.progress.wait_until(lambda: not is_early(), timeout)
            self._has_caught_up = True  # etcd works without the mesh, so renewals must not wait again

    async def _run[T](
        self, call: Callable[[Backend, float], Awaitable[T]], timeout: float, *, writes: bool = True
    ) -> T:
        began = self._context.clock()

        def time_left() -> float:
            return max(timeout / 4, timeout - (self._context.clock() - began))

        await self._catch_up(timeout / 2)
        await self._return_to_voters(timeout / 4)
        if self._consensus.uses_voters:
            try:
                return await call(self._voters, time_left())
            except NoQuorum as error:
                if error.may_take_effect or self._consensus.uses_voters:  # else the record has arrived meanwhile
                    raise
        access = self._etcd_access()
        if writes and self._consensus.url is None:
            self._context.rights.require(WRITE_KEYS)  # it has no account in etcd that would decide this
        try:
            etcd = await self._etcd(time_left())
            if self._consensus.url is None:
                self._consensus.inherited = self._consensus.stores()
            earlier = self._revisions.get(etcd, 0)
            result = await call(etcd, time_left())
        except NoQuorum:
            access.on_outage()
            raise
        if isinstance(result, Outcome):  # a read may be stale
            self._check_revision(etcd, result.revision, earlier)
        return result

    async def record(self) -> None:
        """Record or compare this node's URL without waiting for a call, so that other members can inherit it."""
        await self._context.catch_up(CHOICES)
        pause_s = RECORD_AGAIN_S
        has_warned = False
        while True:
            try:
                with suppress(NoQuorum):
                    await self._etcd(TIMEOUT_S)
                    if self._consensus.stores():
                        return
            except Closed:
                return
            except MeshError as error:
                # The other members may be about to restart with this URL, or with none.
                if not has_warned:
                    log.warning("locks and keys cannot be used: %s", error)
                has_warned = True
            with Upkeep():
                await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, RECORD_AGAIN_S_MAX)

    def danger_of_move(self, target: str) -> Danger:
        """Describe the risks of a move to ``target``, "etcd" or "voters". Raises ``ConsensusRefused``."""
        from gossamer.mesh.extensions.consensus.etcd.url import EtcdUrl

        if target != VOTERS:
            if self._consensus.url is None:
                raise ConsensusRefused("this node has no etcd URL. Choose a node that runs with `--consensus URL`")
            target = EtcdUrl.parse(self._consensus.url).public
        present = " and ".join(map(self._choices.describe, sorted(self._consensus.stores() or {VOTERS})))
        return moving(present, target)

    async def move(self, target: str, timeout: float) -> None:
        """Make the voters, or this node's etcd, the store of the mesh."""
        from gossamer.mesh.extensions.consensus.etcd_access import OwnEtcd

        self._context.rights.require(VOTE)
        await self._context.catch_up(CHOICES)
        self._context.dangers.begin(self.danger_of_move(target))
        if target == VOTERS:
            self._choices.choose(VOTERS, ())
        else:
            access = self._etcd_access()
            assert isinstance(access, OwnEtcd)
            await access.choose(timeout)
        await self._context.space(CHOICES).flush()

    async def etcd_status(self, timeout: float) -> dict[str, Any]:
        """Like ``EtcdBackend.status``. There are no endpoints if this node may not use them."""
        from gossamer.mesh.extensions.consensus.etcd_access import OwnEtcd

        try:
            backend = await self._etcd(timeout)
        except MeshError as error:
            if not (isinstance(error, NoQuorum) and isinstance(self._access, OwnEtcd)):
                return {"endpoints": [], "prefix": "", "problem": str(error)}
            backend = self._access.backend
        status = await backend.status(timeout=timeout)
        if isinstance(self._access, OwnEtcd) and not status["problem"]:
            await self._access.check_id(timeout)
        return status | {"reset": [RESET, AFTER_RESET]} if self._was_reset else status

    # -- the calls

    async def read(
        self, keys: Range, *, limit: int = PAGE_ENTRIES_MAX, revision: int = 0, stale: bool = False, timeout: float
    ) -> Page:
        def read(backend: Backend, left: float) -> Awaitable[Page]:
            return backend.read(keys, limit=limit, revision=revision, stale=stale, timeout=left)

        return await self._run(read, timeout, writes=False)

    async def transact(self, transaction: Transaction, *, timeout: float) -> Outcome:
        return await self._run(lambda backend, left: backend.transact(transaction, timeout=left), timeout)

    async def grant(self, lease: int, ttl_s: float, *, timeout: float) -> None:
        await self._run(lambda backend, left: backend.grant(lease, ttl_s, timeout=left), timeout)

    async def keep_alive(self, lease: int, *, key: bytes = b"", timeout: float) -> None:
        await self._run(lambda backend, left: backend.keep_alive(lease, key=key, timeout=left), timeout)

    async def revoke(self, lease: int, *, timeout: float) -> bool:
        return await self._run(lambda backend, left: backend.revoke(lease, timeout=left), timeout)

    async def break_lock(self, lease: int, key: bytes, *, timeout: float) -> bool:
        for entry in (await self.read(Range.of_key(key), timeout=timeout)).entries:
            name = key.partition(b"/")[2].partition(b"\0")[0].decode(errors="replace")
            holder, _ = decode_value(name, entry.value)
            self._context.dangers.begin(broken_lock(name, holder, entry.created))
        return await self.revoke(lease, timeout=timeout)

    async def watch(self, keys: Range, after: int, *, timeout: float) -> AsyncGenerator[Changes]:
        await self._catch_up(timeout / 2)
        watch = self._watch_voters if self._consensus.uses_voters else self._watch_etcd
        async with aclosing(watch(keys, after, timeout)) as watched:
            async for changes in watched:
                yield changes
        raise ConsensusRefused("the mesh has changed its consensus store, so versions differ. Repeat the call")

    async def _watch_voters(self, keys: Range, after: int, timeout: float) -> AsyncGenerator[Changes]:
        """Watch on the voters until the mesh changes its store. They also respond if no key has changed."""
        async with aclosing(self._voters.watch(keys, after, timeout=timeout)) as watched:
            async for changes in watched:
                if not self._consensus.uses_voters:
                    return
                yield changes

    async def _watch_etcd(self, keys: Range, after: int, timeout: float) -> AsyncGenerator[Changes]:
        """Watch on etcd. That can be silent for minutes, so a change of store or a revocation has to interrupt it."""
        first: set[str] = set()
        while not self._consensus.uses_voters:
            stores = self._consensus.stores()
            backend = await self._etcd(timeout)
            first = first or stores
            if stores != first:
                return
            async with aclosing(backend.watch(keys, after, timeout=timeout)) as watched:
                while (changes := await self._next_unless_outdated(watched, stores)) is not None:
                    after = changes.revision
                    yield changes

    async def _next_unless_outdated(self, watched: AsyncGenerator[Changes], stores: set[str]) -> Changes | None:
        guard = self._context.rights.guard
        interruption = asyncio.timeout(None)

        def is_outdated() -> bool:
            return self._consensus.stores() != stores or (guard is not None and guard.is_out)

        def check(*_: object) -> None:
            if is_outdated() and not interruption.expired():
                interruption.reschedule(0)

        if is_outdated():
            return None
        try:
            async with interruption:
                with ExitStack() as subscriptions:
                    subscriptions.callback(self._context.space(CHOICES).on_change(check, "choices").cancel)
                    if guard is not None:
                        subscriptions.callback(guard.on_change.add(check))
                        subscriptions.callback(guard.on_presumed_revoked.add(check))
                    return await anext(watched)
        except TimeoutError:
            if not interruption.expired():
                raise
            return None

    async def close(self) -> None:
        if self._access is not None:
            await self._access.close()

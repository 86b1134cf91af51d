"""The extension for quotas. It imports ``mesh.extensions.quotas.quota`` only when there is work for it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.extensions.quotas.names import (
    CLOCK,
    EXCHANGE,
    INHERIT,
    LEDGERS,
    RELEASE,
    SHARE,
    SPACE,
    absent_holders,
    keys_in,
    node_of,
    period_of,
)
from gossamer.mesh.messaging.content.received import Request
from gossamer.mesh.protocol.facts import Fact, WritesLost

if TYPE_CHECKING:
    from gossamer.mesh.extensions.quotas.quota import Quotas


class QuotaExtension(Extension):
    """Answers other members' requests about quotas, from the start of a node to its stop."""

    def __init__(self) -> None:
        self._quotas: Quotas | None = None
        self._ends: list[Callable[[], None]] = []

    def open(self, context: Context) -> None:
        super().open(context)
        self._quotas = None
        self._is_stopping = False
        context.serve(SHARE, self._on_share)
        context.serve(INHERIT, self._on_inherit)
        context.serve(RELEASE, self._on_release)
        context.serve(CLOCK, self._on_clock)
        context.serve(EXCHANGE, self._on_exchange)
        self._ends = [context.on_members(self._on_members), context.node.observe(self._on_fact)]
        if context.has_space(SPACE) and context.space(SPACE).retired:
            context.spawn(self._charge_rejected(), "quotas")  # writes may have been rejected during the start

    def start(self) -> None:
        # Other members would wait in vain for the reservations of an earlier run to expire.
        if any("reserved" in self.context.space(SPACE).map(LEDGERS).map(key) for key in self._keys()):
            _ = self.quotas
        self._watch_leases()

    @property
    def quotas(self) -> Quotas:
        """All quotas of this node. Raises ``Closed``."""
        if self._quotas is None:
            from gossamer.mesh.extensions.quotas.quota import Quotas

            self._quotas = Quotas(self.context.node, self.context)
        return self._quotas

    @property
    def has_data(self) -> bool:
        return any(map(self._has_rights, self._keys())) or (self._quotas is not None and self._quotas.is_returning)

    async def hand_over(self, deadline: float) -> None:
        """Give this node's rights to a member that is not stopping. What it cannot hand over stays with this node."""
        self._is_stopping = True
        with suppress(MeshError):
            if self._quotas is not None or self.has_data:
                if self.quotas.is_returning:
                    await self.context.catch_up(SPACE)
                await self.quotas.hand_over.run(deadline)

    def close(self) -> None:
        self._is_stopping = True
        for end in self._ends:
            end()
        if self._quotas is not None:
            self._quotas.close()
        super().close()

    def _keys(self) -> Iterator[str]:
        return keys_in(self.context.space(SPACE)) if self.context.has_space(SPACE) else iter(())

    def _has_rights(self, key: str) -> bool:
        return self.context.id in map(node_of, self.context.space(SPACE).bounded_counter(key).holders)

    async def _on_share(self, request: Request[tuple[str, int, str]]) -> int:
        key, wanted, actor = request.body
        with suppress(MeshError):
            if key in self._keys() and actor.startswith(str(request.sender)):
                return await self.quotas.by_key(key).share(wanted, actor)
        return 0

    async def _on_inherit(self, request: Request[None]) -> bool:
        with suppress(MeshError, TimeoutError):
            if not self._is_stopping and self.context.peers[self.context.id].status == "":
                await self.quotas.hand_over.inherit(request.sender)
                return True
        return False

    async def _on_release(self, request: Request[str]) -> dict[str, int]:
        with suppress(MeshError):
            if self._is_stopping and request.body.startswith(str(request.sender)):
                return await self.quotas.hand_over.release(request.body)
        return {}

    async def _on_clock(self, request: Request[tuple[str, list[str]]]) -> dict[str, int] | None:
        return self._clock_of(*request.body)

    async def _on_exchange(self, request: Request[tuple[str, str, int, list[str]]]) -> dict[str, int] | None:
        from gossamer.mesh.extensions.quotas.lease import EXCHANGE_S

        key, actor, seq, actors = request.body
        with suppress(MeshError):
            space = self.context.space(SPACE)
            await self.context.progress.wait_until(lambda: space.clock.get(actor, 0) >= seq, EXCHANGE_S)
            if space.clock.get(actor, 0) >= seq:
                await self.context.store(SPACE).update({})  # an empty commit: what arrived is on disk after it
                return self._clock_of(key, actors)
        return None

    def _clock_of(self, key: str, actors: list[str]) -> dict[str, int] | None:
        with suppress(MeshError):
            if key not in self._keys():
                return {}
            quota = self.quotas.by_key(key)
            quota.settle()
            return quota.ledger.clock(actors)
        return None

    def _on_members(self) -> None:
        """Reclaim without waiting for demand, since units of a rate limit are free only one period after that."""
        self._watch_leases()
        for key in filter(period_of, self._keys()):
            space = self.context.space(SPACE)
            retired = [
                each for each in space.bounded_counter(key).holders if self.context.members.is_retired(node_of(each))
            ]
            if any(each not in space.map(LEDGERS).map(key).set("abandoned") for each in retired):
                self.context.spawn(self._reclaim(key), "quotas")

    def _watch_leases(self) -> None:
        """Let the first online keeper wait for the leases of absent holders. The others do so only on demand."""
        context = self.context
        for key in self._keys():
            space = context.space(SPACE)
            absent = absent_holders(context, space.bounded_counter(key).holders)
            if any(actor not in space.map(LEDGERS).map(key).set("abandoned") for actor in absent):
                keepers = (peer.id for peer in context.peers.values() if peer.is_keeper and peer.is_present)
                if min(filter(context.rights.may_write, keepers), default=None) == context.id:
                    context.spawn(self._watch_leases_of(key), "quotas")

    async def _watch_leases_of(self, key: str) -> None:
        with suppress(MeshError):
            if not self._is_stopping:
                self.quotas.by_key(key).reclaimer.watch_leases()

    async def _reclaim(self, key: str) -> None:
        with suppress(MeshError):
            if not self._is_stopping:
                await self.quotas.by_key(key).reclaimer.run_soon()

    def _on_fact(self, fact: Fact) -> None:
        if isinstance(fact, WritesLost) and fact.stream == self.context.title(SPACE):
            self.context.spawn(self._charge_rejected(), "quotas")

    async def _charge_rejected(self) -> None:
        with suppress(MeshError):
            await self.context.store(SPACE).update({})  # an empty commit: the rejected writes are on disk after it
            if writes := self.context.space(SPACE).rejected_writes():
                for key in self._keys():
                    quota = self.quotas.by_key(key)
                    quota.ledger.charge(writes)
                    quota.settle()

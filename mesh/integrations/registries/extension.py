"""The extension that announces a node in its registries, and dials the nodes that they list."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.connections.extension import AdaptersExtension
from gossamer.mesh.integrations.registries.listing import Listing
from gossamer.mesh.integrations.registries.registry import Registry, RegistryEntry, ttl_of
from gossamer.mesh.integrations.registries.source import HINTS_MAX, KIND, Source
from gossamer.transport.backoff import pause_after
from gossamer.transport.base import Hint, Timer

FIRST_PAUSE_S = 0.25  # doubled up to a third of the time to live: nodes that start together appear within moments
ROUND_S = 15.0  # timeout for one announcement and one listing
WITHDRAW_S = 2.0  # a node that stops waits this long for a registry; after that its entry expires
AGENTS_MAX = 256  # named in an entry; further ones are left out


class RegistriesExtension(Extension):
    """Runs on nodes that have a registry. A member is not removed when its entry is missing from a registry."""

    def __init__(self) -> None:
        self.sources: Sequence[Source] = ()
        self._registrations: list[Registration] = []

    def start(self) -> None:
        for each in self.sources:
            each.check_world(is_simulated=self.context.is_simulated)
            self._registrations.append(Registration(self.context, each))

    async def hand_over(self, deadline: float) -> None:
        await asyncio.gather(*(each.withdraw() for each in self._registrations))

    def close(self) -> None:
        while self._registrations:
            self._registrations.pop().close()
        super().close()


class Registration:
    """Polls one registry. A watch would be faster, but can fall silent without an error."""

    def __init__(self, context: Context, source: Source) -> None:
        self._context = context
        self._ttl_s = ttl_of(source.url)
        self._supervisor = AdaptersExtension.of(context.node).supervise(KIND, source.url, source.create)
        self._supervisor.detail = lambda: "" if self._listing is None else str(self._listing)
        self._listing: Listing | None = None
        self._is_stopping = asyncio.Event()
        self._has_ended = asyncio.Event()
        self._task: Timer = context.spawn(self._run(), f"registry {source.url}")

    async def withdraw(self) -> None:
        """Remove this node's entry. A running round is not cancelled, or its announcement could arrive afterwards."""
        self._is_stopping.set()
        if self._supervisor.state != "down":
            await wait_for_event(self._has_ended, WITHDRAW_S)

    def close(self) -> None:
        self._task.cancel()

    async def _run(self) -> None:
        rounds = 0
        while not self._is_stopping.is_set():
            try:
                async with self._supervisor.use(ROUND_S) as registry:
                    await self._exchange(registry)
            except AdapterError:  # the supervisor has reported it, and pauses before the next attempt
                rounds = 0
                continue
            rounds += 1
            pause_s = pause_after(rounds, FIRST_PAUSE_S, self._ttl_s / 3, self._context.rng("backoff"))
            await wait_for_event(self._is_stopping, pause_s)
        with suppress(AdapterError):
            async with self._supervisor.use() as registry:
                await registry.withdraw(self._entry())
        self._has_ended.set()

    async def _exchange(self, registry: Registry) -> None:
        """Each node announces before it lists, so of two nodes that start together at least one sees the other."""
        self._listing = None
        try:
            await registry.announce(self._entry(), self._ttl_s)
        except Exception:
            with suppress(Exception):  # a node that may only read still finds the others
                await self._list(registry)
            raise
        await self._list(registry)

    async def _list(self, registry: Registry) -> None:
        self._listing = Listing.of(await registry.entries(), self._context.node.mesh_name)
        unknown = self._unknown(self._listing.hints)
        for each in self._context.rng("registries").sample(unknown, min(len(unknown), HINTS_MAX)):
            self._context.hint(each)

    def _unknown(self, hints: Sequence[Hint]) -> list[Hint]:
        """Return the listed nodes that match no online member, by id or else by address."""
        present = [each for each in self._context.node.members() if each.state in ("alive", "suspect")]
        ids = {each.id for each in present}
        addresses = {address for each in present for address in each.addresses}
        return [each for each in hints if (each.node not in ids if each.node else addresses.isdisjoint(each.addresses))]

    def _entry(self) -> RegistryEntry:
        node = self._context.node
        agents = sorted(
            each.name if each.namespace == "default" else f"{each.namespace}/{each.name}"
            for each in AgentsExtension.of(node).added
            if not each.private and not self._context.rights.is_private(each.namespace)
        )
        addresses = next(each.addresses for each in node.members() if each.id == node.id)
        return RegistryEntry(tuple(addresses), str(node.id), node.mesh_name, node.name, tuple(agents[:AGENTS_MAX]))

"""Resolves a registry URL or object in ``bootstrap`` or ``join``, and looks up nodes in it for clients."""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import aclosing, suppress
from dataclasses import dataclass

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.supervisor import Supervisor
from gossamer.mesh.integrations.registries.listing import Listing
from gossamer.mesh.integrations.registries.registry import REGISTRIES, Registry, ttl_of
from gossamer.transport.base import Env, Hint

KIND = REGISTRIES.kind
LOOK_UP_S = 5.0  # half of a client's default timeout
LOOK_AGAIN_S = 1.0
HINTS_MAX = 32  # dialled after one listing, chosen at random; a single member leads to all others


@dataclass(frozen=True, slots=True)
class Source:
    """A configured registry. ``url`` is shown to users; for a ``Registry`` object it is ``python:///CLASS``."""

    url: Url
    create: Callable[[Url], Registry]

    @classmethod
    def all_of(cls, given: Iterable[object]) -> list[Source]:
        """Parse the distinct registries in ``given``. Raises ``InvalidUrl``, ``MissingExtra`` and ``TypeError``."""
        return list(dict.fromkeys(map(cls._of, given)))

    @classmethod
    def _of(cls, given: object) -> Source:
        if isinstance(given, Registry):
            return cls(Url("python", path=type(given).__name__), lambda _: given)
        if not isinstance(given, str):
            raise TypeError(f"an address must be a str, HOST:PORT or a URL, or a Registry, not {type(given).__name__}")
        ttl_of(url := REGISTRIES.parse(given))
        return cls(url, REGISTRIES.create)

    def check_world(self, *, is_simulated: bool) -> None:
        """Raises ``ValueError`` if a simulated node or client would reach a real server."""
        if is_simulated and self.url.scheme != "python":
            raise ValueError(f"a simulated world cannot reach {self.url}: give its nodes one MemoryRegistry() instead")

    async def keep_looking_up(self, env: Env, mesh: str, dial: Callable[[Hint], None]) -> None:
        """Pass the nodes of ``mesh`` to ``dial`` until cancelled. The extension reports errors when it starts."""
        from gossamer.transport.system_env import SystemEnv

        rng = env.rng("look-up")
        while True:
            with suppress(AdapterError, ValueError):
                self.check_world(is_simulated=not isinstance(env, SystemEnv))
                hints = await self.look_up(mesh)
                for hint in rng.sample(hints, min(len(hints), HINTS_MAX)):
                    dial(hint)
            await env.sleep(LOOK_AGAIN_S)

    async def look_up(self, mesh: str) -> list[Hint]:
        """The nodes of ``mesh``, without announcing anything. Raises ``AdapterError``, also if there is none."""
        async with aclosing(Supervisor(KIND, self.url, self.create)) as supervisor:
            try:
                async with asyncio.timeout(LOOK_UP_S), supervisor.use() as registry:
                    listing = Listing.of(await registry.entries(), mesh)
            except TimeoutError:
                raise AdapterError(f"no answer within {LOOK_UP_S:g} s") from None
        if not listing.hints:
            raise AdapterError(f"the registry lists no node of this mesh ({listing})")
        return listing.hints

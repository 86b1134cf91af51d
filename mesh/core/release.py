"""Puts ``keeper=False`` into effect: the node hands its copies over, and only then asks the others not to count it.

The node decides this itself and announces it in its record, so all members with that record choose the same keepers.
Its ``keeping`` goes from "yes" through "ending" to "no".

A *keeper* stores tasks, blobs and partial spaces for the mesh. While it is "ending", it takes no new copies but still
counts, since it may hold data that no other member has yet. A node that has ``keeper=False`` from its first start holds
nothing, and begins with "no".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable

from mesh.base.errors import MeshError
from mesh.core.extension import Context, Extension
from mesh.core.runtime import Runtime
from mesh.protocol.effects import Announce
from mesh.protocol.record import MACHINES_VERSION, Keeping
from mesh.state.replica.secret_change import META
from mesh.transport.backoff import Backoff
from mesh.transport.base import Storage
from mesh.transport.upkeep import Upkeep

RELEASED = b"released"  # in ``META``: not empty if the node has handed over all that it had as a keeper
AGAIN_S = 0.2  # between checks of the hand-over, at first
AGAIN_MAX_S = 5.0

log = logging.getLogger("gossamer.node")


def keeping_at_start(storage: Storage, *, is_keeper: bool, is_first_start: bool) -> Keeping:
    """Return what the node first announces, and store it. Raises ``StorageFault``."""
    was_released = bool(storage.get(META, RELEASED))
    is_released = not is_keeper and (was_released or is_first_start)
    if is_released != was_released:
        storage.commit([(META, RELEASED, b"1" if is_released else b"")])
    if is_keeper:
        return "yes"
    return "no" if is_released else "ending"


class Release:
    """Runs on a node with ``keeper=False``."""

    def __init__(self, context: Context, runtime: Runtime, extensions: Callable[[], Iterable[Extension]]) -> None:
        self._context = context
        self._runtime = runtime
        self._extensions = extensions

    @property
    def _keeping(self) -> Keeping:
        return self._context.peers[self._context.id].keeping

    async def run(self) -> None:
        """Keep the node's record up to date for as long as it runs."""
        changed = asyncio.Event()
        self._context.on_members(changed.set)
        backoff = Backoff(AGAIN_S, AGAIN_MAX_S, self._context.rng("release"))
        while True:
            changed.clear()
            await self._advance()
            if self._keeping == "ending" and self._has_successor():
                with Upkeep():
                    await asyncio.sleep(backoff.next_s())
            else:
                await changed.wait()
                backoff.reset()

    async def _advance(self) -> None:
        if unaware := self._unaware_members():
            if self._keeping != "yes":
                log.warning("keeper=False has no effect until these members are upgraded: %s", ", ".join(unaware))
                self._announce("yes")
        elif self._keeping == "yes":
            self._announce("ending")
        elif self._keeping == "ending" and self._has_successor() and await self._has_handed_over():
            self._announce("no")

    def _unaware_members(self) -> list[str]:
        """Return the members too old to read ``keeping``. They would choose this node as a keeper, and wait for it."""
        unaware = [peer for peer in self._context.peers.values() if peer.version < MACHINES_VERSION]
        return [peer.name for peer in unaware if peer.is_present or self._runtime.spaces.quorum.counts(peer.id)]

    def _has_successor(self) -> bool:
        return any(peer.is_present and peer.keeping == "yes" for peer in self._context.peers.values())

    async def _has_handed_over(self) -> bool:
        if self._context.joining.awaits("writes"):
            return False
        try:
            return all([await extension._release() for extension in self._extensions()])
        except MeshError:
            return False  # such as a fault of the disk, which is reported elsewhere

    def _announce(self, keeping: Keeping) -> None:
        self._runtime.spaces.keep([(META, RELEASED, b"1" if keeping == "no" else b"")])
        self._runtime.feed(Announce(self._context.peers[self._context.id].status, keeping))

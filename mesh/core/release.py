"""Decommissions a node that restarts with ``keeper=False``: it hands its data over, and then leaves all quorums.

The node decides this itself and announces it in its record, so all members with that record choose the same keepers.
Its ``keeping`` goes from "yes" through "ending" to "no".

A keeper stores tasks, blobs and partial spaces for the mesh. While it is "ending", it takes no new copies but still
counts, since it may hold data that no other member has yet. A node that has ``keeper=False`` from its first start holds
nothing, and begins with "no".
"""

import asyncio
from collections.abc import Callable, Iterable

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.protocol.effects import Announce
from gossamer.mesh.protocol.record import Keeping
from gossamer.mesh.state.replica.logs.secret_change import META
from gossamer.transport.backoff import Backoff
from gossamer.transport.base import Storage
from gossamer.transport.upkeep import Upkeep

RELEASED = b"released"  # in ``META``: not empty if the node has handed over all that it had as a keeper
AGAIN_S = 0.2  # between checks of the hand-over, at first
AGAIN_MAX_S = 5.0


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
    """Runs the hand-over of a node with ``keeper=False``, and announces its end."""

    def __init__(self, context: Context, runtime: Runtime, extensions: Callable[[], Iterable[Extension]]) -> None:
        self._context = context
        self._runtime = runtime
        self._extensions = extensions

    @property
    def _keeping(self) -> Keeping:
        return self._context.peers[self._context.id].keeping

    async def run(self) -> None:
        """Hand the copies over, and then announce that this node keeps nothing."""
        changed = asyncio.Event()
        self._context.on_members(changed.set)
        backoff = Backoff(AGAIN_S, AGAIN_MAX_S, self._context.rng("release"))
        while self._keeping == "ending":
            changed.clear()
            if not self._has_successor():
                await changed.wait()
                backoff.reset()
            elif await self._has_handed_over():
                self._announce_release()
                return
            else:
                with Upkeep():
                    await asyncio.sleep(backoff.next_s())

    def _has_successor(self) -> bool:
        return any(peer.is_present and peer.keeping == "yes" for peer in self._context.peers.values())

    async def _has_handed_over(self) -> bool:
        if self._context.joining.awaits("writes"):
            return False
        try:
            return all([await extension._release() for extension in self._extensions()])
        except MeshError:
            return False  # such as a fault of the disk, which is reported elsewhere

    def _announce_release(self) -> None:
        self._runtime.spaces.keep([(META, RELEASED, b"1")])
        self._runtime.feed(Announce(self._context.peers[self._context.id].status, "no"))

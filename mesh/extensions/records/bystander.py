"""Tracks which members outlived this node, if it has never loaded its records. See ``RecordStore.set_successors``.

Those members may run their first tasks after this node has stopped. If it restarted alone, it would consider their
idempotency keys unused. This module keeps the store's list, so that a program without tasks need not import the store.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from gossamer.mesh.base import placement
from gossamer.mesh.base.errors import Closed, StorageFault
from gossamer.mesh.core.extension import Context
from gossamer.mesh.state.store import Store
from gossamer.transport.identity import NodeId

SUCCESSORS_KEY = "heirs"
SUCCESSORS_MAX = 8  # as many as ``Answer.successors`` can carry


def still_awaited(context: Context, successors: list[bytes]) -> list[bytes]:
    """Return the ``successors`` that are still keepers, however long they are away.

    One that has left may have found no successor itself, unless this node saw it leave.
    """
    awaited = set(context.members.keepers()).difference(context.members.former_disks())
    return [member for member in successors if member in awaited]


def has_only_successors(store: Store) -> bool:
    with suppress(StorageFault):
        return [key for key, _ in store.page("", "~", 2)] == [SUCCESSORS_KEY]
    return False


async def remember_successors(context: Context, store: Store) -> None:
    """Add the members that stay to the list, since this node stops."""
    me = context.peers[context.id]
    keepers = [peer for peer in context.peers.values() if context.rights.may_keep(peer.id)]
    staying = [bytes(peer.id) for peer in placement.successors(me, keepers)]
    if staying and me.has_disk and me in keepers:
        with suppress(StorageFault):
            earlier = still_awaited(context, await store.get(SUCCESSORS_KEY, []))
            await store.put(SUCCESSORS_KEY, list(dict.fromkeys(earlier + staying))[:SUCCESSORS_MAX])


async def forget_successors(context: Context, store: Store, is_over: Callable[[], bool]) -> None:
    """Remove each successor from the stored list when it comes online, since it then hands over its records.

    Returns when the list is empty, or when ``is_over()`` is true.
    """
    changed = asyncio.Event()
    unsubscribe = context.on_members(changed.set)
    try:
        with suppress(StorageFault, Closed):
            while not is_over() and (successors := await store.get(SUCCESSORS_KEY)):
                changed.clear()
                absent = [member for member in successors if not context.is_present(NodeId(member))]
                if absent == successors:
                    await changed.wait()
                elif absent:
                    await store.put(SUCCESSORS_KEY, absent)
                else:
                    await store.delete(SUCCESSORS_KEY)
    finally:
        unsubscribe()

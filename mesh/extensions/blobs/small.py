"""Stores and reads blobs of one small part with a single request to a keeper.

These are shortcuts for the case that nothing fails. They leave out each blob that meets a problem, and the caller then
uses ``Upload`` or ``Download``, which retry, choose other members and explain errors.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress

from gossamer.mesh.extensions.blobs.batcher import Outcome
from gossamer.mesh.extensions.blobs.chunks import pack, unpack
from gossamer.mesh.extensions.blobs.log import BLOB, FIRST, FOREVER_MS, chained, is_complete
from gossamer.mesh.extensions.blobs.shard import Shard
from gossamer.mesh.extensions.blobs.wire import COPIES, DONE, Answer, Extend, Header, Read
from gossamer.transport.identity import NodeId


async def put_small(
    shard: Shard, blobs: Mapping[str, bytes], copies: int, epoch: int, labels: Mapping[str, str]
) -> dict[str, int]:
    """Send whole copies without expiry, as repair does. Returns their number for each blob that all keepers took.

    The caller must have found no trace of the blobs on their holders: only an ``Upload`` removes tombstones.
    """
    context = shard.context
    if context.joining.awaits("required member"):
        return {}
    owner = epoch, str(context.id)
    now = max(1, context.now_ms())
    asked = {}
    for id, data in blobs.items():
        keepers = shard.placement.keepers(id, copies)
        if not any(map(shard.placement.has_disk, keepers)):
            continue  # an ``Upload`` decides whether copies in memory count
        (part,) = chained(FIRST.chain, owner, [pack(data)])
        header = Header(
            BLOB,
            id,
            copies,
            epoch=owner,
            last=owner,
            seq=2,
            chain=part.chain,
            head={"size": len(data), **labels},
            closed_ms=now,
            until_ms=FOREVER_MS,
            size=len(part.body),
        )
        request = Extend(header, 0, b"", [FIRST, part], now)
        asked[id] = [shard.batcher.ask_needed(member, request) for member in keepers]
    stored = {}
    for id, pending in asked.items():
        outcomes = [await outcome for outcome in pending]
        if all(map(is_stored, outcomes)):
            stored[id] = len(outcomes)
    return stored


async def get_small(shard: Shard, ids: Iterable[str]) -> dict[str, bytes]:
    """Ask one member for each blob. Together they must fit into a message, and the caller must check their hashes."""
    me = shard.context.id
    asked: dict[NodeId, list[Read]] = defaultdict(list)
    for id in ids:
        if id in shard.store.sizes:
            members = [me]
        else:
            members = [member for member in shard.placement.keepers(id, COPIES) if member != me]
        if members:
            asked[members[0]].append(Read(id, 1, is_single=True))
    found = {}

    async def ask(member: NodeId) -> None:
        outcomes = await shard.batcher.ask_batch(member, asked[member])
        for request, outcome in zip(asked[member], outcomes, strict=True):
            if isinstance(outcome, Answer) and outcome.lines:
                with suppress(ValueError):
                    found[request.id] = unpack(outcome.lines[0].body)

    await asyncio.gather(*map(ask, asked))
    return found


def is_stored(outcome: Outcome) -> bool:
    """Whether a keeper has accepted an ``Extend``, and has a complete copy now."""
    return isinstance(outcome, Answer) and outcome.code == DONE and is_complete(outcome.header)

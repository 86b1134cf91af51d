"""Renews the unchanged blobs of a folder push in bulk. It sends only their names; a put exchanges a dozen headers."""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta, Struct

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.blobs.log import BLOB, FOREVER_MS, is_complete
from gossamer.mesh.extensions.blobs.repair import renewal
from gossamer.mesh.extensions.blobs.shard import Shard
from gossamer.mesh.extensions.blobs.small import is_stored
from gossamer.mesh.extensions.blobs.wire import COPIES, Answer, Header, Number, Read, Word
from gossamer.mesh.extensions.folders.catalog import ANSWER_S
from gossamer.mesh.extensions.folders.names import RENEW
from gossamer.transport.identity import NodeId

BLOBS_MAX = 250  # blobs in one request

# An answer has one of these bytes for each blob.
ABSENT = 0
RENEWED = 1
NEEDS_PUT = 2  # the member has a tombstone, a damaged copy or a part


class Renew(Struct, array_like=True, frozen=True):
    stamp: Number
    copies: Annotated[int, Meta(ge=1, le=16)]
    blobs: Annotated[list[Word], Meta(max_length=BLOBS_MAX)]


class Renewed(NamedTuple):
    copies: dict[str, int]  # of each blob that needs no put
    absent: set[str]  # the blobs of which all holders have answered that they have no trace


async def renew(shard: Shard, blobs: Sequence[str], stamp: int, copies: int) -> Renewed:
    """Give those of ``blobs`` that are stored the epoch ``stamp``."""
    placement = shard.placement
    holders = {blob: placement.holders(blob, max(copies, COPIES)) for blob in blobs}
    asked: dict[NodeId, list[str]] = defaultdict(list)
    for blob in blobs:
        for member in holders[blob]:
            asked[member].append(blob)
    codes: dict[str, list[int]] = defaultdict(list)

    async def ask(member: NodeId) -> None:
        with suppress(MeshError):  # its remaining copies do not count
            for first in range(0, len(asked[member]), BLOBS_MAX):
                batch = asked[member][first : first + BLOBS_MAX]
                body = msgspec.msgpack.encode(Renew(stamp, copies, batch))
                answers = await shard.context.request(member, RENEW, body, timeout=ANSWER_S)
                for blob, code in zip(batch, answers, strict=True):
                    codes[blob].append(code)

    await asyncio.gather(*(ask(peer.id) for peer in placement.pool.values()))
    enough = max(1, min(copies, len(placement.pool)))
    counts = {blob: found.count(RENEWED) for blob, found in codes.items() if NEEDS_PUT not in found}
    stored = {blob: count for blob, count in counts.items() if count >= enough}
    absent = {blob for blob, found in codes.items() if found.count(ABSENT) == len(holders[blob])}
    return Renewed(stored, absent)


async def answer(shard: Shard, sender: NodeId, body: bytes) -> bytes:
    """Handle a renewal: apply to the local copies what a put by ``sender`` would apply."""
    request = msgspec.msgpack.decode(body, type=Renew)
    me = shard.context.id
    now = max(1, shard.context.now_ms())
    epoch = request.stamp, str(sender)
    codes = dict.fromkeys(request.blobs, NEEDS_PUT)
    renewals = {}
    lookups = await shard.batcher.ask_batch(me, [Read(blob, -1) for blob in request.blobs])
    for blob, found in zip(request.blobs, lookups, strict=True):
        if not isinstance(found, Answer) or found.is_damaged:
            continue
        if found.header is None:
            codes[blob] = ABSENT
        elif is_complete(found.header):
            wanted = Header(BLOB, blob, request.copies, epoch, closed_ms=now, until_ms=FOREVER_MS)
            renewals[blob] = renewal(found.header, wanted, now)
    outcomes = await shard.batcher.ask_batch(me, [*renewals.values()])
    for blob, outcome in zip(renewals, outcomes, strict=True):
        if is_stored(outcome):
            codes[blob] = RENEWED
    return bytes(codes[blob] for blob in request.blobs)

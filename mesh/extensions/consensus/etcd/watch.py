"""A watch on etcd that continues on another member without a gap."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

from gossamer.mesh.extensions.consensus.base.backend import Changes, Event, Range
from gossamer.mesh.extensions.consensus.base.errors import Compacted
from gossamer.mesh.extensions.consensus.etcd.cluster import FRESH_S, PATIENCE_S, PAUSE_S, Call, Cluster, Member
from gossamer.mesh.extensions.consensus.etcd.messages import Cause, Failure, KeyValue, RangeReply, WatchReply

type Replies = AsyncGenerator[WatchReply]


async def watch(cluster: Cluster, prefix: bytes, keys: Range, after: int, timeout: float) -> AsyncGenerator[Changes]:
    """As ``Backend.watch``."""

    async def create(member: Member, token: str, start: int) -> tuple[Replies, int]:
        request = {"key": prefix + keys.start, "range_end": prefix + keys.end, "start_revision": start}
        body = {"create_request": {**request, "progress_notify": True, "fragment": True}}
        replies = cluster.connections.stream(member.address, "/v3/watch", body, token, WatchReply)
        first = await anext(replies)
        if first.canceled:
            await replies.aclose()
            raise Failure.of_text(first.cancel_reason)
        return replies, first.header.revision

    async def attempt(member: Member, token: str) -> tuple[Member, str, Replies]:
        await cluster.confirm(member, token)
        if last_put is not None:
            await _check_history(cluster, member, token, prefix, after, last_put)
        replies, revision = await create(member, token, after + 1)
        if revision < after:  # this member lags, or etcd has no such revision
            try:
                await _check_history(cluster, member, token, prefix, after)
            except BaseException:
                await replies.aclose()
                raise
        if revision > after > 0:
            # etcd accepts a start at the very revision of a compaction, but has dropped its deletions. So a watch of
            # the past starts one earlier. Others do not, since etcd serves the past only every 0.1 s.
            await replies.aclose()
            replies, _ = await create(member, token, after)
        return member, token, replies

    last_put: KeyValue | None = None
    while True:
        member, token, replies = await cluster.run(Call("a watch", timeout), attempt)
        events: list[Event] = []
        try:
            async with aclosing(replies):
                while True:
                    reply = await _next(cluster, member, token, replies, min(PATIENCE_S, timeout))
                    if reply.compact_revision > after:
                        raise Compacted(after, reply.compact_revision)
                    if reply.canceled:  # the stream would stay open and silent
                        raise Failure.of_text(reply.cancel_reason)
                    events += (
                        Event(kv.key[len(prefix) :], None if each.type == "DELETE" else kv.value, kv.mod_revision)
                        for each in reply.events
                        if (kv := each.kv).mod_revision > after
                    )
                    last_put = next((each.kv for each in reversed(reply.events) if each.type != "DELETE"), last_put)
                    # The header of a reply with events may be ahead of them, and a fragment may end inside a revision.
                    revision = (
                        reply.events[-1].kv.mod_revision - reply.fragment if reply.events else reply.header.revision
                    )
                    if revision > after:
                        complete = tuple(each for each in events if each.revision <= revision)
                        after = revision
                        events = events[len(complete) :]
                        yield Changes(complete, after)
        except Failure as failed:
            cluster.report(member, failed, token)
        await asyncio.sleep(PAUSE_S)


async def _check_history(
    cluster: Cluster, member: Member, token: str, prefix: bytes, after: int, seen: KeyValue | None = None
) -> None:
    """Raise ``Compacted`` unless etcd has reached ``after``, and had the put ``seen``. A restored backup may not."""
    now = (await cluster.post(member, token, "/v3/kv/range", {"key": prefix}, RangeReply)).header.revision
    is_same = now >= max(after, seen.mod_revision if seen else 0)
    if is_same and seen is not None:
        body = {"key": seen.key, "revision": seen.mod_revision}
        try:
            is_same = (await cluster.post(member, token, "/v3/kv/range", body, RangeReply)).kvs == [seen]
        except Failure as failed:
            if failed.cause is not Cause.COMPACTED:
                raise
    if not is_same:
        error = Compacted(after, now)
        error.args = (
            f"version {after} is not in the history of etcd, which is at {now} and may have been restored from a "
            "backup. List the keys again, and watch after the version of that list",
        )
        raise error


async def _next(cluster: Cluster, member: Member, token: str, replies: Replies, patience_s: float) -> WatchReply:
    """Wait for the next response. A frozen or partitioned member is as silent as an idle one, so probe by a read."""
    reading = asyncio.ensure_future(anext(replies))
    try:
        while not (await asyncio.wait([reading], timeout=FRESH_S))[0]:
            try:
                async with asyncio.timeout(patience_s):
                    await cluster.confirm(member, token)
            except TimeoutError:
                raise Failure(Cause.UNKNOWN, "no answer") from None
        return reading.result()
    finally:
        if reading.cancel():
            await asyncio.wait([reading])
        if not reading.cancelled():
            reading.exception()

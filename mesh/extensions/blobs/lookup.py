"""Finds out which members have a blob, and whether it was deleted."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from itertools import filterfalse

from msgspec.structs import replace

from gossamer.mesh.core.extension import UNREACHED, Context
from gossamer.mesh.extensions.blobs.log import (
    has_more_puts,
    is_complete,
    is_tombstone,
    joined,
    local_until,
    puts_of,
    supersedes,
    tombstone,
)
from gossamer.mesh.extensions.blobs.puts import ANONYMOUS, Puts
from gossamer.mesh.extensions.blobs.shard import Shard
from gossamer.mesh.extensions.blobs.token_rows import PAGE_TOKENS
from gossamer.mesh.extensions.blobs.wire import COPIES, Answer, Header, Read
from gossamer.mesh.extensions.storage.errors import BlobDamaged, KeepersUnreachable, UnknownBlob
from gossamer.transport.identity import NodeId

PAUSES_S = (0.5, 1.0, 2.0, 4.0, 8.0)  # while no live keeper answers: its disk may be busy
CHECKED_AT_ONCE = 200  # guess: few enough for the queue of one keeper
NAMES_MAX = 16  # in the text of an error


@dataclass(frozen=True, slots=True)
class Lookup:
    """The answers of some members about one blob. ``silent`` lists the members that did not answer."""

    answers: dict[NodeId, Answer]
    silent: list[NodeId]

    @classmethod
    async def ask(
        cls, shard: Shard, id: str, members: Sequence[NodeId], *tokens: str, is_needed: bool = False
    ) -> Lookup:
        """Ask ``members`` for their headers, which then list ``tokens``. ``is_needed`` is that of ``ask_all``."""
        request = Read(id, -1, tokens=[token for token in tokens if token != ANONYMOUS])
        answers = await shard.batcher.ask_all(members, request, is_needed=is_needed)
        return cls(answers, [each for each in members if each not in answers])

    @property
    def headers(self) -> dict[NodeId, Header]:
        """The headers of complete copies, uploads and tombstones."""
        return {member: each.header for member, each in self.answers.items() if each.header is not None}

    @property
    def complete(self) -> dict[NodeId, Header]:
        """The headers of complete copies, whether or not another member has their tombstone."""
        return {member: each for member, each in self.headers.items() if is_complete(each)}

    @property
    def damaged(self) -> list[NodeId]:
        """The members that know their copy to be damaged."""
        return [member for member, each in self.answers.items() if each.is_damaged]

    @property
    def puts(self) -> Puts:
        return joined(*self.headers.values())

    @property
    def has_rows(self) -> bool:
        """Whether a member has more tokens than its header lists."""
        return any(header.rest is not None for header in self.headers.values())

    @property
    def live(self) -> dict[NodeId, Header]:
        """The complete copies with a put that no member knows to be deleted."""
        puts = self.puts
        return {
            member: header
            for member, header in self.complete.items()
            if has_more_puts(header) or not puts.ends(puts_of(header))
        }

    @property
    def best(self) -> Header | None:
        """The header that supersedes all others. A tombstone has the deletes of all members."""
        best = None
        for header in self.live.values() or filterfalse(is_complete, self.headers.values()):
            if best is None or supersedes(header, best):
                best = header
        if self.headers and (best is None or is_tombstone(best)):
            first = next(iter(self.headers.values()))
            return tombstone(first.id, first.copies, self.puts)
        return best

    @property
    def is_deleted(self) -> bool:
        """Whether a tombstone supersedes all copies. A damaged copy may be of a later put."""
        return is_tombstone(self.best) and not self.damaged

    def until_ms(self, now_ms: int) -> int:
        """When the last copy that no delete has ended expires, by this node's clock. 0 if there is none."""
        times = [local_until(header, self.answers[member].now_ms, now_ms) for member, header in self.live.items()]
        return max(times, default=0)


async def locate(shard: Shard, id: str, token: str = ANONYMOUS) -> Header:
    """The header of a complete copy, with the puts of all copies, and the blob's expiry by this node's clock.

    ``token`` is that of the reference which the caller has.

    Raises ``UnknownBlob``, ``BlobDamaged`` and ``KeepersUnreachable``.
    """
    placement = shard.placement
    for pause in (*PAUSES_S, 0.0):
        found = await Lookup.ask(shard, id, placement.holders(id, COPIES), token)
        if not is_complete(found.best):
            await shard.context.catch_up()  # a new node may not know the keepers yet
            found = await Lookup.ask(shard, id, placement.online, token)
        if found.best is None and any(map(shard.context.is_congested, found.silent)):
            found = await Lookup.ask(shard, id, placement.online, token, is_needed=True)
        if (best := found.best) is not None and is_complete(best):
            return replace(best, head=found.puts.write(best.head), until_ms=found.until_ms(shard.context.now_ms()))
        deletes = found.puts
        # The deletes of other puts say nothing about this one, which an offline member may have.
        is_named = token in deletes.released or not deletes.is_partly_deleted
        is_known = is_named or not (found.silent or absent_writers(shard.context))
        if found.is_deleted and is_known:
            await shard.on_deleted(id)
            raise UnknownBlob(id, "it was deleted")
        unasked = [member for member in placement.online if member not in found.answers]  # silent, or just returned
        if not (found.damaged or found.silent or unasked):
            break
        await asyncio.sleep(pause)  # a keeper is rebuilding its header, or is slow
    if found.damaged:
        raise BlobDamaged(id, found.damaged)
    context = shard.context
    # No read waits for a member that has left or has keeper=False, but it may have put the blob while it was offline.
    absent = absent_writers(context)
    if unreached := found.silent or unasked or placement.away:
        raise KeepersUnreachable(id, unreached, f"it may be on {list_names(context, [*unreached, *absent])}")
    placement.require_members(id)
    if context.joining.misses_mesh():
        raise KeepersUnreachable(id, [], UNREACHED)
    is_upload = best is not None and not is_tombstone(best)
    why = "its upload was not completed" if is_upload else "it was never put, was deleted, or has expired"
    error = UnknownBlob(id, why)
    if absent:
        error.args = (
            f"no online member stores {id}: it may be on a member that is offline or restarting "
            f"({list_names(context, absent)}), so try again when that is back. Otherwise {why}",
        )
    raise error


async def find_deletes(shard: Shard, ids: Sequence[str]) -> list[NodeId]:
    """Call ``shard.on_deleted`` for each of these blobs that is deleted. Returns the members that did not answer."""
    silent: set[NodeId] = set()

    async def ask(id: str, members: list[NodeId]) -> Lookup:
        found = await Lookup.ask(shard, id, [member for member in members if member not in silent], is_needed=True)
        silent.update(found.silent)
        return found

    async def check(id: str) -> None:
        found = await ask(id, shard.placement.holders(id, COPIES))
        if not is_complete(found.best):
            found = await ask(id, shard.placement.online)
        if found.is_deleted:
            await shard.on_deleted(id)

    for start in range(0, len(ids), CHECKED_AT_ONCE):
        await asyncio.gather(*map(check, ids[start : start + CHECKED_AT_ONCE]))
    return sorted(silent)


async def token_pages(shard: Shard, id: str, members: Sequence[NodeId]) -> AsyncIterator[list[str]]:
    """Yield the tokens that are live on any of ``members``, in their order. Raises ``KeepersUnreachable``."""
    after = ""
    while True:
        answers = await shard.batcher.ask_all(members, Read(id, -1, tokens_after=after), is_needed=True)
        if silent := [member for member in members if member not in answers]:
            raise KeepersUnreachable(id, silent)
        tokens = {token for answer in answers.values() for token in puts_of(answer.header).tokens if token > after}
        if not tokens:
            return
        page = sorted(tokens)[:PAGE_TOKENS]  # beyond these, a member may have tokens that it has not sent yet
        yield page
        after = page[-1]


async def _list_rows(shard: Shard, id: str) -> AsyncIterator[str]:
    """Yield the tokens for the listing of a blob with many references."""
    found = await Lookup.ask(shard, id, shard.placement.online)
    members = [*found.headers]
    is_listed = False
    async for page in token_pages(shard, id, members):
        known = (await Lookup.ask(shard, id, members, *page, is_needed=True)).puts
        for token in page:
            if token in known.live:
                is_listed = True
                yield token
    if not is_listed and ANONYMOUS in found.puts.live:
        yield ANONYMOUS


async def live_puts(shard: Shard, blobs: Sequence[Header]) -> AsyncIterator[tuple[Header, str]]:
    """Yield each of ``blobs`` with the token of each put that no keeper knows to be deleted.

    Members do not list their tombstones, which may far outnumber their blobs.
    """
    silent: set[NodeId] = set()

    async def ask(blob: Header) -> tuple[Header, Lookup]:
        holders = shard.placement.holders(blob.id, COPIES)
        found = await Lookup.ask(shard, blob.id, [member for member in holders if member not in silent])
        silent.update(found.silent)
        return blob, found

    for start in range(0, len(blobs), CHECKED_AT_ONCE):
        for blob, found in await asyncio.gather(*map(ask, blobs[start : start + CHECKED_AT_ONCE])):
            if blob.rest is not None or found.has_rows:
                async for token in _list_rows(shard, blob.id):
                    yield blob, token
            else:
                for token in joined(blob, *found.headers.values()).listed:
                    yield blob, token


def absent_writers(context: Context) -> list[NodeId]:
    """Return the offline members that may have blobs on their disks."""
    return [*filter(context.rights.may_write, context.members.absent_disks())]


def list_names(context: Context, members: Sequence[NodeId]) -> str:
    """Join the names of ``members`` for the text of an error."""
    names = [context.members.name_of(member) for member in dict.fromkeys(members)]
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more

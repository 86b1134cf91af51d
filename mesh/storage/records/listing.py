"""Lists records. Each member filters its own copies, and sends only the newest ones that match."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import dataclass
from math import inf

from msgspec.structs import replace

from mesh.base.errors import AnswerLost, MeshError, StorageFault
from mesh.core.extension import Context
from mesh.messaging.content.received import Request
from mesh.storage.records.client import Answers, Client
from mesh.storage.records.extension import LIST
from mesh.storage.records.index import END, FIRST, PAGE, ended_ms_of, key_of
from mesh.storage.records.keeper import Keeper
from mesh.storage.records.labels import Query, decode_query, label_of
from mesh.storage.records.log import copies_in, is_committed, is_obsolete, rank
from mesh.storage.records.wire import Find, Header, decode_headers, encode
from mesh.transport.identity import NodeId

LIST_BYTES = 64 << 10  # of headers in one message
LIST_SILENT_S = 5.0  # a member that sends nothing of its list for this long counts as silent
HEARTBEAT_S = 1.0  # so one that is still searching sends an empty page
RELAYED_S = 2.0  # a relayed request without any page is sent again then, since a loss on its way is not reported
AT_ONCE = 200  # copies that are compared with other keepers


@dataclass(frozen=True, slots=True)
class Listed:
    """``headers``: the best copy of each record, newest first. Its state may be another one than the query names, if
    only an outdated copy has matched. ``provisional``: the keys of those whose last line may still be replaced.
    ``has_old``: one of the members stores records of format 2."""

    headers: list[Header]
    provisional: set[str]
    silent: list[NodeId]
    has_old: bool


class Listing:
    """Asks all members for their records, and answers such requests."""

    def __init__(self, context: Context, client: Client, keeper: Keeper) -> None:
        self._context, self._client, self._keeper = context, client, keeper
        self._members, self._store = client.members, keeper.store
        context.serve(LIST, self._on_list)

    # -- asking ------------------------------------------------------------------------------------------------------

    async def ask_all(self, query: Query) -> Listed:
        """The newest of all members' lists, up to the limit. Each of them is among the newest on its keepers too."""
        await self._context.wait_for_mesh()
        found: dict[str, Header] = {}
        answers: Answers = {}
        reports: dict[str, dict[bytes, Header]] = {}  # the open copies, by the keeper that has shown them

        async def read(member: bytes, limit: asyncio.Timeout, first_page_s: float | None) -> None:
            pages = self._context.stream(NodeId(member), LIST, encode(query))
            async with aclosing(pages), asyncio.timeout(first_page_s) as first_page:
                async for raw in pages:
                    for each in decode_headers(raw):
                        if each.key not in found or rank(each) > rank(found[each.key]):
                            found[each.key] = each
                        if not each.is_sealed and member in each.config.members:
                            reports.setdefault(each.key, {})[member] = each
                    first_page.reschedule(None)
                    limit.reschedule(asyncio.get_running_loop().time() + LIST_SILENT_S)

        async def ask(member: bytes) -> bool:
            try:
                async with asyncio.timeout(LIST_SILENT_S) as limit:
                    answers.update(await self._client.poll((member,), Find("-")))  # it opens its records for that
                    try:
                        await read(member, limit, None if self._context.is_linked(NodeId(member)) else RELAYED_S)
                    except (AnswerLost, TimeoutError):  # a stream also ends with a link that the overlay replaces
                        await read(member, limit, None)
            except (MeshError, TimeoutError):
                return False
            return True

        async def best_of(header: Header) -> Header | None:
            survey = await self._client.survey(header.key, header.config.members)
            reports.setdefault(header.key, {}).update(copies := copies_in(survey))
            best = max([header, *copies.values()], key=rank)
            return None if not best.is_sealed and is_obsolete(best, survey) else best

        present = self._members.present()
        answered = await asyncio.gather(*map(ask, present))
        heard = {member for member, has_answered in zip(present, answered, strict=True) if has_answered}
        headers = sorted(found.values(), key=lambda each: (-label_of(each.head).at_ms, each.key))[: query.limit or None]
        doubted = [  # a keeper that has left a record out may have a better copy, or may have removed it
            each
            for each in headers
            if not each.is_sealed and len(reports.get(each.key, ())) < len(heard & {*each.config.members})
        ]
        best: dict[str, Header | None] = {}
        for first in range(0, len(doubted), AT_ONCE):
            some = doubted[first : first + AT_ONCE]
            best |= zip([each.key for each in some], await asyncio.gather(*map(best_of, some)), strict=True)
        headers = [header for each in headers if (header := best.get(each.key, each)) is not None]
        silent = dict.fromkeys([*(each for each in present if each not in heard), *self._members.away()])
        provisional = {each.key for each in headers if not is_committed(each, reports.get(each.key, {}))}
        return Listed(headers, provisional, [*map(NodeId, silent)], any(each.has_old for each in answers.values()))

    # -- answering ---------------------------------------------------------------------------------------------------

    async def _on_list(self, request: Request[bytes]) -> AsyncIterator[bytes]:
        await self._keeper.loaded.wait()
        page: list[Header] = []
        size, sent_at = 0, self._context.clock()
        async with aclosing(self._keys(decode_query(request.body))) as batches:
            async for keys in batches:
                for key in keys:
                    if (row := await self._store.row(key)) is not None:
                        page.append(replace(row.header, notes={}))
                        size += len(row.header.head) + 256
                    if size > LIST_BYTES:
                        yield encode(page)
                        page, size, sent_at = [], 0, self._context.clock()
                if self._context.clock() - sent_at > HEARTBEAT_S:
                    yield encode(page)
                    page, size, sent_at = [], 0, self._context.clock()
                await asyncio.sleep(0)
        yield encode(page)

    async def _keys(self, query: Query) -> AsyncGenerator[list[str], None]:
        """The keys of the records to send, in batches that may be empty."""
        best: list[tuple[int, str]] = []
        needed_ms = -inf  # a record that was submitted earlier is beyond the limit
        async with aclosing(self._matches(query)) as pages:
            async for matches, rest_ms in pages:
                if not query.limit:
                    yield [key for _, key in matches]
                    continue
                best += matches
                if len(best) > query.limit + query.limit // 4 or (len(best) >= query.limit and needed_ms == -inf):
                    best = sorted({*best})[: query.limit]
                    needed_ms = -best[-1][0] if len(best) == query.limit else -inf
                if rest_ms < needed_ms:
                    break
                yield []
        best = sorted({*best})[: query.limit]
        for first in range(0, len(best), PAGE):
            yield [key for _, key in best[first : first + PAGE]]

    async def _matches(self, query: Query) -> AsyncGenerator[tuple[list[tuple[int, str]], float], None]:
        """Pages of matching records, each as its negated time of submission and its key. With each page comes a time
        after which none of the remaining records was submitted."""
        keys = [key for key in self._store.open if key.startswith(query.prefix) and key not in self._keeper.doubted]
        if query.prefix and query.with_sealed:
            with suppress(StorageFault):
                await self._store.buffer.written()
            async for row in self._store.sealed_rows(query.prefix):
                yield _matching(query, [row.header]), inf
        for first in range(0, len(keys), PAGE):
            rows = [await self._store.row(key) for key in keys[first : first + PAGE]]
            yield _matching(query, [row.header for row in rows if row is not None]), inf
        after = FIRST if query.with_sealed and not query.prefix else END
        while after != END and (after == FIRST or query.since_ms is None or ended_ms_of(after) >= query.since_ms):
            entries, after = self._store.index.page(after)
            matches = [
                (-each.at_ms, key_of(name))
                for name, each in entries
                if query.matches(key_of(name), each.name, each.namespace, each.state, each.at_ms)
            ]
            yield matches, -inf if after == END else ended_ms_of(after)


def _matching(query: Query, headers: list[Header]) -> list[tuple[int, str]]:
    labels = [(each.key, label_of(each.head)) for each in headers if each.head]
    return [
        (-it.at_ms, key)
        for key, it in labels
        if query.matches(key, it.name, it.namespace, it.state, it.at_ms, it.question)
    ]

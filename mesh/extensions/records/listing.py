"""Lists task records by scatter-gather. Each member filters its own copies, and sends the newest that match."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossamer.mesh.base.errors import AnswerLost, MeshError, StorageFault
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.index import END, FIRST, PAGE, ended_ms_of, key_of
from gossamer.mesh.extensions.records.keeper import Keeper
from gossamer.mesh.extensions.records.labels import Query, decode_query, label_of
from gossamer.mesh.extensions.records.log import copies_in, is_committed, is_obsolete, rank
from gossamer.mesh.extensions.records.restored import is_held
from gossamer.mesh.extensions.records.task_names import LIST
from gossamer.mesh.extensions.records.wire import FIND_NOTHING, Header, decode_headers, encode
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.identity import NodeId

LIST_BYTES = 64 << 10  # size of headers in one message
HEADER_BYTES = 256  # an estimate, without the head
LIST_SILENT_S = 5.0  # a member that sends nothing of its list for this long counts as silent
HEARTBEAT_S = 1.0  # a member that is still searching sends an empty page this often
AT_ONCE = 200  # copies that are compared with other keepers


@dataclass(frozen=True, slots=True)
class Listed:
    """The result of a list. ``headers`` has the best copy of each record, the newest record first.

    Its state may be another one than the query names, if only an outdated copy has matched.
    """

    headers: list[Header]
    provisional: set[str]  # the keys of those whose last line may still be replaced
    silent: list[NodeId]  # members that may have further records
    has_old: bool  # one of the members stores records of format 2
    held: set[str]  # the keys of those that are held after a restore


@dataclass(slots=True)
class _Received:
    """What the members have sent for one list so far."""

    best: dict[str, Header] = field(default_factory=dict)  # by key
    copies: dict[str, dict[bytes, Header]] = field(default_factory=dict)  # of open records, by key and keeper
    heard: set[bytes] = field(default_factory=set)  # the members whose lists are complete
    has_old: bool = False

    def add(self, member: bytes, header: Header) -> None:
        key = header.key
        if key not in self.best or rank(header) > rank(self.best[key]):
            self.best[key] = header
        if not header.is_sealed and member in header.config.members:
            self.copies.setdefault(key, {})[member] = header

    def may_be_outdated(self, header: Header) -> bool:
        if header.is_sealed:
            return False
        # A keeper that has left the record out may have a better copy, which does not match, or may have removed it.
        heard_keepers = self.heard.intersection(header.config.members)
        return len(self.copies.get(header.key, ())) < len(heard_keepers)


class _Match(Struct, frozen=True, order=True, gc=False):
    """A record's place in a list. The time of submission is negated, so that the newest record sorts first."""

    negated_at_ms: int
    key: str


class _Matches(NamedTuple):
    """One page of a search. No record on a later page was submitted after ``rest_until_ms``."""

    matches: list[_Match]
    rest_until_ms: float = inf


class Listing:
    """Asks all members for their records, and answers such requests."""

    def __init__(self, context: Context, client: Client, keeper: Keeper) -> None:
        self._context = context
        self._client = client
        self._keeper = keeper
        self._members = client.members
        self._store = keeper.store
        context.serve(LIST, self._on_list)

    # -- asking ------------------------------------------------------------------------------------------------------

    async def ask_all(self, query: Query) -> Listed:
        """Merge the lists of all members.

        Each member can apply the limit, since the newest records of the mesh are among the newest on their keepers.
        """
        await self._context.wait_for("first member")
        received = _Received()
        present = self._members.present()
        await asyncio.gather(*(self._ask(member, query, received) for member in present))
        newest = sorted(received.best.values(), key=lambda header: _Match(-label_of(header.head).at_ms, header.key))
        if query.limit:
            newest = newest[: query.limit]
        unsure = list(filter(received.may_be_outdated, newest))
        for first in range(0, len(unsure), AT_ONCE):
            batch = unsure[first : first + AT_ONCE]
            await asyncio.gather(*(self._compare(header, received) for header in batch))
        headers = [received.best[header.key] for header in newest if header.key in received.best]
        provisional = {
            header.key for header in headers if not is_committed(header, received.copies.get(header.key, {}))
        }
        unheard = [member for member in present if member not in received.heard]
        successors = [member for member in self._keeper.successors() or () if member not in present]
        silent = [NodeId(member) for member in dict.fromkeys(unheard + successors + self._members.away())]
        held = {header.key for header in headers if is_held(header, received.copies.get(header.key, {}))}
        return Listed(headers, provisional, silent, received.has_old, held)

    async def _ask(self, member: bytes, query: Query, received: _Received) -> None:
        """Add the list of one member to ``received``. If that fails, the member is not among those ``heard``."""
        node = NodeId(member)

        async def read(silence: asyncio.Timeout) -> None:
            pages = self._context.stream(node, LIST, encode(query))
            async with aclosing(pages):
                async for raw in pages:
                    for header in decode_headers(raw):
                        received.add(member, header)
                    silence.reschedule(asyncio.get_running_loop().time() + LIST_SILENT_S)

        with suppress(MeshError, TimeoutError):
            async with asyncio.timeout(LIST_SILENT_S) as silence:
                # A member serves lists only once it has opened its records, which any request makes it do.
                answer = await self._client.ask(member, FIND_NOTHING)
                if answer is not None and answer.has_old:
                    received.has_old = True
                try:
                    await read(silence)
                except AnswerLost:
                    # The member may be well: a stream also ends with a link that the overlay replaces.
                    await read(silence)
            received.heard.add(member)

    async def _compare(self, header: Header, received: _Received) -> None:
        """Replace a copy in ``received`` with the best one of its keepers, or remove it if it is obsolete."""
        answers = await self._client.survey(header.key, header.config.members)
        copies = copies_in(answers)
        received.copies.setdefault(header.key, {}).update(copies)
        best = max([header, *copies.values()], key=rank)
        if not best.is_sealed and is_obsolete(best, answers):
            del received.best[header.key]
        else:
            received.best[header.key] = best

    # -- answering ---------------------------------------------------------------------------------------------------

    async def _on_list(self, request: Request[bytes]) -> AsyncIterator[bytes]:
        await self._keeper.loaded.wait()
        page: list[Header] = []
        page_bytes = 0
        sent_at = self._context.clock()
        async with aclosing(self._keys(decode_query(request.body))) as batches:
            async for keys in batches:
                for key in keys:
                    row = await self._store.row(key)
                    if row is not None:
                        page.append(replace(row.header, notes={}))
                        page_bytes += len(row.header.head) + HEADER_BYTES
                    if page_bytes > LIST_BYTES:
                        yield encode(page)
                        page = []
                        page_bytes = 0
                        sent_at = self._context.clock()
                if self._context.clock() - sent_at > HEARTBEAT_S:
                    yield encode(page)
                    page = []
                    page_bytes = 0
                    sent_at = self._context.clock()
                await asyncio.sleep(0)
        yield encode(page)

    async def _keys(self, query: Query) -> AsyncGenerator[list[str]]:
        """Yield the keys of the records to send, in batches. Empty batches let the caller send its heartbeats."""
        limit = query.limit
        newest: list[_Match] = []
        cutoff_ms = -inf  # a record that was submitted earlier is beyond the limit
        async with aclosing(self._search(query)) as pages:
            async for page in pages:
                if not limit:
                    yield [match.key for match in page.matches]
                    continue
                newest += page.matches
                # With a large limit, sorting after every page would be slow.
                has_surplus = len(newest) > limit + limit // 4
                can_set_first_cutoff = len(newest) >= limit and cutoff_ms == -inf
                if has_surplus or can_set_first_cutoff:
                    newest = _newest(newest, limit)
                    cutoff_ms = -newest[-1].negated_at_ms if len(newest) == limit else -inf
                if page.rest_until_ms < cutoff_ms:
                    break
                yield []
        newest = _newest(newest, limit)
        for first in range(0, len(newest), PAGE):
            yield [match.key for match in newest[first : first + PAGE]]

    async def _search(self, query: Query) -> AsyncGenerator[_Matches]:
        """Yield the records on this node that pass the filters of ``query``."""
        # The open keys are noted before any sealed record is read, so one that is sealed meanwhile is not missed. A
        # possibly obsolete copy would show a task as open that may have ended long ago.
        keys = [
            key for key in self._store.open if key.startswith(query.prefix) and key not in self._keeper.maybe_obsolete
        ]
        if query.prefix and query.with_sealed:
            # The scan reads only the disk, and would miss a record that was just sealed.
            with suppress(StorageFault):
                await self._store.buffer.written()
            async for row in self._store.sealed_rows(query.prefix):
                yield _matching(query, [row.header])
        for first in range(0, len(keys), PAGE):
            rows = [await self._store.row(key) for key in keys[first : first + PAGE]]
            yield _matching(query, [row.header for row in rows if row is not None])
        if query.prefix or not query.with_sealed:
            return
        position = FIRST
        while position != END:
            page = self._store.index.page(position)
            position = page.last
            matches = [
                _Match(-entry.at_ms, key_of(name))
                for name, entry in page.entries
                if query.matches(key_of(name), entry.name, entry.namespace, entry.state, entry.at_ms)
            ]
            # The index is ordered by the ends of tasks, and no task is submitted after its end.
            rest_until_ms = -inf if position == END else ended_ms_of(position)
            yield _Matches(matches, rest_until_ms)
            if query.since_ms is not None and rest_until_ms < query.since_ms:
                return


def _newest(matches: list[_Match], limit: int) -> list[_Match]:
    # A record that is sealed during the search is found twice, and must not take two places.
    return sorted(set(matches))[:limit]


def _matching(query: Query, headers: list[Header]) -> _Matches:
    matches = []
    for header in headers:
        if not header.head:
            continue
        label = label_of(header.head)
        if query.matches(header.key, label.name, label.namespace, label.state, label.at_ms, label.question):
            matches.append(_Match(-label.at_ms, header.key))
    return _Matches(matches)

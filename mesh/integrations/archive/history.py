"""Implements ``node.history()``: queries all members and the external database, and merges their results."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from datetime import datetime, timedelta
from math import inf
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from gossamer.mesh.base.durations import seconds
from gossamer.mesh.base.errors import AnswerLost, MeshError
from gossamer.mesh.core.extension import UNKNOWN_MEMBERS, Context
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.integrations.archive.interface import TIME_MS_MAX, ArchiveQuery, ArchiveRow, valid_time
from gossamer.mesh.integrations.archive.items import encode
from gossamer.mesh.integrations.archive.visibility import Find, hidden_from, visible
from gossamer.mesh.integrations.archive.wire import FIND, KNOWN, messages
from gossamer.transport.identity import NodeId

PAGE = 200  # rows that a member sends at once
EVENTS_PAGE = 2000  # each page replays a journal, whose size is limited
MEMBER_S = 10.0  # timeout after which a member counts as unresponsive
KNOWN_S = 3.0  # timeout for the versions that a member has of some rows
TIMESTAMP_LEAST_S = 1e9  # the year 2001 as a time, and 31 years as a duration

STATES = {
    "task": ("completed", "failed", "canceled", "rejected"),
    "call": ("completed", "failed"),
    "key": ("present", "deleted"),
}
EXPECTED = {
    "kind": 'kind must be "task", "event", "call" or "key"',
    "id": "id must be a string, such as task.id",
    "name": "name must be a string or None",
    "states": "state must be a string or a list of strings",
    "limit": "limit must be a positive integer, or None for all rows",
}


class ArchiveList(list[ArchiveRow]):
    """A list of ``ArchiveRow``, newest first.

    ``silent`` names the members and databases that did not answer. Rows that only they have are missing.
    ``has_more`` is true if older rows match too, and were left out because of ``limit``.
    ``archives`` is the number of members that answered and keep an archive.
    """

    silent: tuple[str, ...] = ()
    has_more: bool = False
    archives: int = 0


class FindRequest(Struct, array_like=True, frozen=True):
    """A history query to a member. ``asked`` names the database that the requester reads itself, or is ""."""

    query: ArchiveQuery
    asked: str


class Reply(Struct, array_like=True, frozen=True):
    """A member's response to a history query. ``silent`` names its database if that did not respond."""

    has_archive: bool
    rows: list[ArchiveRow] = []
    silent: tuple[str, ...] = ()


def checked_query(now_ms: int, *, since: float | timedelta | datetime | None = None, **fields: Any) -> ArchiveQuery:
    """Build and validate a query. Raises ``ValueError`` and ``TypeError``."""
    if isinstance(since, datetime):
        fields["since_ms"] = valid_time(round(since.timestamp() * 1000))
    elif isinstance(since, int | float) and TIMESTAMP_LEAST_S <= since < inf:
        if 1000 * since > TIME_MS_MAX:
            raise ValueError(f"since must be in seconds, as from time.time(); {since!r:.80} is too large")
        fields["since_ms"] = int(1000 * since)
    elif since is not None:
        fields["since_ms"] = valid_time(now_ms - round(1000 * seconds("since", since)))
    for name, given in fields.items():
        try:
            _validated({name: given})
        except OverflowError, TypeError, ValueError:
            raise ValueError(f"{EXPECTED.get(name, f'{name} is a time or position')}, not {given!r:.80}") from None
    query = _validated(fields)
    if query.kind in STATES and (wrong := [each for each in query.states if each not in STATES[query.kind]]):
        raise ValueError(f"invalid {query.kind} state {wrong[0]!r:.80}: use one of {', '.join(STATES[query.kind])}")
    if query.kind == "event" and not query.id:
        raise ValueError("events can only be read for one task: give its id")
    return query


def _validated(fields: dict[str, Any]) -> ArchiveQuery:
    return msgspec.msgpack.decode(encode(ArchiveQuery(**fields)), type=ArchiveQuery)


def newest(rows: list[ArchiveRow]) -> list[ArchiveRow]:
    """Select the copy of each row that has the highest version."""
    return [*{each.row_id: each for each in sorted(rows, key=lambda each: each.version)}.values()]


async def read_pages(
    query: ArchiveQuery,
    find: Find,
    current: Callable[[list[ArchiveRow]], Awaitable[list[ArchiveRow]]] | None = None,
) -> ArchiveList:
    """The answer to a query with any limit. ``current`` removes outdated or hidden rows from a page."""
    rows, before, size = list[ArchiveRow](), query.before, EVENTS_PAGE if query.kind == "event" else PAGE
    while len(rows) <= query.limit:
        page = await find(asked := replace(query, before=before, limit=min(size, query.limit + 1 - len(rows))))
        rows += page if current is None else await current(page)
        if len(page) < asked.limit:
            break
        before = page[-1].position
    found = ArchiveList(rows[: query.limit])
    found.has_more = len(rows) > query.limit
    return found


class Search:
    """One query to all members. ``here`` answers for this node, and ``asked`` is the database that it reads."""

    def __init__(self, context: Context, here: Callable[[FindRequest], Awaitable[Reply]], asked: str) -> None:
        self._context, self._here, self._asked = context, here, asked
        self._silent: dict[str, None] = {}
        self._members: list[NodeId] = []  # members that have an archive, and have answered so far
        self._keys: set[str] = set()  # the row ids of the mirrored keys that were listed

    async def run(self, query: ArchiveQuery) -> ArchiveList:
        context = self._context
        await context.wait_for("required member")
        misses_mesh = context.joining.misses_mesh()
        self._members = [id for id, each in context.peers.items() if each.is_present]
        found = await read_pages(query, self._find, self._shown)
        members = RecordsExtension.of(context.node).records.members
        away = (members.name(each) for each in members.away() if NodeId(each) not in self._members)
        found.silent, found.archives = tuple(self._silent | dict.fromkeys(away)), len(self._members)
        if misses_mesh and not found.silent:
            found.silent = (UNKNOWN_MEMBERS,)
        return found

    async def _find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        replies = await asyncio.gather(*(self._ask(each, query) for each in self._members))
        self._members = [member for member, reply in zip(self._members, replies, strict=True) if reply.has_archive]
        self._silent |= dict.fromkeys(name for each in replies for name in each.silent)
        rows = [row for each in replies for row in each.rows]
        # Copies at different positions stay, so that the page is full. ``_current`` removes the outdated ones.
        return query.select({each.position: each for each in sorted(rows, key=lambda each: each.version)}.values())

    async def _ask(self, member: NodeId, query: ArchiveQuery) -> Reply:
        context = self._context
        name = peer.name if (peer := context.peers.get(member)) else member.short
        with suppress(MeshError, TimeoutError, ValueError):
            async with asyncio.timeout(MEMBER_S):
                if member == context.id:
                    return await self._here(FindRequest(query, ""))
                request = encode(FindRequest(query, self._asked))
                with suppress(AnswerLost):  # a stream also ends with a link that the overlay replaces
                    return await self._read(member, request)
                return await self._read(member, request)
        return Reply(has_archive=False, silent=(name,))

    async def _read(self, member: NodeId, request: bytes) -> Reply:
        async with aclosing(messages(self._context.node.stream(member, FIND, request))) as replies:
            return msgspec.msgpack.decode(await anext(replies, b""), type=Reply)

    async def _shown(self, page: list[ArchiveRow]) -> list[ArchiveRow]:
        """Filter the rows for the caller: a client or a user of the live page may see less than this node."""
        hidden = hidden_from(self._context) | hidden_from(self._context, self._context.id)
        page = await visible(page, hidden, self._find)
        return await self._current(self._without_repeated_keys(page))

    def _without_repeated_keys(self, page: list[ArchiveRow]) -> list[ArchiveRow]:
        """Keep the first, and so newest, row of each key. Each mirror has its own row, even a stopped mirror."""
        rows = []
        for row in page:
            if row.row_id not in self._keys:
                rows.append(row)
            if row.kind == "key":
                self._keys.add(row.row_id)
        return rows

    async def _current(self, page: list[ArchiveRow]) -> list[ArchiveRow]:
        """Drop outdated rows. After a retry, a former keeper still has the earlier end of a task or its children."""
        failed = [row.row_id for row in page if row.kind == "task" and row.state in ("failed", "canceled")]
        if not failed:
            return page

        async def known(member: NodeId) -> dict[str, tuple[int, int]]:
            with suppress(MeshError, ValueError):
                found = await self._context.request(member, KNOWN, failed, timeout=KNOWN_S)
                return msgspec.convert(found, dict[str, tuple[int, int]])
            return {}

        answers = [*await asyncio.gather(*map(known, self._members))]
        answers.append({each.row_id: (each.version, each.at_ms) for each in newest(page)})
        latest = {id: max(each[id] for each in answers if id in each) for id in failed}
        return [each for each in page if each.row_id not in latest or latest[each.row_id][1] == each.at_ms]

"""An archive in Redis or Valkey: ``redis://HOST/DATABASE_NUMBER``.

PREFIX:KIND          a hash of the packed rows, by ``row_id``
PREFIX:KIND:index    a sorted set, ordered by text: each row once by time, state, name and id, followed by its position
PREFIX:KIND:entries  a hash with each row's version and its members of the index, separated by spaces
"""

from collections.abc import Sequence
from typing import Any, Self

from redis.asyncio import ConnectionPool, Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError, NoPermissionError, OutOfMemoryError, ReadOnlyError, ResponseError

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.redis_url import OPTIONS, RedisUrl
from gossamer.mesh.integrations.archive.columns import TABLES
from gossamer.mesh.integrations.archive.drivers import checked_prefix
from gossamer.mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow, Kind

PAGE = 500  # rows that one script removes, or one command reads
BY_TIME = "time/"

_REMOVE_ENTRIES = """
local function remove_entries(entries)
  for member in string.gmatch(string.sub(entries, 21), '%S+') do redis.call('ZREM', KEYS[2], member) end
end
"""
# Numbers in Lua are floats, so a version is compared as 20 digits.
PUT = f"""{_REMOVE_ENTRIES}
for at = 1, #ARGV, 3 do
  local id, entries, old = ARGV[at], ARGV[at + 1], redis.call('HGET', KEYS[3], ARGV[at])
  if not old or string.sub(old, 1, 20) < string.sub(entries, 1, 20) then
    redis.call('HSET', KEYS[1], id, ARGV[at + 2])
    if old then remove_entries(old) end
    for member in string.gmatch(string.sub(entries, 21), '%S+') do redis.call('ZADD', KEYS[2], 0, member) end
    redis.call('HSET', KEYS[3], id, entries)
  end
end
"""
PRUNE = f"""{_REMOVE_ENTRIES}
local old = redis.call('ZRANGEBYLEX', KEYS[2], '[{BY_TIME}', ARGV[1], 'LIMIT', 0, {PAGE})
for _, member in ipairs(old) do
  local id = string.match(member, '^{BY_TIME}%d+/(.*)')
  remove_entries(redis.call('HGET', KEYS[3], id) or '')
  redis.call('ZREM', KEYS[2], member)
  redis.call('HDEL', KEYS[1], id)
  redis.call('HDEL', KEYS[3], id)
end
return #old
"""

REMEDIES = {
    AuthenticationError: "Check the user and the password",
    NoPermissionError: "Allow the user EVAL, TIME, and reading and writing the keys that begin with the prefix",
    OutOfMemoryError: "Raise the server's maxmemory, or add keep_days= to the URL",
    ReadOnlyError: "Give the primary server in the URL",
}
OTHER_REFUSAL = "See the server's log. The archive needs one server, not a cluster, and a prefix= of its own"


class _Client(Redis):  # type: ignore[misc, unused-ignore]
    """Gives each refusal of the server its remedy."""

    async def execute_command(self, *words: Any, **options: Any) -> Any:
        try:
            return await super().execute_command(*words, **options)
        except (AuthenticationError, ResponseError) as failed:
            raise AdapterError(
                f"{type(failed).__name__}: {failed}", REMEDIES.get(type(failed), OTHER_REFUSAL)
            ) from None


class RedisArchive:
    """The Redis driver. A write is as durable as the server's ``appendonly`` and ``appendfsync`` make it."""

    def __init__(self, url: Url) -> None:
        self._prefix = checked_prefix(url, *OPTIONS)
        self._server = RedisUrl(url)

    async def __aenter__(self) -> Self:
        never = Retry(NoBackoff(), 0)  # the supervisor retries
        pool = ConnectionPool(connection_class=self._server.connection_class, retry=never, **self._server.arguments())
        self._redis = _Client.from_pool(pool)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._redis.aclose()

    def _keys(self, kind: Kind) -> tuple[str, str, str]:
        rows = f"{self._prefix}:{TABLES[kind].suffix}"
        return rows, f"{rows}:index", f"{rows}:entries"

    async def put(self, rows: Sequence[ArchiveRow]) -> None:
        arguments: list[str | bytes] = []
        for row in rows:
            packed = row.pack()
            indexes = BY_TIME, _index("state", row.state), _index("name", row.name), _index("id", row.id)
            members = " ".join(each + _position(*row.position) for each in indexes)
            arguments += row.row_id, f"{row.version:020d} {members}", packed
        await self._redis.eval(PUT, 3, *self._keys(rows[0].kind), *arguments)

    async def find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        if query.id:  # these members are not in the order of time, so all are read
            start = _index("id", query.id).removesuffix("/")
            members = await self._redis.zrangebylex(self._keys(query.kind)[1], f"[{start}", f"({start}~")
            positions = sorted((each.decode().split("/", 2)[2] for each in members), reverse=True)
            found: list[ArchiveRow] = []
            for first in range(0, len(positions), PAGE):
                if len(found) < query.limit:
                    found += await self._read(query, positions[first : first + PAGE])
        elif query.states:
            found = [row for each in {*query.states} for row in await self._scan(query, _index("state", each))]
        else:
            found = await self._scan(query, BY_TIME if query.name is None else _index("name", query.name))
        return query.select({row.row_id: row for row in found}.values())  # a row may change between two reads

    async def _scan(self, query: ArchiveQuery, index: str) -> list[ArchiveRow]:
        """At least ``limit`` of the newest rows in one index that match, or all."""
        last, first = "~" if query.before is None else _position(*query.before), _position(query.since_ms, "")
        found: list[ArchiveRow] = []
        count = min(query.limit, PAGE)
        while len(found) < query.limit:
            members = await self._redis.zrevrangebylex(
                self._keys(query.kind)[1], f"({index}{last}", f"[{index}{first}", 0, count
            )
            if not (positions := [each.decode().removeprefix(index) for each in members]):
                break
            found += await self._read(query, positions)
            last, count = positions[-1], PAGE
        return found

    async def _read(self, query: ArchiveQuery, positions: list[str]) -> list[ArchiveRow]:
        packed = await self._redis.hmget(self._keys(query.kind)[0], [each.partition("/")[2] for each in positions])
        return [*filter(query.matches, map(ArchiveRow.unpack, filter(None, packed)))]

    async def now_ms(self) -> int:
        seconds, _ = await self._redis.time()
        return 1000 * int(seconds)

    async def prune(self, kind: Kind, before_ms: int) -> None:
        while await self._redis.eval(PRUNE, 3, *self._keys(kind), f"({BY_TIME}{_position(before_ms, '')}") == PAGE:
            pass


def _index(field: str, text: str) -> str:
    return f"{field}/{text.encode().hex()}/"


def _position(at_ms: int, row_id: str) -> str:
    return f"{at_ms:015d}/{row_id}"

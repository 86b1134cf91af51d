"""An archive in MongoDB: ``mongodb://USER@HOST/DATABASE``."""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Self

from bson import DatetimeMS, Decimal128, encode
from pymongo import AsyncMongoClient, ReplaceOne
from pymongo.errors import BulkWriteError, ConfigurationError, InvalidDocument, OperationFailure

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.integrations.archive.columns import TABLES, as_text, converted
from gossamer.mesh.integrations.archive.errors import RowRefused
from gossamer.mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow, Kind
from gossamer.mesh.integrations.archive.mongodb_url import MongoUrl

DOCUMENT_BYTES_MAX = (16 << 20) - 1024  # the server's limit, less the id
MEASURED_BYTES = 1 << 20  # a row that is packed into fewer fits with the copy of its value
DUPLICATE_KEY = 11000
# BadValue, Overflow, DollarPrefixedFieldName, DocumentValidationFailure, and three for a document that is too large.
FAULTS_OF_ROWS = frozenset({2, 15, 52, 121, 10334, 17419, 17420})
REMEDIES = {
    13: "Give the URL a user who has the role readWrite on this database",
    18: "Check the user and the password, and name the user's database with authSource=",
    8000: "Check the user, the password, and the user's roles and the quota in Atlas",
}

_KEY_ESCAPES = str.maketrans({".": "\uff0e", "$": "\uff04", "\uff0e": "␛\uff0e", "\uff04": "␛\uff04"})  # full width


class MongoArchive:
    """The MongoDB driver. Each kind has a collection, with the same fields as the tables in SQL."""

    def __init__(self, url: Url) -> None:
        self._url = url
        self._server = MongoUrl(url)
        self._indexed = set[Kind]()

    async def __aenter__(self) -> Self:
        try:
            self._client = AsyncMongoClient(**self._server.arguments())
        except (ConfigurationError, ValueError) as wrong:
            raise AdapterError(str(wrong), "Correct that in the URL") from None
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._client.close()

    def _collection(self, kind: Kind) -> Any:
        return self._client[self._url.path or "gossamer"][f"{self._server.prefix}_{TABLES[kind].suffix}"]

    async def put(self, rows: Sequence[ArchiveRow]) -> None:
        with _with_remedies():
            collection = self._collection(kind := rows[0].kind)
            if kind not in self._indexed:
                await collection.create_index([("at", 1), ("_id", 1)])
                await collection.create_index(TABLES[kind].id)
                if kind == "task":
                    await collection.create_index([("state", 1), ("at", 1), ("_id", 1)])
                self._indexed.add(kind)
            writes = [
                ReplaceOne({"_id": row.row_id, "version": {"$lt": row.version}}, _document(row), upsert=True)
                for row in rows
            ]
            # A duplicate key means that the row is there. One that another node inserted just now may be older.
            if again := await _write(collection, writes):
                await _write(collection, again)

    async def find(self, query: ArchiveQuery) -> list[ArchiveRow]:
        _, id, name = TABLES[query.kind]
        where: dict[str, Any] = {"at": {"$gte": DatetimeMS(query.since_ms)}}
        if query.id:
            where[id] = {"$regex": f"^{re.escape(as_text(query.id))}"}
        if query.name is not None:
            where[name] = {"$eq": as_text(query.name)}
        if query.states:
            where["state"] = {"$in": [*map(as_text, query.states)]}
        if query.before is not None:
            where["at"]["$lte"] = at = DatetimeMS(query.before[0])
            where["$or"] = [{"at": {"$lt": at}}, {"_id": {"$lt": query.before[1]}}]
        found = self._collection(query.kind).find(where, ["packed"], sort=[("at", -1), ("_id", -1)], limit=query.limit)
        with _with_remedies():
            return [ArchiveRow.unpack(each["packed"]) for each in await found.to_list()]

    async def now_ms(self) -> int:
        with _with_remedies():
            return int(DatetimeMS((await self._client.admin.command("hello"))["localTime"]))

    async def prune(self, kind: Kind, before_ms: int) -> None:
        with _with_remedies():
            await self._collection(kind).delete_many({"at": {"$lt": DatetimeMS(before_ms)}})


@contextmanager
def _with_remedies() -> Iterator[None]:
    try:
        yield
    except OperationFailure as failed:
        reason = (failed.details or {}).get("errmsg") or str(failed)
        raise AdapterError(reason, REMEDIES.get(failed.code or 0, "See the server's log")) from None


async def _write(collection: Any, writes: list[Any]) -> list[Any]:
    """Return the writes that met a duplicate key."""
    try:
        await collection.bulk_write(writes, ordered=False)
    except InvalidDocument as refused:
        raise RowRefused(f"{type(refused).__name__}: a document must be at most 16 MiB") from None
    except BulkWriteError as failed:
        errors = failed.details["writeErrors"]
        for each in (*failed.details["writeConcernErrors"], *errors):
            if each["code"] != DUPLICATE_KEY:
                raise (RowRefused if each["code"] in FAULTS_OF_ROWS else AdapterError)(each["errmsg"]) from None
        return [writes[each["index"]] for each in errors]
    except OperationFailure as failed:
        if failed.code in FAULTS_OF_ROWS:
            raise RowRefused(str(failed)) from None
        raise
    return []


def _document(row: ArchiveRow) -> dict[str, Any]:
    _, id, name = TABLES[row.kind]
    packed = row.pack()
    document = {
        id: as_text(row.id),
        name: as_text(row.name),
        "state": as_text(row.state),
        "at": DatetimeMS(row.at_ms),
        "value": converted(row.value, lambda key: as_text(key).translate(_KEY_ESCAPES), _scalar),
        "version": row.version,
        "packed": packed,
    }
    if len(packed) > MEASURED_BYTES and len(encode(document)) > DOCUMENT_BYTES_MAX:
        document["value"] = {"$large".translate(_KEY_ESCAPES): len(packed)}  # only the copy for queries is left out
    return document


def _scalar(value: Any) -> Any:
    return Decimal128(str(value)) if isinstance(value, int) and value >= 1 << 63 else value

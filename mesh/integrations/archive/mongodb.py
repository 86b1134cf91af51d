"""An archive in MongoDB: ``mongodb://USER@HOST/DATABASE``."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Self

from bson import DatetimeMS, Decimal128
from pymongo import AsyncMongoClient, ReplaceOne
from pymongo.errors import BulkWriteError, InvalidDocument, OperationFailure

from mesh.base.urls.errors import AdapterError
from mesh.base.urls.url import Url
from mesh.integrations.archive.columns import TABLES, as_text, converted
from mesh.integrations.archive.drivers import checked_prefix
from mesh.integrations.archive.errors import RowRefused
from mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow, Kind
from mesh.transport.address import join_address

PORT = 27017
SELECTION_MS = 5000  # for finding a server. It is below the supervisor's limit, so that the error has the cause
OPTIONS = ("authSource", "authMechanism", "replicaSet", "directConnection", "retryWrites", "appName")
DUPLICATE_KEY = 11000
# BadValue, Overflow, DollarPrefixedFieldName, DocumentValidationFailure, and three for a document that is too large.
FAULTS_OF_ROWS = frozenset({2, 15, 52, 121, 10334, 17419, 17420})

_KEY_ESCAPES = str.maketrans({".": "\uff0e", "$": "\uff04", "\uff0e": "␛\uff0e", "\uff04": "␛\uff04"})  # full width


class MongoArchive:
    """See ``Archive``. Each kind has a collection, with the same fields as the tables in SQL."""

    def __init__(self, url: Url) -> None:
        self._url, self._prefix = url, checked_prefix(url, *OPTIONS)
        self._hosts = [join_address(*each) for each in url.addresses(PORT)]
        if url.key is not None:
            raise url.invalid("has key=", "Put the certificate and its key into one file, and give that as cert=")
        if not re.fullmatch(r'[^/\\. "$\0]{0,63}', url.path):
            raise url.invalid("has an invalid name of a database", "Use letters, digits, _ and -")
        self._indexed = set[Kind]()

    async def __aenter__(self) -> Self:
        url = self._url
        options: dict[str, Any] = {name: url.options[name] for name in OPTIONS if name in url.options}
        if url.user:
            options = {"username": url.user, "password": url.password(), "authSource": url.path or "admin"} | options
        if url.tls():  # it checks the files, and the client takes only their names
            files = {"tlsCAFile": url.cacert, "tlsCertificateKeyFile": url.cert}
            options |= {"tls": True, **{name: str(path) for name, path in files.items() if path}}
        self._client = AsyncMongoClient(
            self._hosts, serverSelectionTimeoutMS=SELECTION_MS, w="majority", journal=True, **options
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._client.close()

    def _collection(self, kind: Kind) -> Any:
        return self._client[self._url.path or "gossamer"][f"{self._prefix}_{TABLES[kind].suffix}"]

    async def put(self, rows: Sequence[ArchiveRow]) -> None:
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
        # A duplicate key means that the row is there. If another node inserted it just now, it may be the older one.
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
        return [ArchiveRow.unpack(each["packed"]) for each in await found.to_list()]

    async def now_ms(self) -> int:
        return int(DatetimeMS((await self._client.admin.command("hello"))["localTime"]))

    async def prune(self, kind: Kind, before_ms: int) -> None:
        await self._collection(kind).delete_many({"at": {"$lt": DatetimeMS(before_ms)}})


async def _write(collection: Any, writes: list[Any]) -> list[Any]:
    """Return the writes that met a duplicate key."""
    try:
        await collection.bulk_write(writes, ordered=False)
    except InvalidDocument as refused:
        raise RowRefused(f"{type(refused).__name__}: a document may have 16 MiB") from None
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
    return {
        id: as_text(row.id),
        name: as_text(row.name),
        "state": as_text(row.state),
        "at": DatetimeMS(row.at_ms),
        "value": converted(row.value, lambda key: as_text(key).translate(_KEY_ESCAPES), _scalar),
        "version": row.version,
        "packed": packed,
    }


def _scalar(value: Any) -> Any:
    return Decimal128(str(value)) if isinstance(value, int) and value >= 1 << 63 else value

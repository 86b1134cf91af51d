"""The one suite that every driver of an archive passes."""

from __future__ import annotations

import asyncio
import json
import re
import sqlite3
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, closing
from dataclasses import replace as with_options
from itertools import count, product
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from gossamer import AdapterError, Archive, ArchiveQuery, ArchiveRow, InvalidUrl, MemoryArchive, Node, RowRefused, Url
from gossamer.mesh.integrations.archive.drivers import DRIVERS
from gossamer.mesh.integrations.archive.interface import KINDS, TIME_MS_MAX, HasClock
from gossamer.mesh.integrations.archive.reader import read_archive
from tests.mesh.integrations.archive.archives import DATABASES, PASSWORD, TEXTS, VALUE, database

_numbers = count()


@pytest.fixture(scope="module", params=["memory", *DATABASES])
def server_url(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Url]:
    if request.param == "memory":
        yield Url("memory")
    else:
        with database(request.param, tmp_path_factory.mktemp("archive")) as (url, _):
            yield Url.parse(url)


@pytest.fixture
def url(server_url: Url) -> Url:
    """With tables of its own."""
    return with_options(server_url, options={**server_url.options, "prefix": f"test{next(_numbers)}"})


@pytest.fixture
async def archive(url: Url) -> AsyncIterator[Archive]:
    async with MemoryArchive() if url.scheme == "memory" else DRIVERS.create(url) as opened:
        yield opened


def row(number: int, **fields: Any) -> ArchiveRow:
    return replace(ArchiveRow("task", f"r/{number}", 1, 1000, f"id{number}", "echo", "completed", {}), **fields)


def packed(rows: list[ArchiveRow]) -> list[bytes]:
    """Unlike the rows, these differ for 1, 1.0 and True."""
    return [each.pack() for each in rows]


async def test_an_empty_archive_answers(archive: Archive) -> None:
    for kind in KINDS:
        await archive.prune(kind, 5)
        assert await archive.find(ArchiveQuery(kind)) == []


async def test_a_server_reports_its_time(archive: Archive, url: Url) -> None:
    assert isinstance(archive, HasClock) == (url.scheme not in ("memory", "sqlite"))
    if isinstance(archive, HasClock):
        assert time.time() - 1 <= await archive.now_ms() / 1000 <= time.time()


async def test_any_value_comes_back_unchanged_and_stays_data(archive: Archive) -> None:
    deep: Any = None
    for _ in range(120):
        deep = [deep]
    for kind in KINDS:
        rows = [row(at, kind=kind, id=each, name=each, state=each, value=VALUE) for at, each in enumerate(TEXTS)]
        rows += [row(-1, kind=kind, at_ms=0, value=deep), row(-2, kind=kind, at_ms=TIME_MS_MAX, value={1: 2**64 - 1})]
        await archive.put(rows)
        assert packed(await archive.find(ArchiveQuery(kind))) == packed(ArchiveQuery(kind).select(rows))
        for text, each in zip(TEXTS, rows, strict=False):
            for only in ({"id": text}, {"name": text}, {"states": (text,)}):
                assert await archive.find(ArchiveQuery(kind, **only)) == [each]
        for pattern in ("%", "_", ".", "*", ".*", "a\0c"):
            assert await archive.find(ArchiveQuery(kind, id=pattern)) == []


async def test_the_higher_version_wins_in_any_order(archive: Archive) -> None:
    old, new = row(1, version=2**53, state="failed", at_ms=9), row(1, version=2**53 + 1, at_ms=5)
    for each in (old, new, old, new, replace(new, value="the same version")):
        await archive.put([each, row(2)])
    assert await archive.find(ArchiveQuery()) == [row(2), new]
    assert await archive.find(ArchiveQuery(states=("failed",))) == []


async def test_each_query_is_answered_as_in_memory_also_in_pages(archive: Archive) -> None:
    states, names = ("completed", "failed", "canceled"), ("a", "ab")
    rows = [
        row(n, row_id=f"{'aB-/'[n % 4]}{n}", at_ms=n % 7, state=states[n % 3], name=names[n % 2]) for n in range(40)
    ]
    await archive.put(rows)
    for id, name, some, since_ms in product(("", "id1"), (None, "a"), ((), states[1:]), (0, 4)):
        query, found = ArchiveQuery("task", id, name, some, since_ms, limit=6), list[ArchiveRow]()
        while page := await archive.find(replace(query, before=found[-1].position if found else None)):
            assert len(page) <= query.limit
            found += page
        assert found == replace(query, limit=99).select(rows)


async def test_pruning_removes_only_older_rows_of_its_kind(archive: Archive) -> None:
    await archive.put([row(n, at_ms=n) for n in range(4)])
    await archive.put([event := row(0, kind="event", at_ms=0)])
    await archive.prune("task", 2)
    assert [each.at_ms for each in await archive.find(ArchiveQuery(name="echo"))] == [3, 2]
    assert await archive.find(ArchiveQuery("event")) == [event]
    await archive.put([row(0, at_ms=0)])
    assert len(await archive.find(ArchiveQuery())) == 3


async def test_a_bad_row_is_refused_and_the_connection_still_works(archive: Archive, url: Url) -> None:
    bad = [row(2, value=2**64)]
    bad += [row(2, value="x" * (17 << 20))] if url.scheme == "mongodb" else []
    bad += [row(2, id="".join(map(chr, range(0x4E00, 0x6E00))))] if url.scheme == "postgresql" else []  # for its index
    for each in bad:
        with pytest.raises(RowRefused):
            await archive.put([row(1), each])
    await archive.put([row(1)])
    assert await archive.find(ArchiveQuery()) == [row(1)]


async def test_nodes_that_begin_at_once_store_each_row_once(archive: Archive, url: Url) -> None:
    async with AsyncExitStack() as stack:
        all = [
            archive if url.scheme == "memory" else await stack.enter_async_context(DRIVERS.create(url))
            for _ in range(4)
        ]
        batches = [[row(n, version=at) for n in range(20)][:: -1 if at % 2 else 1] for at in range(len(all))]
        await asyncio.gather(*(each.put(rows) for each, rows in zip(all, batches, strict=True)))
    assert await archive.find(ArchiveQuery()) == ArchiveQuery().select(batches[-1])


async def test_a_mirror_can_be_queried_in_the_language_of_its_database(archive: Archive, url: Url) -> None:
    keys = [row(1, id="k", state="present", value={"n": 2**64 - 1, "a.b": "\0"}), row(2, state="deleted", value=None)]
    await archive.put([replace(each, kind="key", name="shop") for each in keys])
    prefix = url.options["prefix"]
    if url.scheme == "sqlite":
        with closing(sqlite3.connect(url.path)) as db:
            [(*names, value, at)] = db.execute(f"SELECT space, key, value, at FROM {prefix}_mirror")
        assert (names, json.loads(value), at) == (
            ["shop", "k"],
            {"n": 2**64 - 1, "a.b": "␀"},
            "1970-01-01 00:00:01.000",
        )
    elif url.scheme == "postgresql":
        import asyncpg

        [(host, port)] = url.hosts
        db = await asyncpg.connect(
            None, host=host, port=port, user=url.user, password=PASSWORD, database=url.path, ssl=url.tls()
        )
        found = await db.fetch(f"SELECT space, key, (value->'n')::numeric, extract(epoch FROM at) FROM {prefix}_mirror")
        await db.close()
        assert [*map(tuple, found)] == [("shop", "k", 2**64 - 1, 1)]
    elif url.scheme == "mongodb":
        from pymongo import MongoClient

        files = {"tlsCAFile": str(url.cacert), "tlsCertificateKeyFile": str(url.cert)}
        with MongoClient(*url.hosts[0], username=url.user, password=PASSWORD, **files) as client:
            found = client[url.path][f"{prefix}_keys"].distinct("key", {"space": "shop", "value.n": {"$gt": 2**63 - 1}})
        assert found == ["k"]


async def test_a_database_that_would_lose_rows_by_its_encoding_is_refused(url: Url) -> None:
    if url.scheme != "postgresql":
        return
    import asyncpg

    [(host, port)] = url.hosts
    db = await asyncpg.connect(host=host, port=port, user=url.user, password=PASSWORD, database=url.path, ssl=url.tls())
    await db.execute("CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
    await db.close()
    with pytest.raises(AdapterError, match=r"LATIN1.*ENCODING 'UTF8'"):
        await read_archive(with_options(url, path="latin"), ArchiveQuery())


async def test_wrong_credentials_are_refused_and_not_shown(url: Url, tmp_path: Path) -> None:
    if not url.has_tls:
        return
    (wrong := tmp_path / "password").write_text(f"not {PASSWORD}")

    async def refusal(each: Url) -> str:
        with pytest.raises(AdapterError) as refused:
            await read_archive(each, ArchiveQuery())
        return str(refused.value)

    urls = with_options(url, password_file=wrong), with_options(url, cacert=None), with_options(url, cert=None)
    of_password, of_authority, _ = texts = await asyncio.gather(*map(refusal, urls))
    assert re.search("password|[Aa]uthentication failed", of_password.partition(". Check")[0])
    assert "cacert=" in of_authority
    assert not any(PASSWORD in each for each in texts)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("sqlite://", "names no file"),
        ("sqlite://host/a.db", "names no file"),
        ("sqlite:///a.db?prefix=a;b", "invalid prefix="),
        ("sqlite:///a.db?keep_days=week", "invalid keep_days="),
        ("sqlite:///a.db?table=a", "unknown option"),
        ("mysql://db/mesh", "postgresql://"),
    ],
)
def test_a_wrong_url_names_its_fault(text: str, words: str) -> None:
    with pytest.raises(InvalidUrl, match=words):
        Node(archive=text)


async def test_no_row_goes_to_a_sqlite_file_that_has_lost_its_name(tmp_path: Path) -> None:
    url, moved = (Url.parse(f"sqlite:///{tmp_path}/{name}") for name in ("a.db", "old.db"))
    async with DRIVERS.create(url) as one, DRIVERS.create(url) as two, DRIVERS.create(url) as again:
        await one.put([row(1)])
        await two.put([row(2)])
        (tmp_path / "a.db").rename(tmp_path / "old.db")
        for number, each in ((3, one), (4, two)):
            with pytest.raises(AdapterError, match=r"removed.*replaced"):
                await each.put([row(number)])
            await again.put([row(number)])
    assert await read_archive(moved, ArchiveQuery()) == [row(2), row(1)]
    assert await read_archive(url, ArchiveQuery()) == [row(4), row(3)]

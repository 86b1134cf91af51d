"""URLs as hosting providers and other clients print them, and the remedies for what a server refuses."""

from __future__ import annotations

import socket
import tempfile
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote

import pytest

from gossamer import AdapterError, ArchiveQuery, ArchiveRow, InvalidUrl, Url
from gossamer.mesh.integrations.archive.drivers import DRIVERS
from gossamer.mesh.integrations.archive.reader import read_archive
from gossamer.mesh.integrations.brokers.ends import DRIVERS as BROKERS
from tests.services import Authority, MongoDB, PostgreSQL, Redis, need_client

pytestmark = pytest.mark.services

_numbers = count()

PRINTED = {
    "Neon": "postgresql://o:hush@ep-a-pooler.neon.example/neondb?sslmode=require&channel_binding=require",
    "Neon without SNI": "postgres://o:hush@ep-a.neon.example/neondb?options=endpoint%3Dep-a&connect_timeout=15",
    "Supabase": "postgres://postgres.ab:hush@pooler.example:6543/postgres?sslmode=require&supa=base-pooler.x",
    "Prisma": "postgresql://o:hush@db.example/shop?schema=public&pgbouncer=true&connection_limit=1",
    "RDS": "postgresql://o:hush@db.rds.example:5432/shop?sslmode=verify-full&sslrootcert=global-bundle.pem",
    "Azure": "jdbc:postgresql://db.azure.example:5432/postgres?user=o@db&password=hush&sslmode=require",
    "Cloud SQL": "postgresql+asyncpg://o:hush@/shop?host=/cloudsql/project:region:db",
    "local": "postgresql:///shop",
    "Atlas": "mongodb+srv://o:hush@cluster0.ab.example/?retryWrites=true&w=majority&appName=Cluster0",
    "Cosmos": "mongodb://a:hush==@a.example:10255/?ssl=true&retrywrites=false&maxIdleTimeMS=120000&appName=@a@",
    "DocumentDB": "mongodb://o:hush@a.example:27017/?tls=true&tlsCAFile=a.pem&readPreference=secondaryPreferred",
    "Upstash": "rediss://default:hush@a.upstash.example:6379?ssl_cert_reqs=required",
    "Heroku": "rediss://:hush@ec2.example:12345?ssl_cert_reqs=CERT_NONE",
    "Azure Cache": "rediss://:hush+a=@a.cache.example:6380/0",
}


@pytest.fixture(autouse=True)
def clients() -> None:
    for server in (PostgreSQL, MongoDB, Redis):
        need_client(*server.client)


@pytest.fixture
def sockets() -> Iterator[str]:
    """A folder with a short path, in which the user of any server may write."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o777)
        yield folder


async def store(url: str, value: Any = None) -> None:
    number = next(_numbers)
    row = ArchiveRow("task", f"r{number}", 1, number, "id", "echo", "completed", value)
    async with DRIVERS.create(Url.parse(url)) as archive:
        await archive.put([row])
        assert await archive.find(ArchiveQuery(limit=1)) == [row]


async def assert_refused(url: str, words: str) -> None:
    with pytest.raises(AdapterError, match=words):
        await read_archive(Url.parse(url), ArchiveQuery())


@pytest.mark.parametrize("provider", PRINTED)
def test_a_printed_url_is_accepted_and_shown_without_its_password(provider: str) -> None:
    assert "hush" not in str(DRIVERS.parse(PRINTED[provider]))


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://db/a?sslmode=disable&channel_binding=require",
        "postgresql:///a?host=/run&channel_binding=require",
        "postgresql://db/a?gssencmode=require",
        "postgresql://db/a?ssl_min_protocol_version=TLSv1.3",
        "postgresql://db/a?sslcrl=revoked.pem",
        "postgresql://db/a?require_auth=scram-sha-256",
        "mongodb://db/a?ssl=false&tlsCAFile=a.pem",
        "rediss://db?ssl_cert_reqs=none&ssl_ca_certs=a.pem",
        "unix:///run/redis.sock?ssl=true",
    ],
)
def test_protection_that_would_not_be_given_is_refused(url: str) -> None:
    with pytest.raises(InvalidUrl):
        DRIVERS.parse(url)


async def test_postgresql_checks_what_its_url_asks_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with PostgreSQL(password="hush", mutual=True, flags=["-h", "127.0.0.1,127.0.0.2"]) as server:
        url = f"postgresql+asyncpg://test:hush@{server.address}/postgres?sslcert={server.client_cert}"
        root = f"sslrootcert={server.cacert}"
        by_system = ("sslmode=require&channel_binding=require", "sslrootcert=system", "sslmode=verify-full", "ssl=true")
        for query in ("ssl=require", root, f"{root}&sslmode=verify-full", f"{root}&channel_binding=require"):
            await store(f"{url}&{query}")
        for query in (*by_system, f"sslrootcert={Authority(tmp_path).path}"):
            await assert_refused(f"{url}&{query}", "certificate verify")
        await assert_refused(f"{url}&sslrootcert={tmp_path}/none", "Check sslrootcert=")
        await assert_refused(f"{url}&{root}&host=127.0.0.2&channel_binding=require", "mismatch")
        await store(f"{url}&{root}&host=127.0.0.2&sslmode=verify-ca")
        monkeypatch.setenv("SSL_CERT_FILE", str(server.cacert))
        for query in by_system:
            await store(f"{url}&{query}")


async def test_postgresql_takes_the_options_of_psql(tmp_path: Path) -> None:
    (passfile := tmp_path / "pgpass").write_text("*:*:*:test:hush\n")
    passfile.chmod(0o600)
    with PostgreSQL(password="hush") as server:
        url = f"postgresql://test@db.invalid:{server.port}/postgres?hostaddr=127.0.0.1&passfile={passfile}"
        await store(f"{url}&client_encoding=LATIN1&tcp_user_timeout=1000&sslcompression=0", "Grüße, 世界")
        await store(f"{url}&fallback_application_name=a&target_session_attrs=prefer-standby")
        await store(f"{url}&ssl_min_protocol_version=TLSv1.2&sslsni=1")


async def test_postgresql_by_socket_in_a_schema_and_past_a_silent_host(sockets: str) -> None:
    import asyncpg

    Path(sockets, "rules").write_text("local all all trust\nhost all all 127.0.0.1/32 trust\n")  # noqa: ASYNC240
    flags = ["-k", sockets, f"--hba_file={sockets}/rules"]
    with PostgreSQL(flags=flags) as server, socket.create_server(("127.0.0.1", 0)) as silent:
        db = await asyncpg.connect(url := f"postgresql://test@{server.address}/postgres")
        await db.execute(
            "CREATE SCHEMA a; CREATE SCHEMA b; CREATE USER guest; REVOKE CREATE ON SCHEMA public FROM public"
        )
        await store(f"postgresql:///postgres?host={sockets}&port={server.port}&user=test&options=-c%20search_path%3Da")
        await store(f"postgresql://test@{quote(sockets, safe='')}:{server.port}/postgres?schema=b&pgbouncer=true")
        indexed = await db.fetch("SELECT schemaname FROM pg_indexes WHERE indexdef LIKE '%(at)' ORDER BY 1")
        await db.close()
        assert [name for (name,) in indexed] == ["a", "b"]
        with pytest.raises(AdapterError, match="GRANT"):
            await store(f"{url}?user=guest")
        await assert_refused(f"{url}x", "Create that database")
        await assert_refused(f"{url}?channel_binding=require", "SSL")
        await store(url.replace("@", f"@127.0.0.1:{silent.getsockname()[1]},") + "?connect_timeout=30")


async def test_mongodb_by_srv_records_and_with_a_value_that_fits_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    import dns.rrset

    class Answer(list[Any]):
        rrset = SimpleNamespace(ttl=60)

    async def resolve(name: str, kind: str, **_: Any) -> Answer:
        record = f"0 0 {server.port} one.db.example." if kind == "SRV" else '"authSource=admin"'
        return Answer(dns.rrset.from_text(name, 60, "IN", kind, record))

    look_up = socket.getaddrinfo
    monkeypatch.setattr("dns.asyncresolver.resolve", resolve)
    monkeypatch.setattr("socket.getaddrinfo", lambda host, *rest, **named: look_up("127.0.0.1", *rest, **named))
    with MongoDB(password="hush", tls=True) as server:
        query = f"tlscafile={server.cacert}&retryWrites=true&w=majority&maxIdleTimeMS=120000&wtimeoutMS=90000"
        await store(f"mongodb+srv://test:hush@all.db.example/shop?{query}&tlsAllowInvalidHostnames=true")
        await store(f"mongodb://test:hush@{server.address}/?ssl=true&{query}", "x" * 9_000_000)
        await assert_refused(f"mongodb://test:hush@{server.address}/shop?{query}", "authSource=")
        await assert_refused(f"mongodb://{server.address}/shop?{query}", "readWrite")
        await assert_refused("mongodb+srv://test:hush@all.db.example/", "certificate verify")


async def test_redis_checks_what_its_url_asks_for(sockets: str, tmp_path: Path) -> None:
    with Redis(password="hush", tls=True, flags=["--unixsocket", f"{sockets}/r"]) as server:
        url = f"rediss://default:hush@{server.address}"
        await assert_refused(f"{url}?ssl_cert_reqs=required", "certificate verify")
        await store(f"{url}?ssl_ca_certs={server.cacert}&socket_timeout=5")
        await store(f"unix://:hush@{sockets}/r?db=3")
        await store(f"redis+socket://:hush@{sockets}/r?virtual_host=3")
        async with DRIVERS.create(Url.parse(f"{url}/3?ssl_cert_reqs=CERT_NONE")) as archive:
            assert len(await archive.find(ArchiveQuery())) == 2
        async with BROKERS.create(Url.parse(f"{url}?ssl_cert_reqs=none&db=3&stream=orders")):
            pass  # it has logged in
        (tmp_path / "password").write_text("hush \n")
        await assert_refused(f"unix://{sockets}/r?password_file={tmp_path}/password", "Remove the spaces")

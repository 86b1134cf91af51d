"""The report shows what apps say to real servers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.sim import Postgres, Redis, scenario
from gossamer.sim.servers import pgwire
from gossamer.sim.tools.taps.statements import PostgresDialogue, RedisDialogue
from tests.sim.servers.support import DSN, require_servers
from tests.sim.test_report_of_app import recorded, rows

framed = st.builds(pgwire.message, st.sampled_from("QPB12tTDCsENA"), st.binary())


@given(st.lists(framed | st.binary() | st.text("*$%:-19\r\n").map(str.encode), max_size=6))
def test_no_bytes_break_the_report(writes):
    for dialogue in PostgresDialogue(), RedisDialogue():
        for data in writes:
            assert len(dialogue.request(data) + dialogue.reply(data)) < 20_000


@given(st.integers(0, 30_000), st.integers(1, 30_000))
def test_statements_are_found_however_the_stream_is_cut(bulk_size, piece):
    stream = pgwire.startup("ann", "shop") + pgwire.message("d", bytes(bulk_size)) + pgwire.message("Q", b"COMMIT\0")
    dialogue = PostgresDialogue()
    assert "".join(dialogue.request(stream[at : at + piece]) for at in range(0, len(stream), piece)) == "COMMIT"


@pytest.mark.slow
def test_statements_have_their_values_lines_and_replies():
    require_servers()
    asyncpg, psycopg, psycopg2, redis = map(pytest.importorskip, ("asyncpg", "psycopg", "psycopg2", "redis"))

    async def main():
        db = await asyncpg.connect(DSN)
        for number in (1, 2):
            await db.fetch("SELECT $1 + 1, $2::text", number, "tea")
        with psycopg.connect(DSN) as blocking:
            blocking.execute("SELECT generate_series(1, %s)", [5])
        with pytest.raises(psycopg2.DataError):
            psycopg2.connect(DSN).cursor().execute("SELECT 1 / %s", [0])
        redis.Redis("cache", password="hunter2").incrby("stock", 7)

    @scenario
    def talk(world):
        world.host("db", Postgres())
        world.host("cache", Redis(settings={"requirepass": "hunter2"}))
        world.run_in(world.host("app"), main())

    data = recorded(talk)
    listed = "\n".join(rows(data))
    for text in (
        "sql app>db SELECT $1 + 1, $2::text with (2, 'tea') · test_statements.py:",
        "sql db>app SELECT 1: (3, 'tea')",
        "sql app>db SELECT generate_series(1, $1) with (5) · test_statements.py:",
        "sql db>app SELECT 5: (1), (2), (3), …",
        "sql app>db SELECT 1 / 0 · test_statements.py:",
        "sql db>app ERROR: division by zero",
        "redis app>cache INCRBY stock 7 · test_statements.py:",
        "redis cache>app 7",
    ):
        assert text in listed
    assert "hunter2" not in str(data)
    assert data["hash"] == talk.run(1).trace_hash

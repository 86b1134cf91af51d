"""Lists as parameters and names in double quotes, compared with plain ``sqlite3``."""

import math
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from random import Random

import pytest

from gossamer import Client, InvalidValue, Node

FORMS = [
    "?",
    "/* ? ' */ ?1",
    "(SELECT value FROM json_each(?))",
    '( select DISTINCT j."value" -- "\n from JSON_EACH ( ? ) as j )',
]
START = datetime(2027, 1, 4, tzinfo=UTC)


@dataclass
class Thing:
    text: str | None = None
    number: int | None = None
    real: float | None = None
    price: Decimal | None = None
    at: datetime | None = None
    raw: bytes | None = None
    tags: list[int] = field(default_factory=list)


def random_values(rng):
    """By field, a value and what the manual says that SQL sees of it."""
    text = rng.choice(["1", "2", "1.5", "a", "a\0b", "é'\"", "", "[1]", '{"a":1}', "YQ=="])
    number = rng.choice([0, 1, 2, -7, 2**62])
    real = rng.choice([1.0, 1.5, math.inf, rng.random() * 10.0 ** rng.randint(-300, 300)])
    price = Decimal(rng.randrange(300)) / 100
    at = START + timedelta(hours=rng.randrange(3), microseconds=rng.randrange(2))
    raw = rng.choice([b"a", b"1", b"", b"\xff\0"])
    tags = [1] * rng.randrange(3)
    return {
        "text": (text, text),
        "number": (number, number),
        "real": (real, real),
        "price": (price, float(price)),
        "at": (at.astimezone(timezone(timedelta(hours=rng.randrange(3)))), at.isoformat(" ")),
        "raw": (raw, raw),
        "tags": (tags, str(tags).replace(" ", "")),
    }


@pytest.fixture(params=["node", "directory", "join"])
async def database(request, tmp_path):
    options = {"listen": "127.0.0.1:0", "discovery": False}
    if request.param == "directory":
        async with Client(data=tmp_path, node=options) as client:
            yield client
        return
    async with Node("shop", secret="s" * 32, **options) as node:
        if request.param == "node":
            yield node
        else:
            async with Client(node.addresses[0], secret="s" * 32) as client:
                yield client


async def store(database, records):
    written = database.table("things", Thing).update(records)
    if written is not None:
        await written


@pytest.mark.parametrize("form", FORMS)
def test_a_blocking_caller_can_repeat_a_statement_with_a_list(tmp_path, form):
    options = {"listen": "127.0.0.1:0", "discovery": False}
    for closed in (Node(**options), Client(data=tmp_path, node=options)):
        with closed as database:
            database.table("things", Thing).update({str(number): Thing(number=number) for number in range(3)})
            for wanted in ([0, 1], [2], []):  # a statement that has run before takes a shorter path
                found = database.sql(f"SELECT number FROM things WHERE number IN {form} ORDER BY 1", wanted)
                assert [row["number"] for row in found] == wanted


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2))
async def test_a_list_matches_what_equality_matches_in_sqlite(database, seed):
    rng = Random(seed)
    rows = {str(id): random_values(rng) for id in range(20)}
    await store(database, {id: Thing(**{name: it[0] for name, it in row.items()}) for id, row in rows.items()})
    pool = [(None, None), (True, 1), *(pair for row in rows.values() for pair in row.values())]
    with closing(sqlite3.connect(":memory:")) as oracle:
        oracle.execute(
            "CREATE TABLE things (_id TEXT, text TEXT, number INT, real REAL, price REAL, at TEXT, raw, tags)"
        )
        for id, row in rows.items():
            oracle.execute("INSERT INTO things VALUES (?, ?, ?, ?, ?, ?, ?, ?)", [id, *(it[1] for it in row.values())])
        for _ in range(120):
            column = rng.choice(["_id", "number + 0", *rows["0"]])
            items = rng.sample(pool, rng.choice([0, 1, 5, 40]))
            negation = rng.choice(["", "NOT"])
            equalities = " OR ".join(["0", *[f"{column} = ?"] * len(items)])
            plain = f"SELECT _id FROM things WHERE {negation} ({equalities}) ORDER BY 1"
            expected = [id for (id,) in oracle.execute(plain, [cell for _, cell in items])]
            statement = f"SELECT _id FROM things WHERE {column} {negation} IN {rng.choice(FORMS)} ORDER BY 1"
            found = await database.sql(statement, [value for value, _ in items])
            assert [row["_id"] for row in found] == expected, (statement, items)


async def test_lists_mix_with_other_parameters_and_have_any_length(database):
    await store(database, {str(id): Thing(number=id, tags=[id]) for id in range(5)})
    mixed = "SELECT _id, ? AS a, '? IN ?' AS b FROM things WHERE _id IN ? AND number > ?1 AND ? != things.tags"
    assert await database.sql(mixed, 2, range(50_000), [4]) == [{"_id": "3", "a": 2, "b": "? IN ?"}]
    assert await database.sql("SELECT 1 IN ?", {1}) == [{"1 IN ?": 1}]
    assert await anext(database.live("SELECT _id FROM things WHERE _id IN ?", (1,))) == [{"_id": "1"}]
    assert await database.sql(f"SELECT _id FROM things WHERE _id IN {FORMS[2]}", "[1]") == [{"_id": "1"}]
    for single in ("12", 12, None, {"a": 1}):
        with pytest.raises(InvalidValue, match="takes a list"):
            await database.sql("SELECT _id FROM things WHERE _id IN ?", single)
    with pytest.raises(InvalidValue, match="argument of its own"):
        await database.sql("SELECT _id FROM things WHERE tags = json(?) OR _id IN (?)", [1], [1, 2])


async def test_an_unknown_name_in_double_quotes_is_an_error(database):
    await store(database, {"1": Thing(number=2)})
    known = """SELECT sum("number"), '"x' AS "a""`b" /* "y" */ FROM "things" [t"] WHERE `t"`."number" -- "z" """
    assert await database.sql(known) == [{'sum("number")': 2, 'a"`b': '"x'}]
    for statement in (
        'SELECT sum("amount") FROM things',
        'SELECT 1 FROM things WHERE text = "amount"',
        'SELECT number FROM things ORDER BY "amount"',
        'WITH t AS (SELECT "amount" FROM things) SELECT * FROM t',
    ):
        with pytest.raises(InvalidValue, match=r"no such column: amount.*single quotes"):
            await database.sql(statement)
        with pytest.raises(InvalidValue, match="no such column: amount"):
            await anext(database.live(statement))

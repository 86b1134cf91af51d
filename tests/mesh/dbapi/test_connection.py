"""A connection has the habits of ``sqlite3``, and refuses what cannot replicate."""

import asyncio
import gc
import sqlite3
import threading
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass

import pytest

from gossamer import Client, ControlSocket, InvalidValue, Misuse, Node, dbapi
from gossamer.sim import World
from tests import inside
from tests.mesh.dbapi.sites import ALONE, SECRET, TIMEOUT_S, column, rows


@dataclass
class Product:
    title: str
    stock: int = 0


@dataclass
class Unfit:
    title: str
    stock: str


def test_generated_keys_rise_and_are_never_used_again(hall):
    with hall.running() as db:
        db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
        ids = [db.execute("INSERT INTO t (n) VALUES (?)", (n,)).lastrowid for n in range(3)]
        db.executemany("INSERT INTO t VALUES (NULL, ?)", [(n,) for n in range(3, 500)])
        assert column(db, "SELECT id FROM t LIMIT 3") == ids
        assert column(db, "SELECT n FROM t ORDER BY id") == [*range(500)]
        (highest,) = column(db, "SELECT max(id) FROM t")
        db.execute("DELETE FROM t")
    hall.sql_file.unlink()
    with hall.running() as db:
        db.execute("INSERT INTO t VALUES (?, 'its own key')", (2**63 - 1,))
        assert highest < db.execute("INSERT INTO t (n) VALUES (0)").lastrowid < 2**53


def test_rows_are_converted_as_the_program_asks(hall, db):
    db.execute("CREATE TABLE t (code shout PRIMARY KEY, text)")
    dbapi.register_converter("shout", bytes.upper)
    with closing(hall.connect(detect_types=dbapi.PARSE_DECLTYPES)) as typed:
        typed.row_factory = dbapi.Row
        typed.text_factory = bytes
        with typed:
            typed.execute("INSERT INTO t VALUES ('tea', 'é')")
        with typed:
            typed.execute("UPDATE t SET text = text || '!'")
        assert dict(typed.execute("SELECT * FROM t").fetchone()) == {"code": b"TEA", "text": "é!".encode()}
    del sqlite3.converters["SHOUT"]
    assert rows(db, "SELECT * FROM t") == [("tea", "é!")]


def test_a_half_read_result_keeps_its_rows_and_hides_no_commit(hall, db):
    db.execute("CREATE TABLE t (n)")
    db.executemany("INSERT INTO t VALUES (?)", [(n,) for n in range(1000)])
    reader = hall.connect()
    cursor = reader.execute("SELECT n FROM t")
    assert cursor.fetchmany(2) == [(0,), (1,)]
    db.execute("DELETE FROM t")
    assert column(reader, "SELECT count(*) FROM t") == [0]
    assert [n for (n,) in cursor] == [*range(2, 1000)]


def test_a_writer_waits_for_the_turn_and_a_reader_does_not(hall, db):
    db.execute("CREATE TABLE t (n)")
    db.execute("BEGIN")
    db.execute("INSERT INTO t VALUES (1)")
    with Client(data=hall.folder, node=ALONE, secret=SECRET, timeout=TIMEOUT_S) as impatient:
        other = dbapi.connect(impatient)
        assert rows(other, "SELECT * FROM t") == []
        for connection in inside.connections(inside.live(impatient)).values():
            inside.put(connection, timeout_s=0.2)  # only now: it connects at the speed of this machine
        with pytest.raises(other.OperationalError, match="database is locked") as raised:
            other.execute("INSERT INTO t VALUES (2)")
        assert raised.value.sqlite_errorname == "SQLITE_BUSY"
        assert not other.in_transaction
    db.commit()
    assert rows(db, "SELECT * FROM t") == [(1,)]


def test_threads_that_read_and_then_write_lose_no_update(hall, db):
    db.executescript("CREATE TABLE total (n); INSERT INTO total VALUES (0)")
    products = hall.client.table("products", Product)
    products["tea"] = Product("tea")

    def count():
        with closing(hall.connect()) as own:
            for _ in range(10):
                with own:
                    own.execute("BEGIN")
                    own.execute("UPDATE total SET n = ? + 1", column(own, "SELECT n FROM total"))
                with products.edit("tea") as tea:
                    tea.stock += 1

    threads = [threading.Thread(target=count) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert rows(db, "SELECT n, stock FROM total, products") == [(40, 40)]


def test_a_forgotten_transaction_ends_with_its_connection(hall, db):
    db.execute("CREATE TABLE t (n)")
    hall.connect().execute("INSERT INTO t VALUES (1)")
    gc.collect()
    db.execute("INSERT INTO t VALUES (2)")
    assert rows(db, "SELECT * FROM t") == [(2,)]


def test_the_collector_may_end_the_parts_of_a_connection_in_any_order(hall, db):
    db.execute("CREATE TABLE t (n)")
    forgotten = hall.connect()
    forgotten.execute("INSERT INTO t VALUES (1)")
    inside.sqlite_connection(forgotten).__del__()
    forgotten.__del__()
    db.execute("INSERT INTO t VALUES (2)")
    assert rows(db, "SELECT * FROM t") == [(2,)]


def test_a_write_inside_a_block_of_the_client_is_refused(hall, db):
    db.execute("CREATE TABLE t (n)")
    with hall.client.transaction(), pytest.raises(Misuse, match="inside a client's transaction"):
        db.execute("INSERT INTO t VALUES (1)")


@pytest.mark.parametrize("block", ["with", "async with"])
def test_the_node_and_the_connections_end_with_the_last_block_of_their_client(hall, block):
    client = Client(data=hall.folder, node=ALONE, secret=SECRET, timeout=TIMEOUT_S)

    def connect():
        with client:
            db = dbapi.connect(client, check_same_thread=False)
        db.execute("CREATE TABLE t (n)")
        return db

    async def run():
        async with AsyncExitStack() as blocks:
            blocks.enter_context(client) if block == "with" else await blocks.enter_async_context(client)
            return await asyncio.to_thread(connect)

    with closing(asyncio.run(run())) as db:
        assert Node.running(hall.folder) is None
        with pytest.raises(sqlite3.OperationalError, match="inside their `with` block"):
            db.execute("INSERT INTO t VALUES (1)")
    with client, closing(dbapi.connect(client)) as db:
        assert rows(db, "SELECT * FROM t") == []


async def test_a_connection_refuses_to_block_the_event_loop_of_its_own_node(hall, van):
    client = Client(data=hall.folder, node=ALONE, secret=SECRET)
    async with Node(data=hall.folder, secret=SECRET, extensions=[ControlSocket], **ALONE), client:
        with closing(await asyncio.to_thread(dbapi.connect, client, check_same_thread=False)) as db:
            for use in (
                lambda: db.execute("SELECT 1"),
                lambda: db.execute("CREATE TABLE t (n)"),
                lambda: dbapi.connect(client),
            ):
                with pytest.raises(Misuse, match=r"gossamer\+async://, or a thread"):
                    use()
            await asyncio.to_thread(db.execute, "CREATE TABLE t (n)")
        van.offline("CREATE TABLE t (n)")  # another directory has another loop


def test_spaces_have_their_own_tables(hall, db):
    other = hall.connect(space="other", isolation_level=None)
    for connection, n in ((db, 1), (other, 2)):
        connection.executescript(f"CREATE TABLE t (n); INSERT INTO t VALUES ({n})")
    assert [rows(db, "SELECT * FROM t"), rows(other, "SELECT * FROM t")] == [[(1,)], [(2,)]]


@pytest.mark.parametrize(
    ("statement", "parameters", "error"),
    [
        ("INSERT INTO t VALUES ('b', ?)", ("x" * 300_000,), sqlite3.DataError),
        ("UPDATE t SET v = ?", (bytes(300_000),), sqlite3.DataError),
        ("INSERT INTO t VALUES (?, 1)", ("k" * 600,), sqlite3.DataError),
        ("INSERT INTO t VALUES (NULL, 1)", (), sqlite3.IntegrityError),
        ("UPDATE t SET code = NULL", (), sqlite3.IntegrityError),
        ("INSERT INTO t VALUES ('b', CAST(x'ff' AS TEXT))", (), sqlite3.DatabaseError),
    ],
    ids=range(6),
)
def test_a_transaction_with_a_row_that_cannot_be_stored_writes_nothing(db, statement, parameters, error):
    db.executescript("CREATE TABLE t (code TEXT PRIMARY KEY, v); INSERT INTO t VALUES ('a', 1); BEGIN")
    db.execute("CREATE TABLE other (n)")
    db.execute(statement, parameters)
    with pytest.raises(error):
        db.commit()
    assert not db.in_transaction
    assert rows(db, "SELECT code, v, name FROM t, sqlite_master WHERE type = 'table'") == [("a", 1, "t")]


def test_a_row_may_have_several_large_values(db):
    values = [bytes([n]) * 250_000 for n in range(6)]
    db.execute("CREATE TABLE t (a, b, c, d, e, f)")
    db.execute("INSERT INTO t VALUES (?, ?, ?, ?, ?, ?)", values)
    assert rows(db, "SELECT * FROM t") == [tuple(values)]


def test_a_table_that_is_created_again_is_empty(db, monkeypatch):
    monkeypatch.setattr("gossamer.crdt.declared.commit.DROPPED_TOGETHER_MAX", 5)
    for count in (3, 50, 0):
        db.executescript("BEGIN; DROP TABLE IF EXISTS t; CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
        db.executemany("INSERT INTO t VALUES (?, ?)", [(id, count) for id in range(count)])
        db.commit()
        assert rows(db, "SELECT * FROM t") == [(id, count) for id in range(count)]


def test_copies_are_ordinary_databases(db):
    db.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, n UNIQUE); INSERT INTO t VALUES (1, 'a')")
    with closing(sqlite3.connect(":memory:")) as copy, closing(sqlite3.connect(":memory:")) as restored:
        db.backup(copy)
        restored.executescript("\n".join(db.iterdump()))
        for database in (copy, restored):
            assert rows(database, "SELECT id, n, name FROM t, sqlite_master WHERE type = 'table'") == [(1, "a", "t")]


# -- tables with a class -----------------------------------------------------------------------------------------------


def test_tables_with_a_class_can_be_read_and_joined(hall, db):
    products = hall.client.table("products", Product)
    products.update({"tea": Product("Tea", 2), "jam": Product("Jam")})
    db.executescript("CREATE TABLE sale (product, n); INSERT INTO sale SELECT _id, stock FROM products WHERE stock")
    products["tea"] = Product("Green tea", 1)
    select = "SELECT title, n FROM sale JOIN products ON _id = product"
    assert rows(db, select) == [("Green tea", 2)]
    db.executescript("BEGIN; UPDATE sale SET n = 3")
    assert rows(db, select) == [("Green tea", 3)]
    db.commit()
    hall.client.table("products", Unfit)["bad"] = Unfit("Bad", "none")
    hall.client.table("products", Product)
    assert column(db, "SELECT title FROM products ORDER BY 1") == ["Bad", "Green tea", "Jam"]
    with pytest.raises(sqlite3.DataError, match="'stock' of the record 'bad'"):
        db.execute("SELECT sum(stock) FROM products")


def test_a_class_reads_a_declared_table_but_cannot_write_it(hall, db):
    db.executescript("CREATE TABLE products (title TEXT PRIMARY KEY, stock); INSERT INTO products VALUES ('tea', 2)")
    products = hall.client.table("products", Product)
    assert products.where(stock=2) == {"tea": Product("tea", 2)}

    def edit():
        with products.edit("tea") as tea:
            tea.stock = 0

    writes = [edit, products.clear, lambda: products.add(Product("jam")), lambda: products.pop("tea")]
    for write in writes:
        with pytest.raises(InvalidValue, match="only SQL can write it"):
            write()
    assert rows(db, "SELECT * FROM products") == [("tea", 2)]


# -- refusals ----------------------------------------------------------------------------------------------------------

REFUSED = {
    "ALTER TABLE t RENAME TO u": "still write the old name",
    "ALTER TABLE t RENAME COLUMN n TO m": "still write the old name",
    "alter table main.t drop n": "still write the old name",
    "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END": "only tables and indexes",
    "/* a */ CREATE VIEW v AS SELECT 1": "only tables and indexes",
    "CREATE VIRTUAL TABLE v USING fts5(text)": "only tables and indexes",
    "CREATE TEMP TABLE u (n)": "only tables and indexes",
    "CREATE TABLE temp.u (n)": "only tables and indexes",
    "CREATE TABLE u AS SELECT 1": "INSERT … SELECT",
    "CREATE TABLE u (n REFERENCES t DEFERRABLE INITIALLY DEFERRED)": "leave that clause out",
    "CREATE TABLE u (n UNIQUE ON CONFLICT REPLACE)": "leave that clause out",
    "CREATE TABLE u (n TEXT PRIMARY KEY COLLATE NOCASE)": "leave that clause out",
    "CREATE INDEX i ON t (own(n))": "other machines lack it",
    'CREATE TABLE "gossamer:u" (n)': "choose another one",
    "ATTACH ':memory:' AS other": "only a copy",
    "VACUUM": "only a copy",
    "PRAGMA application_id = 1": "only a copy",
    "PRAGMA temp.user_version = 1": "only a copy",
    "DELETE FROM products": "client.table()",
    "DROP TABLE products": "client.table()",
    "CREATE TABLE Products (n)": "client.table()",
}


def test_what_cannot_replicate_is_refused_with_advice(hall, db):
    db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n)")
    db.create_function("own", 1, abs, deterministic=True)
    hall.client.table("products", Product)["tea"] = Product("Tea")
    for statement, advice in REFUSED.items():
        with pytest.raises(sqlite3.NotSupportedError, match="is not supported in a gossamer database: ") as raised:
            db.execute(statement)
        assert advice in str(raised.value), statement
        assert not db.in_transaction
    assert column(db, "SELECT name FROM sqlite_master") == ["t"]


def test_a_connection_needs_a_directory(tmp_path):
    (tmp_path / "app.db").touch()
    with pytest.raises(sqlite3.NotSupportedError, match="gossamer table import"):
        dbapi.connect(tmp_path / "app.db")
    with pytest.raises(sqlite3.NotSupportedError, match="needs a real data directory"):
        dbapi.connect(":memory:")
    with pytest.raises(sqlite3.NotSupportedError, match="needs a real data directory"):
        dbapi.connect(Client(join="127.0.0.1:1", secret=SECRET))

    async def connect():
        dbapi.connect("shop")

    with World(seed=0) as world, pytest.raises(sqlite3.NotSupportedError, match="in the simulator"):
        world.run_in(world.host("web"), connect())

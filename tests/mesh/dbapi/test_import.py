"""``gossamer table import`` with a SQLite file."""

import json
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from unittest.mock import Mock

import pytest

from gossamer import dbapi
from gossamer.mesh.cli.input import sqlite_import
from tests.mesh.dbapi.sites import column, rows, together

APP = """
PRAGMA journal_mode = WAL;
CREATE TABLE "Order" (
    id INTEGER PRIMARY KEY AUTOINCREMENT, code TEXT UNIQUE, price NUMERIC, is_paid BOOLEAN, at DATETIME, tags JSON,
    photo BLOB, twice AS (2 * price)
);
CREATE INDEX by_time ON "Order" (at);
CREATE TRIGGER noted AFTER DELETE ON "Order" BEGIN SELECT 1; END;
CREATE TABLE line ("order" REFERENCES "Order", n);
CREATE TABLE stock (shop TEXT, item TEXT, n, PRIMARY KEY (shop, item));
INSERT INTO "Order" VALUES
    (1, '007', 0.1, 1, '2027-01-04 10:00:00.000000', '["a"]', x'00ff'), (2, 'NA', 3, 0, NULL, '[]', NULL),
    (7, '', 1234.5, 0, '2027-01-05T08:30:00', '["b", "c"]', x'');
INSERT INTO line VALUES (7, 2), (7, 2), (1, 1);
INSERT INTO stock VALUES ('a', 'tea', 1), ('a', 'jam', 2), ('b', 'tea', 3);
"""
TABLES = ["line", "order", "stock"]


@dataclass
class Order:
    code: str
    price: Decimal
    is_paid: bool
    at: datetime | None
    photo: bytes | None
    tags: list[str] = field(default_factory=list)


@pytest.fixture
def old(tmp_path):
    """It stays open, so its rows are only in its write-ahead log."""
    with closing(sqlite3.connect(tmp_path / "old #1?.db", isolation_level=None)) as db:
        db.executescript(APP)
        yield db


def load(site, table, *options, code=0):
    printed = site.command("table", "import", table, site.folder.with_name("old #1?.db"), "--json", *options, code=code)
    return printed if code else {key: n for key, n in json.loads(printed).items() if type(n) is int and n}


def content(db):
    schema = "SELECT sql FROM sqlite_master WHERE type != 'trigger' AND sql NOTNULL ORDER BY name"
    return column(db, schema), [repr(rows(db, f'SELECT * FROM "{table}" ORDER BY rowid')) for table in TABLES]


@pytest.mark.parametrize("part_rows", [2, 1000])
def test_a_whole_app_moves_into_a_new_directory_and_replicates(old, hall, van, monkeypatch, part_rows):
    monkeypatch.setattr(sqlite_import, "PART_ROWS", part_rows)
    assert load(hall, "order", "--dry-run") == {"added": 3}
    assert not hall.folder.exists()
    assert [load(hall, table) for table in TABLES] == [{"added": 3}] * 3
    with together(hall, van) as (db, other):
        assert content(db) == content(old)
        assert sorted(rows(other, "SELECT * FROM stock")) == sorted(rows(old, "SELECT * FROM stock"))
        assert other.execute('INSERT INTO "Order" DEFAULT VALUES').lastrowid > 7


def test_a_second_import_updates_or_keeps_the_rows_with_the_same_key(old, hall, db):
    load(hall, "stock")
    db.executescript("ALTER TABLE stock ADD COLUMN note; UPDATE stock SET n = 0, note = 'kept'")
    old.execute("INSERT INTO stock VALUES ('c', 'tea', 4)")
    assert load(hall, "stock", "--dry-run") == {"added": 1, "replaced": 3}
    assert load(hall, "stock", "--missing") == {"added": 1, "kept": 3}
    assert rows(db, "SELECT sum(n), count(note) FROM stock") == [(4, 3)]
    old.execute("ALTER TABLE stock ADD COLUMN other")
    assert "column 'other': the declared table has no such column" in load(hall, "stock", code=2)
    assert load(hall, "stock", "--ignore-other-columns") == {"replaced": 4}
    assert rows(db, "SELECT sum(n), count(note) FROM stock") == [(10, 3)]


@pytest.mark.parametrize("failure", [KeyboardInterrupt, sqlite3.OperationalError])
@pytest.mark.parametrize("declared", ["", 'CREATE TABLE line (id INTEGER PRIMARY KEY, "order", n)'])
def test_a_second_run_completes_an_interrupted_import_without_keys(old, hall, db, monkeypatch, failure, declared):
    db.execute(declared)
    old.executescript("INSERT INTO line VALUES (2, 5), (7, 2); DELETE FROM line WHERE rowid = 3")
    monkeypatch.setattr(sqlite_import, "PART_ROWS", 2)
    commits = [dbapi.Connection.commit, Mock(side_effect=failure)]
    with monkeypatch.context() as patch:
        patch.setattr(dbapi.Connection, "commit", lambda connection: commits.pop(0)(connection))
        printed = load(hall, "line", code=130 if failure is KeyboardInterrupt else 1)
    assert "ended after 2 to 4 of 4 rows" in printed
    assert "run it again" in printed
    assert load(hall, "line") == {"added": 2, "replaced": 2}
    select = 'SELECT rowid, "order", n FROM line'
    assert rows(db, select) == rows(old, select)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("INSERT INTO stock VALUES ('c', 'tea', 1)", "row 4: UNIQUE constraint failed: stock.n"),
        ("INSERT INTO stock VALUES ('c', 'tea', zeroblob(300000))", "row 4, column 'n': "),
        ("INSERT INTO stock VALUES ('c', hex(zeroblob(300)), 4)", "shorten its primary key"),
        ("INSERT INTO stock VALUES ('c', NULL, 4)", "row 4: its primary key is NULL"),
        ("INSERT INTO stock VALUES ('c', CAST(x'ff' AS TEXT), 4)", "SQLite cannot read it"),
        ("DROP TABLE stock", "name one of: Order, line"),
    ],
    ids=range(6),
)
def test_a_problem_in_the_last_row_leaves_nothing(old, hall, db, monkeypatch, change, message):
    monkeypatch.setattr(sqlite_import, "PART_ROWS", 2)
    db.execute("CREATE TABLE stock (shop TEXT, item TEXT, n UNIQUE, PRIMARY KEY (shop, item))")
    old.execute(change)
    assert message in load(hall, "stock", code=2)
    assert rows(db, "SELECT * FROM stock") == []


def test_a_declaration_that_cannot_replicate_is_refused_with_advice(old, hall, db):
    old.execute("CREATE TABLE late (n REFERENCES line DEFERRABLE INITIALLY DEFERRED)")
    assert "create the table yourself" in load(hall, "late", code=2)
    db.execute("CREATE TABLE late (n REFERENCES line)")
    assert load(hall, "late") == {}


def test_with_a_model_the_rows_become_its_records(old, hall, db):
    assert load(hall, "orders", "--sheet", "order", "--model", f"{__name__}:Order", "--id", "id") == {"added": 3}
    assert dict(hall.client.table("orders", Order).items()) == {
        "1": Order("007", Decimal("0.1"), True, datetime(2027, 1, 4, 10), b"\0\xff", ["a"]),
        "2": Order("NA", Decimal(3), False, None, None),
        "7": Order("", Decimal("1234.5"), False, datetime(2027, 1, 5, 8, 30), b"", ["b", "c"]),
    }
    load(hall, "order")
    assert "only SQL can write it" in load(hall, "Order", "--model", f"{__name__}:Order", "--id", "id", code=1)


KINDS = """
CREATE TABLE typed (id INTEGER PRIMARY KEY, "a text" TEXT, n INTEGER, x REAL, raw BLOB, tags JSON, twice AS (2 * n));
CREATE TABLE keyless (v);
CREATE TABLE pair (shop TEXT, item INTEGER, PRIMARY KEY (shop, item)) WITHOUT ROWID;
"""
VALUES = """
INSERT INTO typed VALUES (-1, '', -5, 0.1, x'', '["a"]'), (2, NULL, NULL, NULL, NULL, NULL),
    (NULL, '007', 9223372036854775807, -9e999, x'fbff', '{"a": 1}'), (4, '=1,"b"' || char(10), 'NA', 1e300, x'00', 3);
INSERT INTO keyless VALUES (1), (1), (NULL), (2.5), ('007'), ('');
INSERT INTO pair VALUES ('1', 1), ('1', 2);
"""
ADDED = "ALTER TABLE typed ADD COLUMN late DEFAULT 5; ALTER TABLE pair ADD COLUMN late TEXT NOT NULL DEFAULT 'x';"


@pytest.mark.parametrize("format", ["csv", "jsonl"])
def test_the_export_of_a_declared_table_loads_again(tmp_path, hall, db, van, format):
    db.executescript(f"{KINDS} {VALUES} {ADDED} UPDATE typed SET late = 6 WHERE id = 2")
    with van.running() as other:
        other.executescript(KINDS + ADDED)
        for table, selected in {"typed": "*", "keyless": "rowid, *", "pair": "*"}.items():
            file = tmp_path / f"{table}.{format}"
            file.write_text(hall.command("table", "export", table, "--format", format), encoding="utf-8")
            expected = rows(db, f"SELECT {selected} FROM {table}")
            assert van.command("table", "import", table, file) == f"{len(expected)} added, 0 updated\n"
            assert van.command("table", "import", table, file) == f"0 added, {len(expected)} updated\n"
            assert repr(rows(other, f"SELECT {selected} FROM {table}")) == repr(expected)


def test_a_text_file_without_keys_adds_rows_and_a_wrong_one_adds_none(tmp_path, hall, db):
    db.executescript(KINDS)
    file = tmp_path / "typed.csv"
    file.write_text("A Text;N\ntea;1\n")
    for _ in range(2):
        hall.command("table", "import", "typed", file)
    assert "Missing option '--model'" in hall.command("table", "import", "unknown", file, code=2)
    problems = {
        "id,n\n1,1\n1,2\n": "row 3: row 2 has the key '1' too",
        "n,raw\n1,AA==\n2,?\n": "row 3, column 'raw': '?' is not Base64",
        "n,other\n1,2\n": "column 'other'",
        '{"n": 99999999999999999999}': "line 1, field 'n': the integer has more than 64 bits",
    }
    for text, message in problems.items():
        file.write_text(text)
        assert message in hall.command("table", "import", "typed", file, code=2)
    assert rows(db, 'SELECT "a text", n FROM typed') == [("tea", 1)] * 2


def test_a_declared_table_without_rows_is_exported_with_its_columns(tmp_path, hall):
    hall.offline(f"{KINDS} INSERT INTO keyless VALUES (1); DELETE FROM keyless")

    def check():
        assert hall.command("table", "export", "pair", "--format", "jsonl") == ""
        for table, header in {"pair": "id,item,shop", "keyless": "id,v"}.items():
            exported = hall.command("table", "export", table)
            assert exported.removeprefix("\ufeff").splitlines() == [header]
            (tmp_path / "empty.csv").write_text(exported, encoding="utf-8")
            assert hall.command("table", "import", table, tmp_path / "empty.csv") == "0 added, 0 updated\n"
        assert "its tables and maps are: keyless, pair, typed" in hall.command("table", "export", "typo", code=1)

    check()
    with hall.running():
        check()


@pytest.mark.parametrize("text", ["n\n1\n2\n3\n", "id,n\n1,1\n2,2\n,3\n"], ids=["no keys", "some keys"])
def test_rows_without_keys_are_written_all_or_none(tmp_path, hall, db, monkeypatch, text):
    db.executescript(KINDS)
    file = tmp_path / "typed.csv"
    file.write_text(text)
    monkeypatch.setattr(sqlite_import, "PART_ROWS", 2)
    with monkeypatch.context() as patch:
        patch.setattr("gossamer.mesh.dbapi.capture.WRITES_MAX", 2)
        assert "split the file" in hall.command("table", "import", "typed", file, code=1)
    assert rows(db, "SELECT * FROM typed") == []
    commits = [dbapi.Connection.commit, Mock(side_effect=KeyboardInterrupt)]
    monkeypatch.setattr(dbapi.Connection, "commit", lambda connection: commits.pop(0)(connection))
    hall.command("table", "import", "typed", file)
    assert column(db, "SELECT n FROM typed ORDER BY n") == [1, 2, 3]


@pytest.mark.parametrize("table", ["line", "order"])
def test_the_counted_keys_of_another_file_replace_no_rows(old, hall, db, table):
    db.execute('CREATE TABLE line ("order" TEXT COLLATE NOCASE, n REAL)')
    old.execute("UPDATE line SET \"order\" = 'a' WHERE rowid = 1")
    load(hall, table)
    select = f'SELECT * FROM "{table}"'
    before = rows(db, select)
    assert load(hall, table) == {"replaced": 3}
    old.executescript("""
        UPDATE line SET "order" = 'A' WHERE rowid = 1; INSERT INTO line VALUES (9, 9);
        UPDATE "Order" SET at = NULL WHERE id = 1; INSERT INTO "Order" (code) VALUES ('new');
    """)
    for options in ((), ("--dry-run",)):
        assert "which this file would replace: 1" in load(hall, table, *options, code=2)
    assert rows(db, select) == before
    assert load(hall, table, "--missing") == {"added": 1, "kept": 3}
    assert rows(db, select)[:3] == before
    assert load(hall, table, "--update") == {"replaced": 4}
    assert rows(db, select)[0] != before[0]

"""What two sites see after they have worked apart. No row is dropped or hidden, and a person can repair the rest."""

import json
import sqlite3
from contextlib import closing

import pytest

from tests.mesh.dbapi.sites import column, rows, settle, together

PEOPLE = "CREATE TABLE person (id INTEGER PRIMARY KEY, email TEXT UNIQUE, town);"


def doctor(site):
    findings = json.loads(site.command("doctor", "--json", code=None))["findings"]
    return [finding["what"] for finding in findings if "table" in finding["what"]]


def duplicates(site):
    return [(duplicate.table, duplicate.fields, len(duplicate.ids)) for duplicate in site.client.duplicates()]


def test_duplicates_stay_until_they_are_repaired_and_a_third_is_refused(hall, van):
    for site in (hall, van):
        site.offline(f"{PEOPLE} INSERT INTO person (email, town) VALUES ('ann', '{site.name}'), ('{site.name}', '')")
    with together(hall, van) as (db, other):
        assert column(db, "SELECT town FROM person WHERE email = 'ann' ORDER BY 1") == ["hall", "van"]
        assert duplicates(hall) == duplicates(van) == [("person", ("email",), 2)]
        assert doctor(hall) == ["the table 'person' has 1 group of duplicates, which share a unique value"]
        assert column(db, "SELECT sql FROM sqlite_master WHERE sql NOTNULL") == [PEOPLE.removesuffix(";")]
        assert column(db, "SELECT origin FROM pragma_index_list('person') WHERE [unique]") != []
        assert [origin for *_, origin, _ in rows(db, "PRAGMA index_list(person)")] == ["u"]
        for town in ("hall", "van"):
            for statement in (
                "UPDATE person SET email = 'van' WHERE town = ?",
                "INSERT INTO person VALUES (1, 'ann', ?)",
            ):
                with pytest.raises(sqlite3.IntegrityError, match=r"UNIQUE constraint failed: person\.email"):
                    db.execute(statement, (town,))
        db.execute("UPDATE person SET town = upper(town)")
        db.execute("INSERT INTO person (email) VALUES ('van') ON CONFLICT (email) DO UPDATE SET town = 'upsert'")
        assert column(db, "SELECT town FROM person ORDER BY 1") == ["", "HALL", "VAN", "upsert"]
        other.execute("UPDATE person SET email = 'ann 2' WHERE id = ?", van.client.duplicates()[0].ids[:1])
        settle(hall, van)
        assert duplicates(hall) == doctor(hall) == []
        for email in ("ann", "ann 2"):
            with pytest.raises(sqlite3.IntegrityError):
                db.execute("INSERT INTO person (email) VALUES (?)", (email,))


def test_a_row_with_a_duplicate_value_may_be_replaced_but_the_group_never_grows(hall, van):
    for site in (hall, van):
        site.offline(f"{PEOPLE} INSERT INTO person (email, town) VALUES ('ann', '{site.name}')")
    with together(hall, van) as (db, _):
        for _ in range(3):
            db.execute("REPLACE INTO person (email, town) VALUES ('ann', 'new')")
            assert column(db, "SELECT count(*) FROM person") == [2]
            assert duplicates(hall) == [("person", ("email",), 2)]


def test_orphans_and_rows_that_fail_a_check_stay(hall, van):
    hall.offline(f"""{PEOPLE}
        CREATE TABLE stay (person REFERENCES person ON DELETE CASCADE, first, last, CHECK (first <= last));
        INSERT INTO person VALUES (1, 'ann', ''), (2, 'bob', ''); INSERT INTO stay VALUES (2, 1, 9)""")
    with together(hall, van):
        pass
    hall.offline("PRAGMA foreign_keys = ON; DELETE FROM person WHERE id = 1; UPDATE stay SET first = 7")
    van.offline("PRAGMA foreign_keys = ON; UPDATE stay SET last = 3; INSERT INTO stay VALUES (1, 0, 0)")
    with together(hall, van) as dbs:
        for db in dbs:
            assert rows(db, "SELECT * FROM stay ORDER BY 1") == [(1, 0, 0), (2, 7, 3)]
            assert [(table, parent) for table, _, parent, _ in rows(db, "PRAGMA foreign_key_check")] == [
                ("stay", "person")
            ]
        assert doctor(van) == ["the table 'stay' has 1 orphan, whose foreign key refers to no row"]


def test_different_declarations_give_the_union_of_their_columns(hall, van):
    hall.offline(
        "CREATE TABLE item (code TEXT PRIMARY KEY, name NOT NULL); INSERT INTO item VALUES ('a', 'A'), ('b', 'B')"
    )
    van.offline("""CREATE TABLE item (code TEXT PRIMARY KEY, stock NOT NULL DEFAULT 5);
        INSERT INTO item VALUES ('b', 2), ('c', 3)""")
    with together(hall, van) as dbs:
        for db in dbs:
            assert rows(db, "SELECT code, name, stock FROM item ORDER BY 1") == [
                ("a", "A", 5), ("b", "B", 2), ("c", None, 3),
            ]  # fmt: skip


def test_a_record_that_sqlite_refuses_is_counted_and_the_others_are_read(hall, van, caplog):
    hall.offline("""CREATE TABLE doc (id INTEGER PRIMARY KEY, body); INSERT INTO doc VALUES (1, '{"a": 1}');
        CREATE INDEX by_a ON doc (json_extract(body, '$.a'))""")
    van.offline("CREATE TABLE doc (id INTEGER PRIMARY KEY, body); INSERT INTO doc VALUES (2, 'not JSON'), (3, '{}')")
    with together(hall, van) as (db, _):
        assert column(db, "SELECT id FROM doc") == [1, 3]
        assert doctor(hall) == ["SQL connections lack 1 record of the table 'doc', such as '2': malformed JSON"]
        assert "cannot read the record '2'" in caplog.text
        assert hall.client.sql("SELECT body FROM doc WHERE id = 2") == [{"body": "not JSON"}]
        db.execute("DROP INDEX by_a")
        assert column(db, "SELECT id FROM doc") == [1, 2, 3]
        assert doctor(hall) == []


def test_a_drop_deletes_everywhere_and_rows_that_were_added_meanwhile_are_reported(hall, van):
    hall.offline("CREATE TABLE t (n); INSERT INTO t VALUES ('old')")
    with together(hall, van):
        pass
    hall.offline("DROP TABLE t")
    van.offline("INSERT INTO t VALUES ('late')")
    with together(hall, van) as (db, other):
        assert rows(db, "SELECT * FROM sqlite_master") == rows(other, "SELECT * FROM sqlite_master") == []
        assert doctor(van) == ["the table 't' was dropped, but has rows that another machine has added meanwhile"]
        exported = van.command("table", "export", "t", "--json")
        assert [json.loads(line)["n"] for line in exported.splitlines()] == ["late"]
        other.execute("CREATE TABLE t (n)")
        settle(hall, van)
        assert rows(db, "SELECT * FROM t") == doctor(hall) == []


def test_changing_a_row_that_another_site_has_deleted_meanwhile_fails_the_commit(hall, van, monkeypatch):
    for pause in ("PAUSE_NS", "POLL_NS"):  # so the file does not catch up by chance
        monkeypatch.setattr(f"gossamer.mesh.state.replica.sql_publisher.{pause}", 500_000_000)
    with together(hall, van) as (db, other):
        db.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, a, b); INSERT INTO t VALUES (1, 0, 0), (2, 0, 0)")
        settle(hall, van)
        for id, remote in ((1, "UPDATE t SET b = 1"), (2, "DELETE FROM t WHERE id = 2")):
            db.executescript(f"BEGIN; UPDATE t SET a = 1 WHERE id = {id}")
            other.execute(remote)
            van.client.confirm("all")
            with closing(hall.connect()) as reader:
                assert column(reader, "SELECT id FROM t") == [1, 2]
            if id == 1:
                db.commit()
        with pytest.raises(sqlite3.OperationalError, match=r"has deleted the row '2'.*Nothing was written"):
            db.commit()
        assert rows(db, "SELECT * FROM t") == [(1, 1, 1)]

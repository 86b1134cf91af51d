"""A key that is used again after a delete is a new row. What others have done to the old one must not reach it."""

import json
import sqlite3
import time
from itertools import count
from random import Random

import pytest

from gossamer.crdt import Document, HistoryCut
from gossamer.crdt.core.root_errors import TryAgain
from gossamer.crdt.declared.changeset import Changeset, RowChanges, SchemaChange
from gossamer.crdt.declared.commit import write_changeset
from gossamer.crdt.tables.flat import plain_records
from gossamer.crdt.tables.reading import ABSENT
from tests.crdt.test_table_expiry import Disk
from tests.mesh.dbapi.sites import Site, meet, rows, seen_generations, settle, together

GUESTS = "CREATE TABLE guest (id INTEGER PRIMARY KEY, name, paid)"
START = f"{GUESTS}; INSERT INTO guest VALUES (1, 'Ann', 0), (2, 'Eve', 0), (3, 'Ida', 0)"
BOB = "INSERT INTO guest VALUES (1, 'Bob', 0)"
REBUILD = f"""CREATE TABLE copy (id INTEGER PRIMARY KEY, name, paid); INSERT INTO copy SELECT * FROM guest;
    DROP TABLE guest; {GUESTS.replace("name", "name UNIQUE")}; INSERT INTO guest SELECT * FROM copy; DROP TABLE copy"""


def guests(site, db):
    """Connections and the node's own SQL read different copies."""
    found = rows(db, "SELECT * FROM guest")
    names = [name for name, *_ in db.execute("SELECT * FROM guest").description]
    assert [(*row.values(),) for row in site.client.sql(f"SELECT {', '.join(names)} FROM guest ORDER BY id")] == found
    return found


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (f"DELETE FROM guest WHERE id = 1; {BOB}", (1, "Bob", 0)),
        (f"BEGIN; DELETE FROM guest WHERE id = 1; {BOB}; COMMIT", (1, "Bob", 0)),
        (f"BEGIN; UPDATE guest SET id = 9 WHERE id = 1; {BOB}; COMMIT", (1, "Bob", 0)),
        ("BEGIN; DELETE FROM guest WHERE id = 1; UPDATE guest SET id = 1 WHERE id = 2; COMMIT", (1, "Eve", 0)),
        ("BEGIN; DELETE FROM guest; INSERT INTO guest VALUES (1, 'Ann', 0); COMMIT", (1, "Ann", 0)),
        # These stay the same row.
        ("REPLACE INTO guest VALUES (1, 'Anne', 0)", (1, "Anne", 1)),
        (
            "BEGIN; REPLACE INTO guest VALUES (1, 'A', 0); REPLACE INTO guest VALUES (1, 'Anne', 0); COMMIT",
            (1, "Anne", 1),
        ),
        (f"BEGIN; {REBUILD}; COMMIT", (1, "Ann", 1)),
        (
            f"BEGIN; SAVEPOINT a; DELETE FROM guest; {BOB}; ROLLBACK TO a; UPDATE guest SET name = 'Anne'; COMMIT",
            (1, "Anne", 1),
        ),
    ],
)
def test_an_update_stays_with_its_row(hall, van, change, expected):
    hall.offline(START)
    meet(hall, van)
    hall.offline(change)
    van.offline("UPDATE guest SET paid = 1 WHERE id = 1")
    with together(hall, van) as dbs:
        assert guests(hall, dbs[0])[0] == guests(van, dbs[1])[0] == expected
        dbs[1].execute("UPDATE guest SET name = 'renamed' WHERE id = 1")
        settle(hall, van)
        assert guests(hall, dbs[0])[0] == (1, "renamed", expected[2])


@pytest.mark.parametrize("form", ["{}", "BEGIN; {}; COMMIT"])
def test_a_table_that_is_created_again_gets_no_change_of_the_old_one(hall, van, form, tmp_path):
    hall.offline(START)
    meet(hall, van)
    hall.offline(form.format(f"DROP TABLE guest; {GUESTS}; {BOB}, (2, 'Jo', 0), (3, 'Max', 0)"))
    van.offline("""UPDATE guest SET paid = 1 WHERE id = 1; DELETE FROM guest WHERE id = 3;
        ALTER TABLE guest ADD COLUMN note; UPDATE guest SET note = 'of the old one';
        INSERT INTO guest (id) VALUES (4)""")
    expected = [(1, "Bob", 0), (2, "Jo", 0), (3, "Max", 0), (4, None, None)]
    with together(hall, van) as dbs:
        assert guests(hall, dbs[0]) == guests(van, dbs[1]) == expected
        assert json.loads(van.command("table", "export", "guest", "--json").splitlines()[0])["paid"] == 0
        export = van.command("export")
        assert "of the old one" not in export
        (tmp_path / "export.json").write_text(export, encoding="utf-8")
        dbs[0].execute("UPDATE guest SET name = 'changed', paid = 2")
        hall.command("import", tmp_path / "export.json")
        assert guests(hall, dbs[0]) == expected


def test_of_two_rows_that_replace_the_same_one_the_later_stays(hall, van):
    hall.offline(START)
    meet(hall, van)
    for site in (van, van, hall):
        site.offline(f"BEGIN; DELETE FROM guest; INSERT INTO guest VALUES (1, '{site.name}', random()); COMMIT")
    with together(hall, van) as (db, _):
        assert rows(db, "SELECT name FROM guest") == [("hall",)]


@pytest.mark.parametrize("seeding", [f"{GUESTS}; {BOB}", f"BEGIN; {GUESTS}; {BOB}; COMMIT"])
def test_a_new_site_that_starts_over_replaces_no_edit_of_a_row_that_it_has_never_seen(hall, van, seeding):
    hall.offline(f"{seeding}; UPDATE guest SET paid = 1")
    van.offline(f"{seeding}; DROP TABLE guest; {seeding}")
    with together(hall, van) as (db, _):
        assert rows(db, "SELECT * FROM guest") == [(1, "Bob", 1)]


def test_a_row_that_is_saved_again_outlasts_a_delete(hall, van):
    hall.offline("CREATE TABLE tag (name PRIMARY KEY); INSERT INTO tag VALUES ('x'), ('y'), ('z')")
    meet(hall, van)
    for site, name in ((hall, "x"), (van, "y")):
        site.offline(f"BEGIN; DELETE FROM tag; INSERT INTO tag VALUES ('{name}'); COMMIT")
    with together(hall, van) as (db, _):
        assert rows(db, "SELECT name FROM tag ORDER BY 1") == [("x",), ("y",)]


def test_the_initial_rows_of_a_new_site_revive_no_update_of_a_deleted_row(hall, van, tmp_path):
    hall.offline(START)
    meet(hall, van)
    van.offline("UPDATE guest SET paid = 1")
    hall.offline(f"DELETE FROM guest WHERE id < 3; {BOB}")
    shed = Site(tmp_path / "shed")
    shed.offline(START)
    with together(hall, van, shed) as dbs:
        assert guests(shed, dbs[2]) == [(1, "Bob", 0), (2, "Eve", 0), (3, "Ida", 1)]


UPPER = REBUILD.replace("SELECT * FROM copy", "SELECT id, upper(name), paid FROM copy")
LOWER = UPPER.replace("upper", "lower")
IN_TWO_STEPS = UPPER.replace("DROP TABLE guest;", "DROP TABLE guest; COMMIT; BEGIN;")


@pytest.mark.parametrize(
    ("at_hall", "at_van", "names"),
    [
        ([REBUILD], [REBUILD], ["Ann", "JO"]),
        ([UPPER], [UPPER], ["ANN", "JO"]),
        ([IN_TWO_STEPS], [IN_TWO_STEPS], ["ANN", "JO"]),
        # The new site has newer code, which misses what it has not seen.
        ([], [UPPER], ["ANN", "JO"]),
        ([LOWER], [LOWER, UPPER], ["ANN", "jo"]),
    ],
    ids=["unchanged", "changed", "in two steps", "only there", "once more there"],
)
def test_a_new_site_that_rebuilds_a_table_undoes_no_work(hall, van, at_hall, at_van, names):
    work = "DELETE FROM guest WHERE id = 3; UPDATE guest SET name = 'JO', paid = 1 WHERE id = 2"
    for site, edits, migrations in ((hall, work, at_hall), (van, "", at_van)):
        site.offline(f"BEGIN; {START}; COMMIT; {edits};" + "".join(f"BEGIN; {it}; COMMIT;" for it in migrations))
        time.sleep(1)  # the timestamps of migrations count seconds
    with together(hall, van) as dbs:
        assert guests(hall, dbs[0]) == guests(van, dbs[1]) == [(1, names[0], 0), (2, names[1], 1)]


@pytest.mark.xfail(strict=True, raises=AssertionError, reason="only the new site's rebuild counts a generation up")
def test_a_rebuild_that_changes_a_row_only_at_a_new_site_keeps_its_first_values(hall, van):
    start = f"BEGIN; {GUESTS}; INSERT INTO guest VALUES (1, 'Ann', '{{}}'); COMMIT"
    hall.offline(f"{start.format('first')}; UPDATE guest SET name = 'JO'; BEGIN; {UPPER}; COMMIT")
    time.sleep(1)  # the timestamps of migrations count seconds
    van.offline(f"{start.format('second')}; BEGIN; {UPPER}; COMMIT")
    with together(hall, van) as (db, _):
        assert guests(hall, db) == [(1, "JO", "first")]


@pytest.mark.parametrize("at_hall", [UPPER, ""], ids=["both", "only there"])
def test_a_new_site_that_rebuilds_without_a_transaction_replaces_no_edit(hall, van, at_hall):
    hall.offline(f"BEGIN; {START}; COMMIT; UPDATE guest SET paid = 1; {at_hall}")
    van.offline(f"BEGIN; {START}; COMMIT; {UPPER}")
    with together(hall, van) as (db, _):
        assert guests(hall, db) == [(1, "ANN", 1), (2, "EVE", 1), (3, "IDA", 1)]


def test_a_rebuild_that_only_changes_the_columns_keeps_the_rows(hall, van):
    hall.offline(START)
    meet(hall, van)
    again = "CREATE TABLE guest (id INTEGER PRIMARY KEY, title, paid); INSERT INTO guest VALUES (1, 'Dr', 0), (2, 0, 0)"
    hall.offline(f"BEGIN; DROP TABLE guest; {again}; COMMIT")
    van.offline("UPDATE guest SET paid = 1; DELETE FROM guest WHERE id = 2")
    with together(hall, van) as dbs:
        assert guests(hall, dbs[0]) == guests(van, dbs[1]) == [(1, "Dr", 1)]
        assert "Ann" not in van.command("export")


@pytest.mark.parametrize("form", ["{}", "BEGIN; {}; INSERT INTO guest VALUES (0, 'A', 0); COMMIT"])
def test_old_code_adds_nothing_to_a_table_that_was_created_again(hall, van, form):
    old = form.format("CREATE TABLE guest (id, name PRIMARY KEY, seat UNIQUE)")
    hall.offline(f"{old}; BEGIN; DROP TABLE guest; {GUESTS}; {BOB}; COMMIT; CREATE INDEX by_name ON guest (name)")
    van.offline(f"{old}; ALTER TABLE guest ADD COLUMN note")
    with together(hall, van) as dbs:
        for db in dbs:
            assert rows(db, "SELECT sql FROM sqlite_master") == [(GUESTS,), ("CREATE INDEX by_name ON guest (name)",)]
            assert rows(db, "SELECT * FROM guest") == [(1, "Bob", 0)]


def test_a_new_table_outlasts_the_drop_of_another_with_its_name(hall, van):
    hall.offline(f"{GUESTS}; DROP TABLE guest; {GUESTS}; DROP TABLE guest")
    van.offline(f"BEGIN; {GUESTS}; {BOB}; COMMIT")
    with together(hall, van) as (db, _):
        assert guests(hall, db) == [(1, "Bob", 0)]


def test_an_open_transaction_does_not_change_a_row_that_has_replaced_its_own(hall, van):
    with together(hall, van) as (db, other):
        db.executescript(START)

        def replace_meanwhile(statement, name):
            settle(hall, van)
            db.executescript(f"BEGIN; {statement}")
            other.executescript(f"DELETE FROM guest WHERE id = 1; INSERT INTO guest VALUES (1, '{name}', 0)")
            van.client.confirm("all")

        for name in ("Bob", "Max"):
            replace_meanwhile("UPDATE guest SET paid = 1", name)
            with pytest.raises(sqlite3.OperationalError, match="has deleted the row '1'"):
                db.commit()
        replace_meanwhile("DELETE FROM guest", "Jo")
        db.commit()
        assert rows(db, "SELECT * FROM guest") == [(1, "Jo", 0)]
        db.execute("DELETE FROM guest")
        assert rows(db, "SELECT * FROM guest") == []


# -- generated histories -----------------------------------------------------------------------------------------------

COLUMNS = ("a", "b", "c")
CREATE = SchemaChange("create table", "t", "CREATE TABLE t (a, b, c)")
SEEDS = [*range(8), *(pytest.param(it, marks=pytest.mark.soak) for it in range(8, 200))]


class Replica:
    """A document, and the events that it has heard of. Those name a row by its insert, not by its key alone."""

    def __init__(self, name, clock):
        self.doc = Document(name, clock_ms=clock)
        self.doc.may_pack = True
        self.events = set()

    def expected(self):
        """Return each row that nobody has deleted, with its cells, by key."""
        found = {}
        for _, kind, row, detail in sorted(self.events):
            if kind == "insert":
                found[row] = (detail, dict.fromkeys(COLUMNS, row[0]))
            elif kind == "delete":
                found.pop(row, None)
            elif row in found:
                found[row][1].update([detail])
        return {id: (row, cells) for row, (id, cells) in found.items()}

    def read(self, ids):
        return {
            id: plain for id, plain in zip(ids, plain_records(self.doc, "t", ids), strict=True) if plain is not ABSENT
        }

    def digest(self):
        """That of a copy, which has no caches."""
        copy = Document("copy")
        copy.join(self.doc.snapshot())
        return copy.digest()

    def commit(self, now, schema=(), inserted=(), updated=(), deleted=(), column="a"):
        known = self.expected()
        changes = RowChanges(
            "t",
            COLUMNS,
            dict.fromkeys(inserted, (now,) * len(COLUMNS)),
            {id: {column: now} for id in updated},
            [] if schema else [*deleted],
            seen_generations(self.doc, [*updated, *deleted]),
        )
        write_changeset(self.doc, Changeset([*schema], [changes], is_migration=bool(schema)))
        self.events |= {(now, "delete", known[id][0], None) for id in deleted if id in known}
        self.events |= {(now, "insert", (now, id), id) for id in inserted}
        self.events |= {(now, "update", known[id][0], (column, now)) for id in updated}

    def hear(self, other, rng):
        if rng.random() < 0.5:
            self.doc.join(other.doc.snapshot())
        else:
            try:
                self.doc.apply(other.doc.changes_since(self.doc.clock))
            except HistoryCut:
                self.doc.join(other.doc.snapshot())
        self.events |= other.events


def history(seed, may_insert):
    """Yield a replica after each of its steps. The first replica may also create the table again."""
    rng = Random(seed)
    times = count(1_800_000_000_000, 1000)
    replicas = [Replica(name, times.__next__) for name in rng.sample("xyz", 3)]
    disk = Disk()
    ids = [*map(str, range([2, 6, 6, 40][seed % 4]))]
    replicas[0].commit(next(times), [CREATE], inserted=ids)
    for replica in replicas[1:]:
        replica.hear(replicas[0], rng)
    for _ in range(120):
        replica = rng.choice(replicas)
        present = replica.read(ids).keys()
        chosen = rng.sample(ids, rng.randint(1, len(ids)))
        existing = [id for id in chosen if id in present]
        step = rng.choice(["insert", "replace", "recreate", "update", "update", "update", "delete", "hear", "hear"])
        if rng.random() < 0.1:
            failing = RowChanges("t", COLUMNS, dict.fromkeys(chosen, (0, 0, 0)), {"absent": {"a": 0}}, existing)
            before = replica.digest()
            with pytest.raises(TryAgain):
                write_changeset(replica.doc, Changeset([], [failing]))
            assert replica.digest() == before
        elif step == "insert" and may_insert(replicas.index(replica)):
            replica.commit(next(times), inserted=[id for id in chosen if id not in present])
        elif step == "replace" and may_insert(replicas.index(replica)):
            replica.commit(next(times), inserted=existing, deleted=existing)
        elif step == "recreate" and may_insert(replicas.index(replica)):
            replica.commit(next(times), [SchemaChange("drop table", "t"), CREATE], chosen, deleted=[*present])
        elif step == "update":
            known = replica.expected()
            replica.commit(
                next(times), updated=[id for id in existing if id in known], column=rng.choice([*COLUMNS, "added"])
            )
        elif step == "delete":
            replica.commit(next(times), deleted=existing)
        elif rng.random() < 0.3:
            disk.compact(replica.doc)
        else:
            replica.hear(rng.choice([other for other in replicas if other is not replica]), rng)
        yield replica, replica.read(ids)
    for replica in replicas * 2:
        for other in replicas:
            if other is not replica:
                replica.hear(other, rng)
    for replica in replicas:
        assert replica.read(ids) == replicas[0].read(ids)
        yield replica, replica.read(ids)


@pytest.mark.parametrize("seed", SEEDS)
def test_each_row_has_exactly_the_changes_that_were_made_to_it(seed, request):
    if seed % 2:
        request.getfixturevalue("small_blocks")
    for replica, found in history(seed, may_insert=lambda number: number == 0):
        assert found == {id: cells for id, (_, cells) in replica.expected().items()}


@pytest.mark.parametrize("seed", SEEDS)
def test_rows_stay_whole_when_all_sites_reuse_the_same_keys(seed, request):
    if seed % 2:
        request.getfixturevalue("small_blocks")
    for _, found in history(seed, may_insert=lambda _: True):
        assert all(cells.keys() >= {*COLUMNS} for cells in found.values())

"""A new site runs the app's first statements before it has met the others. That must not undo the work of users."""

import sqlite3
import time
from contextlib import closing
from itertools import count, permutations, repeat
from random import Random

import pytest

from gossamer.crdt import Document
from gossamer.crdt.declared.changeset import Changeset, RowChanges, SchemaChange
from gossamer.crdt.declared.commit import write_changeset
from gossamer.crdt.tables.flat import plain_records
from gossamer.crdt.tables.reading import ABSENT
from tests.mesh.dbapi.sites import each, meet, rows, seen_generations, settle, together

USERS = "CREATE TABLE IF NOT EXISTS user (id INTEGER PRIMARY KEY, password, token)"
SEED = "INTO user VALUES (1, 'changeme', random()), (2, 'demo', random())"
SEEDS = [*range(4), *(pytest.param(it, marks=pytest.mark.soak) for it in range(4, 200))]


@pytest.mark.parametrize(
    ("start", "deletes"),
    [
        (f"BEGIN; {USERS}; INSERT {SEED}; COMMIT", True),
        (f"{USERS}; INSERT OR IGNORE {SEED}", False),
        (f"{USERS}; INSERT {SEED}", False),
    ],
)
def test_initial_rows_replace_nothing(hall, van, tmp_path, start, deletes):
    with hall.running() as db:
        each(db, f"{start}; UPDATE user SET password = 'secret' WHERE id = 1")
        if deletes:
            db.execute("DELETE FROM user WHERE id = 2")
        before = rows(db, "SELECT * FROM user")
    van.offline(start)
    with together(hall, van) as dbs:
        for site, db in zip((hall, van), dbs, strict=True):
            merged = rows(db, "SELECT * FROM user")
            assert [row[:2] for row in merged] == [row[:2] for row in before]
            assert merged == before or deletes  # two migrations within a second count as simultaneous
            assert [(*row.values(),) for row in site.client.sql("SELECT id, password, token FROM user")] == merged
        (tmp_path / "export.json").write_text(van.command("export"), encoding="utf-8")
        dbs[1].executescript("UPDATE user SET password = 'changeme'; REPLACE INTO user VALUES (2, 'back', 0)")
        settle(hall, van)
        assert rows(dbs[0], "SELECT password FROM user") == [("changeme",), ("back",)]
        hall.command("import", tmp_path / "export.json")
        assert rows(dbs[0], "SELECT * FROM user") == merged


@pytest.mark.parametrize(
    "form",
    [
        "{add}; {fill}",
        "BEGIN; {add}; {fill}; UPDATE user SET password = trim(password); COMMIT",
        "{add}; BEGIN; {fill}, password = trim(password); INSERT INTO applied VALUES (2); COMMIT",
        "{add}; {fill} WHERE id = 2; {fill} WHERE id = 1",
    ],
)
def test_a_backfill_replaces_no_edit(hall, van, form):
    hall.offline(f"{USERS}; INSERT INTO user VALUES (1, ' a', 0), (2, ' b', 0); CREATE TABLE applied (n PRIMARY KEY)")
    meet(hall, van)
    migration = form.format(add="ALTER TABLE user ADD COLUMN hint", fill="UPDATE user SET hint = 'none'")
    hall.offline(f"{migration}; UPDATE user SET hint = 'pet', password = 'new' WHERE id = 1")
    van.offline(migration)
    with together(hall, van) as dbs:
        for db in dbs:
            assert rows(db, "SELECT trim(password), hint FROM user") == [("new", "pet"), ("b", "none")]


@pytest.mark.parametrize(
    "conversion",
    [
        "CREATE INDEX by_token ON user (token); UPDATE user SET password = upper(password)",
        f"""CREATE TABLE copy (id, password, token); INSERT INTO copy SELECT * FROM user; DROP TABLE user; {USERS};
        INSERT INTO user SELECT id, upper(password), token FROM copy; DROP TABLE copy""",
    ],
    ids=["update", "rebuild"],
)
def test_a_conversion_at_both_sites_keeps_the_edits_of_both(hall, van, conversion):
    hall.offline(f"{USERS}; INSERT INTO user VALUES (1, 'old', 0), (2, 'old', 0), (3, 'old', 0)")
    meet(hall, van)
    for id, site in enumerate((hall, van), 1):
        edit = f"UPDATE user SET password = '{site.name}' WHERE id IN ({id}, 3)"
        site.offline(f"{edit}; BEGIN; {conversion}; COMMIT")
    with together(hall, van) as dbs:
        for db in dbs:
            assert rows(db, "SELECT password FROM user") == [("HALL",), ("VAN",), ("VAN",)]
        assert '"HALL"' in van.command("export")
        dbs[0].executescript("UPDATE user SET password = 'later'; DELETE FROM user WHERE id = 3")
        settle(hall, van)
        assert rows(dbs[1], "SELECT password FROM user") == [("later",), ("later",)]


def test_an_earlier_migration_does_not_undo_a_later_one(hall, van):
    hall.offline("CREATE TABLE tax (rate, version); INSERT INTO tax VALUES (16, 1)")
    meet(hall, van)
    second = "BEGIN; ALTER TABLE tax ADD COLUMN a; UPDATE tax SET rate = 19, version = 2; COMMIT"
    third = "BEGIN; ALTER TABLE tax ADD COLUMN b; UPDATE tax SET rate = 21, version = 3; COMMIT"
    van.offline(second)
    time.sleep(1)  # the timestamps of migrations count seconds
    hall.offline(f"{second}; {third}")
    with together(hall, van) as dbs:
        for db in dbs:
            assert rows(db, "SELECT rate, version FROM tax") == [(21, 3)]


@pytest.mark.parametrize("repeats", [1, 2])
def test_a_new_site_with_older_code_does_not_bring_back_a_dropped_index(hall, van, repeats):
    index = "CREATE UNIQUE INDEX by_token ON user (token)"
    hall.offline(f"{USERS};" + f"{index}; DROP INDEX by_token;" * repeats)
    van.offline(f"{USERS}; {index}")
    with together(hall, van) as dbs:
        dbs[1].execute("INSERT INTO user VALUES (1, 'a', 0), (2, 'b', 0)")
        dbs[1].executescript(f"DELETE FROM user; {index}")
        settle(hall, van)
        assert rows(dbs[0], "SELECT name FROM sqlite_master WHERE type = 'index'") == [("by_token",)]


def test_each_added_column_may_have_a_backfill_of_its_own(hall, van):
    hall.offline(f"{USERS}; INSERT INTO user VALUES (1, 'a', 0)")
    meet(hall, van)
    added = "ALTER TABLE user ADD COLUMN hint; ALTER TABLE user ADD COLUMN phone"
    migration = f"{added}; UPDATE user SET hint = 'none'; UPDATE user SET phone = 'none'"
    hall.offline(f"{migration}; UPDATE user SET hint = 'pet', phone = '112'")
    van.offline(migration)
    with together(hall, van) as (db, _):
        assert rows(db, "SELECT hint, phone FROM user") == [("pet", "112")]


def test_the_first_edit_of_an_added_column_is_no_backfill(hall, van):
    hall.offline(f"{USERS}; INSERT {SEED}; ALTER TABLE user ADD COLUMN phone")
    meet(hall, van)
    hall.offline("UPDATE user SET phone = 'earlier'")
    van.offline("UPDATE user SET phone = 'later'")
    with together(hall, van) as (db, _):
        assert rows(db, "SELECT DISTINCT phone FROM user") == [("later",)]


def test_a_revision_without_ddl_is_a_migration_too(hall, van):
    first = (
        f"BEGIN; {USERS}; CREATE TABLE alembic_version (n PRIMARY KEY); INSERT INTO alembic_version VALUES (1); COMMIT"
    )
    second = f"BEGIN; INSERT {SEED}; UPDATE alembic_version SET n = 2; COMMIT"
    third = "BEGIN; UPDATE user SET password = 'expired'; UPDATE alembic_version SET n = 3; COMMIT"
    hall.offline(f"{first}; {second}; {third}; UPDATE user SET password = 'secret'; DELETE FROM user WHERE id = 2")
    van.offline(f"{first}; {second}; {third}")
    with together(hall, van) as (db, _):
        assert rows(db, "SELECT id, password, n FROM user, alembic_version") == [(1, "secret", 3)]


def test_imported_rows_replace_those_of_an_earlier_migration(hall, van, tmp_path):
    van.offline(f"BEGIN; {USERS}; INSERT {SEED}; COMMIT")
    with closing(sqlite3.connect(tmp_path / "app.db")) as app:
        app.executescript(f"{USERS}; INSERT {SEED}; UPDATE user SET password = 'secret'")
    with hall.running():
        time.sleep(1)  # the timestamps of migrations count seconds
        hall.command("table", "import", "user", tmp_path / "app.db")
    with together(hall, van) as (db, _):
        assert rows(db, "SELECT DISTINCT password FROM user") == [("secret",)]


def test_an_ordinary_insert_outlasts_the_delete_of_an_equal_key(hall, van):
    hall.offline(f"{USERS}; INSERT {SEED}; DELETE FROM user")
    van.offline(f"{USERS}; INSERT {SEED}")
    with together(hall, van) as (db, _):
        assert rows(db, "SELECT id FROM user") == [(1,), (2,)]


class Replica:
    """A document, and a plain database with the same history, which is the oracle."""

    def __init__(self, name, clock, is_converted=None):
        self.is_alone = True
        self.is_converted = is_converted
        self.doc = Document(name, clock_ms=clock)
        self.plain = sqlite3.connect(":memory:")
        self.columns = ()

    def migrate(self, step, size, values):
        if step == 0:
            sql = "CREATE TABLE t (id INTEGER PRIMARY KEY, c0)"
            self.columns = ("id", "c0")
            inserted = {str(id): (id, next(values)) for id in range(size)}
            self.commit([SchemaChange("create table", "t", sql)], inserted=inserted)
        elif step == 2:
            inserted = {str(id): (id, *(next(values) for _ in self.columns[1:])) for id in range(size)}
            index = SchemaChange("extend", "t", "CREATE INDEX by_c0 ON t (c0)")
            self.commit([index], deleted=self.ids(), inserted=inserted)
        elif step > 3:
            self.convert(step)
        else:
            sql = f"ALTER TABLE t ADD COLUMN c{step}"
            self.columns += (f"c{step}",)
            updated = {id: {f"c{step}": next(values)} for id in self.ids()}
            self.commit([SchemaChange("extend", "t", sql)], updated=updated)

    def convert(self, step):
        """Change one column of some rows, by an update or by copying the table."""
        old = self.plain.execute("SELECT * FROM t").fetchall()
        new = [(id, c0 + step * self.is_converted(id, c0), *rest) for id, c0, *rest in old]
        if step % 4:
            updated = {str(row[0]): {"c0": row[1]} for row, before in zip(new, old, strict=True) if row != before}
            self.commit([SchemaChange("extend", "t", f"CREATE INDEX i{step} ON t (c0)")], updated=updated)
            return
        inserted = {str(row[0]): row for row in new}
        create = f"CREATE TABLE t (id INTEGER PRIMARY KEY, {', '.join(self.columns[1:])})"
        schema = [SchemaChange("drop table", "t", "DROP TABLE t"), SchemaChange("create table", "t", create)]
        self.commit(schema, inserted=inserted)

    def work(self, rng, size, values):
        """Write as users do."""
        for _ in range(rng.randrange(12)):
            id = str(rng.randrange(min(size, 20) + 2))
            if id not in self.ids():
                self.commit([], inserted={id: (int(id), *(next(values) for _ in self.columns[1:]))})
            elif rng.random() < 0.4:
                self.commit([], deleted=[id])
            else:
                self.commit([], updated={id: {rng.choice(self.columns[1:]): next(values)}})

    def ids(self):
        has_table = rows(self.plain, "SELECT 1 FROM sqlite_master")
        return [str(id) for (id,) in self.plain.execute("SELECT id FROM t")] if has_table else []

    def commit(self, schema, **changes):
        changed = RowChanges("t", self.columns, **changes, generations=seen_generations(self.doc, self.ids()))
        changeset = Changeset(schema, [changed] if changed else [], is_migration=bool(schema))
        write_changeset(self.doc, changeset, is_alone=self.is_alone)
        for change in schema:
            self.plain.execute(change.text)
        for id in changed.deleted:
            self.plain.execute("DELETE FROM t WHERE id = ?", (id,))
        for row in changed.inserted.values():
            self.plain.execute(f"INSERT INTO t VALUES ({', '.join('?' * len(row))})", row)
        for id, cells in changed.updated.items():
            for name, cell in cells.items():
                self.plain.execute(f"UPDATE t SET {name} = ? WHERE id = ?", (cell, id))


@pytest.mark.parametrize("order", ["aab", "aba", "baa"])
def test_a_site_with_only_the_first_migration_does_not_undo_the_second(order):
    clock = count(1_800_000_000_000, 1000).__next__
    sites = {name: Replica(name, clock) for name in "ab"}
    for site in map(sites.get, order):
        if site.columns:
            site.commit([SchemaChange("extend", "t", "ALTER TABLE t ADD COLUMN c1")], updated={"0": {"c0": 20}})
        else:
            site.migrate(0, 1, iter([19]))
    for site, other in permutations(sites.values()):
        site.doc.join(other.doc.snapshot())
        assert next(iter(plain_records(site.doc, "t", ["0"])))["c0"] == 20
        site.plain.close()


@pytest.mark.parametrize("seed", SEEDS)
def test_sites_that_only_migrate_change_nothing(seed):
    rng = Random(seed)
    clock = count(1_800_000_000_000, 1000).__next__
    values = count()
    size = rng.choice([3, 20, 20, 3000])
    steps = rng.randint(1, 7)
    # Either each site's migrations write other values, which shows whose have won, or values decide what is converted.
    migrated = (lambda _: values) if seed % 2 else lambda step: repeat(-1 - step)
    is_converted = (lambda id, _: id % 2) if seed % 2 else lambda _, value: value % 3 > 0
    first, *late = (Replica(name, clock, is_converted) for name in rng.sample("abc", 3))
    first.is_alone = rng.random() < 0.5
    for step in range(steps):
        first.migrate(step, size, migrated(step))
        first.work(rng, size, values)
    for replica in late:
        for step in range(rng.randint(1, steps)):
            replica.migrate(step, size, migrated(step))
    assert_all_get_the_rows_of(first, [first, *late], size, rng)


@pytest.mark.parametrize("seed", SEEDS)
def test_the_latest_revision_wins_whoever_migrates_first(seed):
    rng = Random(seed)
    clock = count(1_800_000_000_000, rng.choice([1, 1000])).__next__
    values = count()
    replicas = [Replica(name, clock, lambda _, value: value % 3 > 0) for name in rng.sample("abc", 3)]
    first, *others = replicas
    shared = rng.randint(1, 5)
    for step in range(shared):
        first.migrate(step, 8, values)
        first.work(rng, 8, values)
    for replica in replicas:
        replica.is_alone = False
    for other in others:
        other.doc.join(first.doc.snapshot())
        other.columns = first.columns
        first.plain.commit()
        first.plain.backup(other.plain)
    turns = [replica for replica in replicas for _ in range(rng.randint(1, 6))]
    rng.shuffle(turns)
    reached = dict.fromkeys(replicas, shared)
    for replica in turns:
        replica.migrate(reached[replica], 8, repeat(-reached[replica]))
        reached[replica] += 1
    assert_all_get_the_rows_of(max(replicas, key=reached.get), replicas, 8, rng)


def assert_all_get_the_rows_of(winner, replicas, size, rng):
    expected = winner.plain.execute("SELECT * FROM t").fetchall()
    for replica in replicas:
        replica.plain.close()
    for replica in rng.sample(replicas, len(replicas)):
        for other in replicas:
            if other is not replica:
                replica.doc.join(other.doc.snapshot())
        plains = plain_records(replica.doc, "t", [*map(str, range(size + 2))])
        assert [tuple(map(plain.get, winner.columns)) for plain in plains if plain is not ABSENT] == expected

"""Migrations without Alembic: ``PRAGMA user_version`` and ``executescript``."""

import sqlite3
import time
from contextlib import closing
from itertools import count
from random import Random

import pytest

from gossamer.crdt import Document
from gossamer.crdt.declared.catalog import user_version
from gossamer.crdt.declared.changeset import Changeset, RowChanges, SchemaChange
from gossamer.crdt.declared.commit import write_changeset
from gossamer.crdt.tables.flat import plain_records
from tests.mesh.dbapi.sites import column, each, meet, rows, settle, together

ITEMS = "CREATE TABLE item (id INTEGER PRIMARY KEY, price)"
SEED = "INSERT INTO item VALUES (1, 1), (2, 2), (3, 3)"
CENTS = "UPDATE item SET price = price * 100"
RELOAD = "DELETE FROM item; INSERT INTO item VALUES (1, 100), (2, 200), (3, 300)"
REBUILD = f"""CREATE TABLE copy (id, price); INSERT INTO copy SELECT * FROM item; DROP TABLE item; {ITEMS};
    INSERT INTO item SELECT id, price * 100 FROM copy; DROP TABLE copy"""
WORK = "UPDATE item SET price = 77 WHERE id = 1; DELETE FROM item WHERE id = 2"
SEEDS = [*range(4), *(pytest.param(it, marks=pytest.mark.soak) for it in range(4, 200))]


def version(db):
    return db.execute("PRAGMA user_version").fetchone()[0]


def in_transaction(db, step, number):
    each(db, f"BEGIN; {step}; PRAGMA user_version = {number}; COMMIT")


def in_script(db, step, number):
    db.executescript(f"{step}; PRAGMA user_version = {number}")


def after_the_commit(db, step, number):
    db.executescript(f"PRAGMA foreign_keys = OFF; BEGIN; {step}; COMMIT; PRAGMA user_version = {number}")


def after_the_script(db, step, number):
    db.executescript(step)
    db.execute(f"PRAGMA user_version = {number}")


def upgrade(site, run, *steps, then=""):
    with site.running() as db:
        for number, step in [*enumerate(steps, 1)][version(db) :]:
            run(db, step, number)
        each(db, then)


@pytest.mark.parametrize("is_new", [True, False], ids=["new", "known"])
@pytest.mark.parametrize(
    ("run", "step"),
    [
        (in_transaction, CENTS),
        (in_script, CENTS),
        (after_the_commit, CENTS),
        (in_script, RELOAD),
        (after_the_script, REBUILD),
    ],
    ids=["transaction", "script", "after the commit", "reload", "rebuild"],
)
def test_a_migration_that_a_site_runs_late_undoes_no_work(hall, van, run, step, is_new):
    steps = [f"{ITEMS}; {SEED}", step]
    upgrade(hall, run, steps[0])
    if not is_new:
        meet(hall, van)
    upgrade(hall, run, *steps, then=WORK)
    upgrade(van, run, *steps)
    with together(hall, van) as dbs:
        for db in dbs:
            assert (version(db), rows(db, "SELECT * FROM item")) == (2, [(1, 77), (3, 300)])


def test_the_highest_version_stays_with_its_values_until_a_site_sets_another(hall, van):
    upgrade(hall, in_script, f"{ITEMS}; {SEED}")
    meet(hall, van)
    upgrade(hall, in_script, "", "UPDATE item SET price = 20", "UPDATE item SET price = 30")
    van.offline("BEGIN; UPDATE item SET price = 40; PRAGMA user_version = 4; COMMIT")
    with together(hall, van) as dbs:
        for db in dbs:
            assert (version(db), column(db, "SELECT DISTINCT price FROM item")) == (4, [40])
        for number in (2, -1, 0, 9):
            dbs[0].execute(f"PRAGMA main.user_version({number})")
            settle(hall, van)
            assert version(dbs[1]) == number


def test_initial_rows_of_a_later_version_replace_nothing(hall, van):
    upgrade(hall, in_script, f"{ITEMS}; INSERT INTO item VALUES (1, 'first')")
    time.sleep(1)  # the timestamps of migrations count seconds
    van.offline(f"BEGIN; {ITEMS}; INSERT INTO item VALUES (1, 'second'); PRAGMA user_version = 5; COMMIT")
    with together(hall, van) as (db, _):
        assert (version(db), column(db, "SELECT price FROM item")) == (5, ["first"])


@pytest.mark.parametrize("has_rows", [True, False])
def test_a_version_that_is_set_after_ordinary_commits_is_an_error_but_stays(db, has_rows):
    after_the_script(db, f"{ITEMS}; {SEED if has_rows else ''}", 1)
    with pytest.raises(sqlite3.NotSupportedError, match="put PRAGMA user_version into the transaction or the script"):
        after_the_script(db, CENTS, 2)
    assert (version(db), db.in_transaction) == (2, False)
    db.execute(CENTS)  # work of a user, before the next start
    assert version(db) == 2
    each(db, "ALTER TABLE item ADD COLUMN stock; UPDATE item SET stock = 0; PRAGMA user_version = 3")
    db.execute(CENTS)
    in_transaction(db, CENTS, 4)
    assert version(db) == 4


def test_setting_the_same_version_at_each_start_is_no_error(hall):
    hall.offline(f"BEGIN; {ITEMS}; PRAGMA user_version = 1; COMMIT")
    with hall.running() as db:
        each(db, "INSERT OR IGNORE INTO item VALUES (1, 1); PRAGMA user_version = 1")
        assert version(db) == 1


@pytest.mark.parametrize("run", [in_transaction, in_script, after_the_commit])
def test_of_two_programs_that_start_together_only_one_migrates(hall, db, run):
    run(db, f"{ITEMS}; {SEED}", 1)
    with closing(hall.connect(isolation_level=None)) as other:
        assert version(db) == version(other) == 1
        run(db, CENTS, 2)
        with pytest.raises(sqlite3.OperationalError, match="changed user_version from 1 to 2 meanwhile"):
            run(other, CENTS, 2)
        assert (version(other), column(other, "SELECT price FROM item")) == (2, [100, 200, 300])
        run(other, CENTS, 3)
        assert column(db, "SELECT min(price) FROM item") == [10_000]


@pytest.mark.parametrize("form", ["{}", "BEGIN; CREATE TABLE log (n); {}; COMMIT"])
def test_where_a_version_is_kept_no_edit_is_taken_for_a_migration(hall, van, form):
    upgrade(hall, in_script, f"{ITEMS}; {SEED}")
    meet(hall, van)
    hall.offline("UPDATE item SET price = 10")
    edit = form.format("UPDATE item SET price = 20, note = 'later'")
    upgrade(van, in_script, "", "ALTER TABLE item ADD COLUMN note", then=edit)
    with together(hall, van) as (db, _):
        assert column(db, "SELECT DISTINCT price FROM item") == [20]


def test_the_version_belongs_to_its_transaction_and_to_each_copy(hall, van, tmp_path):
    with hall.running() as db, closing(hall.connect()) as other, closing(sqlite3.connect("")) as copy:
        each(db, "PRAGMA user_version = 1; BEGIN; PRAGMA user_version = 2")
        assert (version(db), version(other)) == (2, 1)
        each(db, "ROLLBACK; BEGIN; PRAGMA user_version = 3; SAVEPOINT a; PRAGMA user_version = 4")
        each(db, "ROLLBACK TO a; COMMIT")
        db.backup(copy)
        assert version(db) == version(other) == version(copy) == 3
        assert rows(db, "SELECT * FROM sqlite_master") == []
        assert "table" not in hall.command("doctor", code=None)
        (tmp_path / "export.json").write_text(hall.command("export"), encoding="utf-8")
    hall.sql_file.unlink()
    with hall.running() as db, van.running() as other:
        van.command("import", tmp_path / "export.json")
        assert version(db) == version(other) == 3


def test_the_first_import_brings_the_version_of_its_file_and_others_must_fit(hall, db, tmp_path):
    for name, number, code in (("item", 7, 0), ("same", 7, 0), ("plain", 0, 0), ("older", 6, 2)):
        with closing(sqlite3.connect(tmp_path / f"{name}.db")) as app:
            in_script(app, f"CREATE TABLE {name} (n)", number)
        printed = hall.command("table", "import", name, tmp_path / f"{name}.db", code=code)
        assert version(db) == 7
    assert "its user_version is 6, and that of the directory is 7" in printed
    assert column(db, "SELECT count(*) FROM sqlite_master") == [3]


def test_a_new_site_deletes_no_row_that_the_same_migration_has_kept(hall, van):
    steps = [f"{ITEMS}; {SEED}; CREATE TABLE sale (item)", "DELETE FROM item WHERE id NOT IN (SELECT item FROM sale)"]
    upgrade(hall, in_script, steps[0], then="INSERT INTO sale VALUES (1), (2); UPDATE item SET price = 7 WHERE id = 1")
    for site in (hall, van):
        upgrade(site, in_script, *steps)
    with together(hall, van) as dbs:
        for db in dbs:
            assert (version(db), rows(db, "SELECT * FROM item")) == (2, [(1, 7), (2, 2)])


@pytest.mark.parametrize(
    "step",
    [
        "CREATE TABLE cost (id PRIMARY KEY, cents); INSERT INTO cost SELECT id, price * 100 FROM item",
        "ALTER TABLE item ADD COLUMN cents; UPDATE item SET cents = price * 100",
    ],
    ids=["copy", "backfill"],
)
def test_what_is_computed_from_the_rows_of_users_wins_over_what_a_new_site_has_computed_earlier(hall, van, step):
    steps = [f"{ITEMS}; {SEED}", step]
    upgrade(hall, in_script, steps[0], then="UPDATE item SET price = 77 WHERE id = 1")
    upgrade(van, in_script, *steps)
    time.sleep(1)  # the timestamps of migrations count seconds
    upgrade(hall, in_script, *steps)
    with together(hall, van) as dbs:
        for db in dbs:
            assert column(db, f"SELECT cents FROM {step.split()[2]} ORDER BY id") == [7700, 200, 300]


def test_what_a_migration_has_removed_does_not_return_with_older_code(hall, van):
    first = f"{ITEMS}; {SEED}; CREATE TABLE old (id PRIMARY KEY); INSERT INTO old VALUES (1)"
    upgrade(hall, in_script, first)
    upgrade(van, in_script, first)
    upgrade(hall, in_script, first, "DELETE FROM item WHERE id > 1; DROP TABLE old")
    with together(hall, van) as dbs:
        for db in dbs:
            assert rows(db, "SELECT name, id FROM sqlite_master, item") == [("item", 1)]


def by_revision(db, step, number):
    """The statements of Alembic."""
    created = "CREATE TABLE alembic_version (n PRIMARY KEY); INSERT INTO alembic_version VALUES ('r1')"
    recorded = created if number == 1 else f"UPDATE alembic_version SET n = 'r{number}'"
    each(db, f"BEGIN; {step}; {recorded}; COMMIT")


COPY = "CREATE TABLE article (id, price); INSERT INTO article SELECT * FROM Item; DROP TABLE item"


@pytest.mark.parametrize("step", [CENTS, COPY], ids=["update", "copy"])
@pytest.mark.parametrize("run", [in_script, by_revision])
def test_a_migration_that_only_a_new_site_has_run_is_not_skipped_silently(hall, van, run, step):
    read = "PRAGMA user_version" if run is in_script else "SELECT n FROM alembic_version"
    with hall.running() as db:
        run(db, ITEMS, 1)
        db.execute(SEED)
    with van.running() as db:
        for number, it in enumerate([ITEMS, step, "CREATE TABLE other (n)"], 1):
            run(db, it, number)
    with together(hall, van) as dbs:
        for db in dbs:
            with pytest.raises(
                sqlite3.OperationalError, match=r"'item' has rows of (version 1|revision 'r1')"
            ) as raised:
                db.execute(read)
        assert column(dbs[1], "SELECT price FROM item") == [1, 2, 3]
        each(dbs[0], f"BEGIN; {CENTS}; {str(raised.value).partition('ends with')[2]}; COMMIT")
        settle(hall, van)
        assert column(dbs[1], read) == [3 if run is in_script else "r3"]


@pytest.mark.parametrize("run", [in_script, by_revision])
@pytest.mark.parametrize(("at_hall", "at_van"), [(2, 3), (3, 1), (2, 2)])
def test_a_new_site_with_other_code_is_no_error_if_the_rows_are_converted(hall, van, run, at_hall, at_van):
    steps = [
        ITEMS,
        CENTS,
        "ALTER TABLE item ADD COLUMN note; CREATE TABLE tax (n PRIMARY KEY); INSERT INTO tax VALUES (1)",
    ]
    for site, last in ((hall, at_hall), (van, at_van)):
        with site.running() as db:
            for number, step in enumerate(steps[:last], 1):
                run(db, step, number)
                each(db, SEED if site is hall and number == 1 else "")
    with together(hall, van) as (db, _):
        assert version(db) == (max(at_hall, at_van) if run is in_script else 0)


@pytest.mark.parametrize("dropper", ["hall", "van"])
def test_a_drop_ends_a_table_that_it_has_not_seen_unless_that_has_had_rows(hall, van, dropper):
    tables = "CREATE TABLE empty (n); CREATE TABLE used (n)"
    dropping, other = (hall, van) if dropper == "hall" else (van, hall)
    for site in (hall, van):
        drops = "DROP TABLE empty; DROP TABLE used"
        site.offline(f"{tables}; {drops if site is dropping else 'INSERT INTO used VALUES (1)'}")
    with together(dropping, other) as dbs:
        for db in dbs:
            assert rows(db, "SELECT name, n FROM sqlite_master, used") == [("used", 1)]
        each(dbs[1], "CREATE TABLE empty (m); INSERT INTO empty VALUES (2); DELETE FROM used")
        settle(hall, van)
        assert rows(dbs[0], "SELECT * FROM empty LEFT JOIN used") == [(2, None)]


def test_the_schema_of_a_later_version_outlasts_earlier_drops(hall, van):
    upgrade(hall, in_script, f"{ITEMS}; CREATE TABLE log (n)", f"{REBUILD}; DROP TABLE log")
    van.offline(f"BEGIN; {ITEMS[:-1]}, stock); CREATE TABLE log (text); PRAGMA user_version = 3; COMMIT")
    with together(hall, van) as dbs:
        for db in dbs:
            assert rows(db, "SELECT stock, text FROM item, log") == []


def test_a_script_with_a_refused_statement_changes_nothing(db):
    db.executescript(f"DROP VIEW IF EXISTS v; DROP TRIGGER IF EXISTS t; {ITEMS}; {SEED}")
    with pytest.raises(sqlite3.NotSupportedError, match="RENAME"):
        db.executescript("CREATE TABLE new (id, price); DROP TABLE item; ALTER TABLE new RENAME TO item")
    assert rows(db, "SELECT name, count(*) FROM sqlite_master, item") == [("item", 3)]


STATEMENTS = [
    "CREATE TABLE IF NOT EXISTS child (id INTEGER PRIMARY KEY, item REFERENCES item ON DELETE CASCADE)",
    "DROP TABLE child",
    "CREATE INDEX by_price ON item (price)",
    "INSERT INTO child VALUES ({n}, {n})",
    "INSERT INTO item VALUES ({n}, {n})",
    "INSERT OR ROLLBACK INTO item VALUES ({n}, 0)",
    "INSERT OR FAIL INTO item VALUES ({n} + 1, 0), ({n}, 0)",
    "DELETE FROM item WHERE id = {n}",
    CENTS,
    "SELECT * FROM item",
    "PRAGMA user_version = {n}",
    "PRAGMA foreign_keys = ON",
    "PRAGMA foreign_keys = OFF",
    *("BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT a", "RELEASE a", "ROLLBACK TO a"),
]


def outcome(db, script):
    try:
        db.executescript(script)
        error = None
    except sqlite3.Error as raised:
        error = (type(raised), str(raised))
    is_open = db.in_transaction
    db.rollback()
    names = column(db, "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY 1")
    return error, is_open, version(db), {name: rows(db, f"SELECT * FROM {name} ORDER BY id") for name in names}


@pytest.mark.parametrize("seed", SEEDS)
def test_a_script_has_the_effect_that_it_has_in_sqlite(db, seed):
    rng = Random(seed)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        first = f"{ITEMS}; {SEED}; INSERT OR ROLLBACK INTO item VALUES (1, 0)"
        assert outcome(db, first) == outcome(plain, first)
        for _ in range(40):
            chosen = rng.choices(STATEMENTS, k=rng.randint(1, 6))
            script = ";".join(it.format(n=rng.randrange(6)) for it in chosen)
            assert outcome(db, script) == outcome(plain, script), script


@pytest.mark.parametrize("seed", SEEDS)
def test_the_highest_version_wins_however_sites_group_their_migrations(seed):
    rng = Random(seed)
    clock = count(1_800_000_000_000, 1000).__next__
    ids = [*map(str, range(6))]
    steps = [rng.sample(ids, rng.randint(1, 4)) for _ in range(12)]  # each writes its number to these rows
    first, *others = docs = [Document(name, clock_ms=clock) for name in rng.sample("abc", 3)]
    seeded = RowChanges("item", ("price",), dict.fromkeys(ids, (0,)))
    write_changeset(first, Changeset([SchemaChange("create table", "item", ITEMS)], [seeded], True))
    for doc in others:
        doc.join(first.snapshot())
    for _ in range(8):
        doc = rng.choice(docs)
        begin = user_version(doc)
        end = min(begin + rng.randint(1, 3), len(steps))
        updated = {id: {"price": number + 1} for number in range(begin, end) for id in steps[number]}
        changed = RowChanges("item", ("price",), updated=updated)
        write_changeset(doc, Changeset([SchemaChange("set version", "", str(end))], [changed], True))
        if rng.random() < 0.3:
            doc.join(rng.choice([other for other in docs if other is not doc]).snapshot())
    highest = max(map(user_version, docs))
    expected = dict.fromkeys(ids, 0) | {id: number + 1 for number in range(highest) for id in steps[number]}
    for doc in docs:
        for other in docs:
            if other is not doc:
                doc.join(other.snapshot())
        assert user_version(doc) == highest
        assert [row["price"] for row in plain_records(doc, "item", ids)] == [*expected.values()]

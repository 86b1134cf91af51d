"""A host's files behave as real ones, belong to it alone, and lose only what was not synced."""

import asyncio
import errno
import glob
import logging
import mmap
import os
import shutil
import sqlite3
import stat
import sys
import tempfile
import time
from contextlib import chdir, closing
from functools import partial
from os import replace as bound_early
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Node
from gossamer.sim import Nemesis, World, draw_plan

pytestmark = [pytest.mark.posix, pytest.mark.filterwarnings("ignore::ResourceWarning")]

LARGE = bytes(range(256)) * 5000


def make_project(folder):
    (folder / "d/e").mkdir(parents=True)
    (folder / "a").write_bytes(b"of the project")
    (folder / "d/a").write_bytes(b"deeper")
    (folder / "d/large").write_bytes(LARGE)
    (folder / "link").symlink_to("d")
    (folder / "absolute").symlink_to(folder / "a")
    return folder


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(make_project(tmp_path / "project"))
    return Path.cwd()


def tree():
    """All below the working directory."""
    found = {}
    for folder, folders, files in os.walk("."):
        for path in (os.path.join(folder, name) for name in folders + files):
            found[path] = "link" if os.path.islink(path) else os.path.isdir(path) or Path(path).read_bytes()
    return found


def on(world, host, function, *args):
    async def call():
        return function(*args)

    return world.run_in(host, call())


def write(mode, path, data=b"new", syncs=False):
    with open(path, mode) as file:
        file.write(data)
        file.flush()
        if syncs:
            os.fsync(file)
        return file.name == path


def sync(path):
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def write_from_inside(folder, name):
    with chdir(folder):
        write("ab", name)
        return sorted(os.listdir()), os.path.basename(os.getcwd())


def save_through_a_temporary_file(path, _):
    descriptor, name = tempfile.mkstemp(dir=".")
    os.write(descriptor, b"saved")
    os.close(descriptor)
    try:
        bound_early(name, path)
    except OSError:
        os.remove(name)


CALLS = {
    **{mode: lambda path, _, mode=mode: write(mode, path) for mode in ("wb", "ab", "r+b", "xb")},
    "read": lambda path, _: Path(path).read_bytes(),
    "stat": lambda path, _: stat.S_ISDIR(os.stat(path).st_mode) or (os.stat(path).st_size, os.stat(path).st_mode),
    "kinds": lambda path, _: [test(path) for test in (os.path.lexists, os.path.isdir, os.path.isfile, os.path.islink)],
    "list": lambda path, _: sorted(os.listdir(os.fsencode(path))),
    "scan": lambda path, _: sorted((os.path.relpath(e), e.is_dir(), e.is_file()) for e in os.scandir(path)),
    "glob": lambda path, _: sorted(map(os.path.relpath, glob.glob(f"{path}/*/*"))),
    "resolve": lambda path, _: os.path.relpath(os.path.realpath(path)),
    "truncate": lambda path, _: os.truncate(path, 2),
    "mkdir": lambda path, _: os.makedirs(path),
    "rmdir": lambda path, _: os.rmdir(path),
    "remove": lambda path, _: Path(path).unlink(),
    "rmtree": lambda path, _: os.path.isfile(path) or shutil.rmtree(path),
    "rename": lambda path, other: os.rename(path, other),
    "link": lambda path, other: os.link(path, other),
    "symlink": lambda path, other: os.symlink(os.path.abspath(path), other),
    "copy": lambda path, other: bool(shutil.copy2(path, other)),
    "copytree": lambda path, _: bool(shutil.copytree(path, "copy", symlinks=True)),
    "sync": lambda path, _: sync(path),
    "chdir": lambda path, _: write_from_inside(path, "a"),
    "save": save_through_a_temporary_file,
}
NAMES = ["a", "b", "d", "d/", "d/a", "d/large", "d/e", "d/e/../b", "n", "n/a", "a/b", "link", "link/a", "absolute"]
paths = st.tuples(st.sampled_from(NAMES), st.booleans())
programs = st.lists(st.tuples(st.sampled_from([*CALLS]), paths, paths), min_size=1, max_size=12)


def is_a_loop(path):
    try:
        os.stat(path)
    except OSError as error:
        return error.errno == errno.ELOOP
    return False


def outcomes_of(program):
    found = []
    for call, *names in program:
        given = [os.path.join(os.getcwd(), name) if is_absolute else name for name, is_absolute in names]
        try:
            found.append(CALLS[call](*given))
        except OSError as error:
            found.append((type(error), error.errno, error.filename in given))
        if any(map(is_a_loop, NAMES)):
            break  # there, calls may fail with other errors
    return found, tree()


@settings(max_examples=max(10, settings().max_examples // 3))
@given(program=programs, end=st.sampled_from(["kill", "kept", "synced", "lost", "drawn"]), seed=st.integers(0, 99))
@example([("rename", ("d", False), ("n", True)), ("ab", ("n/a", True), ("a", False))], "lost", 0)
@example([("symlink", ("a", False), ("d/e/../b", False)), ("copytree", ("d", False), ("a", False))], "kept", 0)
def test_calls_end_as_on_the_real_file_system_and_leave_the_project_alone(program, end, seed):
    with tempfile.TemporaryDirectory() as folder:
        with chdir(make_project(Path(folder, "real").resolve())):
            expected = outcomes_of(program)
        with chdir(make_project(Path(folder, "simulated").resolve())), World(seed) as world:
            before = tree()
            host, other = world.host("a"), world.host("b")
            assert on(world, host, outcomes_of, program) == expected
            if end == "synced":
                on(world, host, os.sync)
            fault = host.kill() if end == "kill" else host.crash("drawn" if end == "synced" else end)
            fault.remove()
            after = on(world, host, tree)
            assert after == expected[1] or end in ("lost", "drawn")
            assert before == on(world, other, tree)
            world.close()
            assert tree() == before


def after_power_cuts(action, look, seeds=40):
    found = set()
    for seed in range(seeds):
        with World(seed) as world:
            host = world.host("a")
            on(world, host, action)
            host.crash().remove()
            found.add(on(world, host, look))
    return found


def content(path="a"):
    return Path(path).read_bytes() if os.path.exists(path) else None


OLD = b"of the project"


@pytest.mark.parametrize(
    ("mode", "path", "possible"),
    [
        ("wb", "a", {OLD, b"", b"1", b"12"}),
        ("ab", "a", {OLD, OLD + b"1", OLD + b"12"}),
        ("r+b", "a", {OLD, b"1" + OLD[1:], b"12" + OLD[2:]}),
        ("wb", "b", {None, b"", b"1", b"12"}),
    ],
)
def test_a_file_has_its_old_content_or_a_prefix_of_the_new_until_it_is_synced(project, mode, path, possible):
    look = partial(content, path)
    assert after_power_cuts(partial(write, mode, path, b"12"), look) == possible
    (synced,) = after_power_cuts(partial(write, mode, path, b"12", syncs=True), look, seeds=8)
    assert b"12" in synced


@pytest.mark.parametrize(
    ("syncs_file", "folder", "possible"),
    [(True, ".", {b"1"}), (True, "d", {OLD, b"1"}), (False, ".", {b"", b"1"})],
)
def test_a_rename_needs_the_sync_of_its_file_and_of_its_folder(project, syncs_file, folder, possible):
    def save():
        write("wb", "new", b"1", syncs_file)
        os.replace("new", "a")
        write("wb", "other", syncs=True)
        sync(folder)

    assert after_power_cuts(save, content, seeds=15) == possible


def test_other_ways_to_sync_count_too(project):
    def by_flag():
        os.write(os.open("a", os.O_WRONLY | os.O_SYNC), b"12")

    def by_mapping():
        with open("a", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
            mapped[:2] = b"12"
            mapped.flush()

    def after_a_rename():
        with open("a", "r+b", buffering=0) as file:
            os.rename("a", "b")
            file.write(b"12")
            os.fsync(file)
        os.rename("b", "a")
        sync(".")

    for action in (by_flag, by_mapping, after_a_rename):
        assert after_power_cuts(action, content, seeds=6) == {b"12" + OLD[2:]}


@pytest.mark.parametrize("journal", ["wal", "delete"])
def test_sqlite_keeps_its_commits_and_nothing_else(project, journal):
    with closing(sqlite3.connect("template.db")) as db, db:
        db.execute("CREATE TABLE sale AS SELECT 'of the project' AS item")
    before, connections = tree(), []

    def sell():
        shutil.copy("template.db", "app.db")
        connections.append(db := sqlite3.connect("file:app.db?mode=rw", uri=True))
        db.execute(f"PRAGMA journal_mode = {journal}")
        with db:
            db.execute("INSERT INTO sale VALUES ('committed')")
        db.execute("VACUUM INTO ?", ["backup.db"])
        db.execute("INSERT INTO sale VALUES ('open')")

    def look():
        with closing(sqlite3.connect(os.path.abspath("app.db"))) as db:
            db.execute("ATTACH 'backup.db' AS backup")
            return tuple(item for (item,) in db.execute("SELECT * FROM sale UNION ALL SELECT * FROM backup.sale"))

    assert after_power_cuts(sell, look, seeds=6) == {("of the project", "committed") * 2}
    assert tree() == before


def test_times_and_random_names_follow_the_world(project):
    def look():
        time.sleep(3600)
        with tempfile.NamedTemporaryFile() as file, closing(sqlite3.connect("app.db")) as db:
            assert os.stat(file.name).st_mtime == pytest.approx(time.time(), abs=0.01)
            db.execute("CREATE TABLE event (at DEFAULT CURRENT_TIMESTAMP, day AS (date(at, '+1 day')))")
            db.execute("INSERT INTO event DEFAULT VALUES")
            row = db.execute("SELECT at, day, strftime('%H', 'now'), random() FROM event").fetchone()
            return *row, os.path.basename(file.name)

    def run():
        with World(1) as world:
            return on(world, world.host("a"), look)

    assert run() == run()
    assert run()[:3] == ("2026-01-01 01:00:00", "2026-01-02", "01")


def test_the_test_finds_a_hosts_files_until_the_world_ends(project):
    with World() as world:
        host = world.host("a")
        host.path("b").write_bytes(b"from the test")
        assert on(world, host, content, "b") == b"from the test"
        assert (host.path("d") / "large").read_bytes() == LARGE
        host.crash("wiped").remove()
        assert [on(world, host, content, name) for name in "ab"] == [OLD, None]
        real = host.path("a")
    assert not real.exists() and not world.warnings
    with pytest.raises(ValueError, match="inside `with World"):
        host.path("a")


def test_imports_leave_no_cache_in_the_project(project):
    Path("hosted_part.py").write_text("")
    Path("app.py").write_text("import hosted_part")
    before = tree()
    with World() as world:
        world.host("a", "app.py")
    assert tree() == before and "hosted_part" not in sys.modules


def test_slow_and_failing_disks_reach_files_only_when_asked_for(project):
    def insert():
        with closing(sqlite3.connect("app.db")) as db, db:
            db.execute("CREATE TABLE IF NOT EXISTS sale (item)")

    with World() as world:
        host = world.host("a")
        with host.failing_disk():
            with pytest.raises(OSError) as raised:
                on(world, host, write, "ab", "a")
            with pytest.raises(sqlite3.OperationalError, match="disk is full"):
                on(world, host, insert)
        assert raised.value.errno == errno.ENOSPC
        for action in (insert, partial(sync, "a")):
            with host.slow_disk(1000):
                began = world.now
                on(world, host, action)
                assert world.now - began > 1
    for seed in range(40):
        with World(seed) as world:
            world.host("a")
            assert not {fault.kind for fault in draw_plan(world, 100)} & {"failing_disk", "rot", "wipe", "death"}


@pytest.mark.parametrize("kind", ["main thread", "other thread", "handler of a spawned node"])
def test_a_kill_falls_between_two_commits(project, kind):
    def count_twice(name):
        with closing(sqlite3.connect(name, isolation_level=None)) as db:
            db.execute("PRAGMA synchronous = OFF")
            db.execute("CREATE TABLE IF NOT EXISTS step (number)")
            db.execute("INSERT INTO step VALUES (1)")
            db.execute("INSERT INTO step VALUES (-1)")

    def is_halfway(seed):
        async def handle(_=None):
            await asyncio.to_thread(work) if kind == "other thread" else work()

        async def repeat(action):
            while True:
                await asyncio.sleep(0.5)
                await asyncio.gather(action(), return_exceptions=True)

        work = partial(count_twice, f"{seed}.db")
        with World(seed) as world:
            if kind == "handler of a spawned node":
                (node,) = world.spawn()
                node.node.on("count")(handle)
                world.start_in(node, repeat(lambda: node.node.request(node.name, "count", None)))
            else:
                world.host("a", partial(repeat, handle))
            world.run_for(1)
            Nemesis(world, draw_plan(world, 5, ["kill"])).run(5)
            path = world.nodes[0].path(f"{seed}.db")
            with closing(sqlite3.connect(path)) as db:
                return db.execute("SELECT sum(number) FROM step").fetchone() != (0,)

    assert any(map(is_halfway, range(60)))


def test_faults_are_aimed_at_file_calls(project):
    def is_interrupted(seed):
        unfinished = []

        async def main():
            while True:
                await asyncio.sleep(0.5)
                unfinished.append(seed)
                with open("draft", "wb", buffering=0) as file:  # noqa: ASYNC230 - no wait may offer another place
                    file.write(b"text")
                    file.truncate(2)
                    os.fsync(file)
                os.replace("draft", "final")
                os.remove("final")
                unfinished.pop()

        with World(seed) as world:
            world.host("a", main)
            Nemesis(world, draw_plan(world, 5, ["crash", "kill"])).run(5)
        return bool(unfinished)

    assert any(map(is_interrupted, range(10)))


def test_a_crash_inside_the_lock_of_a_library_leaves_that_lock_free(project):
    def main():
        world.loop.soon(host.kill)
        logging.basicConfig(handlers=(time.sleep(1) for _ in "x"))  # which holds the module's lock meanwhile

    with World() as world, pytest.MonkeyPatch.context() as patch:
        patch.setattr("logging.root.handlers", [])
        host = world.host("a", main)
        world.run_until(lambda: not host.alive)
        world.run_in(world.host("b"), asyncio.to_thread(logging.getLogger, "after a crash"), within=5)


def _commit(path, mode):
    with closing(sqlite3.connect(path)) as db, db:
        db.execute(f"PRAGMA journal_mode = {mode}")
        db.execute("CREATE TABLE t (a)")


def _back_up(path):
    with closing(sqlite3.connect(":memory:")) as db, closing(sqlite3.connect(path)) as copy:
        db.execute("CREATE TABLE t (a)")
        db.backup(copy)


def _attach(path):
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("ATTACH ? AS other", [str(path)])
        db.execute("CREATE TABLE other.t (a)")


CHANGES = {  # of the folder, or of its entry "x"
    "create": lambda folder: (folder / "x").write_text("x"),
    "mkdir": lambda folder: (folder / "x").mkdir(),
    "rename": lambda folder: (folder / "old").rename(folder / "x"),
    "remove": lambda folder: (folder / "old").unlink(),
    "commit": lambda folder: _commit(folder / "x", "DELETE"),
    "commit with a log": lambda folder: _commit(folder / "x", "WAL"),
    "backup": lambda folder: _back_up(folder / "x"),
    "attach": lambda folder: _attach(folder / "x"),
    "symlink": lambda folder: (folder / "x").symlink_to("old"),
    "read and create": lambda folder: (folder / "x").write_text((folder / "old").read_text()),
}


@pytest.mark.parametrize("change", CHANGES)
def test_files_and_folders_have_the_times_of_their_machine(change, tmp_path, monkeypatch):
    def main():
        folder = Path("folder")
        folder.mkdir()
        (folder / "old").touch()
        began = time.time()
        time.sleep(100)
        CHANGES[change](folder)
        time.sleep(100)
        statuses = {"folder": folder.stat(), **{entry.name: entry.lstat() for entry in folder.iterdir()}}
        assert Path("of the project").stat().st_mtime <= began
        times = {name: (each.st_atime, each.st_mtime, each.st_ctime) for name, each in statuses.items()}
        return {name: {round(moment - began) for moment in each} for name, each in times.items()}

    monkeypatch.chdir(tmp_path)
    (tmp_path / "of the project").touch()
    with World() as world:
        times = world.run_in(world.host("a"), asyncio.to_thread(main))
    assert times.pop("folder") == {100}
    assert times == {name: {0 if name == "old" or change == "rename" else 100} for name in times}


def test_a_node_saves_a_blob_on_the_disk_of_its_host(tmp_path, monkeypatch):
    async def main():
        async with Node(secret="the secret of this test") as node:
            await node.blobs.save(await node.blobs.put(b"report"), "report.txt")

    monkeypatch.chdir(tmp_path)
    with World() as world:
        host = world.host("a")
        world.run_in(host, main())
        assert host.path("report.txt").read_bytes() == b"report"
    assert not [*tmp_path.iterdir()]


def test_a_lying_disk_ignores_a_sync_of_all_files(project):
    with World(0) as world:
        host = world.host("a")
        with host.lying_disk():
            on(world, host, write, "ab", "a")
            on(world, host, os.sync)
            host.crash("lost").remove()
            assert on(world, host, Path("a").read_bytes) == b"of the project"

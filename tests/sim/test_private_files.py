"""No simulated program changes a real file, and each sees what it would see on a real file system."""

import atexit
import dbm.dumb
import io
import logging.handlers
import mmap
import os
import shelve
import shutil
import sqlite3
import stat
import subprocess
import sys
import tempfile
import weakref
from contextlib import chdir, closing, contextmanager
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Node
from gossamer.sim import NotSimulated, SimError, World, scenario
from tests.sim.test_host_disks import LARGE, on

pytestmark = [pytest.mark.posix, pytest.mark.filterwarnings("ignore::ResourceWarning")]

KINDS = ["host", "spawned node"]


def machine(world, kind, name="a"):
    return world.host(name) if kind == "host" else world.spawn(names=[name])[0]


def query(database, sql, *parameters):
    with closing(sqlite3.connect(database)) as db, db:
        db.execute("PRAGMA synchronous = OFF")  # the real syncs would take most of the time
        return db.execute(sql, parameters).fetchall()


@contextmanager
def computer(root):
    """A project, a home folder and another folder, each with the same files. Only these are real."""
    for folder in (root / "project", root / "home", root / "srv"):
        (folder / "d").mkdir(parents=True)
        (folder / "a").write_text(f"of {folder.name}")
        (folder / "d/a").write_text("deeper")
        (folder / "d/large").write_bytes(LARGE)
        (folder / "link").symlink_to("../home/d")
        (folder / "absolute").symlink_to(root / "srv/a")
        query(folder / "db", "CREATE TABLE t AS SELECT 'real' AS v")
    with chdir(root / "project"), mock.patch.dict(os.environ, HOME=str(root / "home")):
        yield root


@pytest.fixture
def root(tmp_path):
    with computer(tmp_path.resolve()) as folder:
        yield folder


def entries(root):
    for folder, folders, files in os.walk(root):
        yield from (Path(folder, name) for name in folders + files)


def fingerprint(root):
    """All that a change of a real file would show in."""
    return {
        path: (status.st_mode, status.st_nlink, status.st_ctime_ns, stat.S_ISREG(status.st_mode) and path.read_bytes())
        for path in entries(root)
        for status in [path.lstat()]
    }


def view(root):
    found = {}
    for path in entries(root):
        content = "link" if path.is_symlink() else path.is_dir() or path.read_bytes()
        found[str(path.relative_to(root))] = content, path.lstat().st_mode
    return found


# -- what the generated programs do ------------------------------------------------------------------------------------


def write(path, mode="a"):
    with open(path, mode) as file:  # noqa: PTH123 - the plainest way
        file.write("new")


def write_raw(path, _):
    with io.FileIO(path, "w") as file:
        file.write(b"raw")


def write_mapped(path, _):
    with Path(path).open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[-1:] = b"m"


def log_with_rotation(path, _):
    with closing(logging.handlers.RotatingFileHandler(path, backupCount=1)) as handler:
        handler.emit(logging.makeLogRecord({"msg": "line"}))
        handler.doRollover()


def count_on_shelf(path, _):
    with shelve.Shelf(dbm.dumb.open(path)) as shelf:
        shelf["count"] = shelf.get("count", 0) + 1
        return shelf["count"]


def with_descriptor(path, action):
    first = os.open(path, os.O_RDONLY)
    second = os.dup(first)
    os.close(first)
    try:
        return action(second)
    finally:
        os.close(second)


def has_one_time(path):
    with Path(path).open("rb") as file:
        return os.fstat(file.fileno()).st_mtime_ns == Path(path).stat().st_mtime_ns


def insert(db, schema="main"):
    with closing(db), db:
        db.execute(f"CREATE TABLE IF NOT EXISTS {schema}.t (v)")
        db.execute(f"INSERT INTO {schema}.t VALUES ('new')")
        return db.execute(f"SELECT * FROM {schema}.t").fetchall()


def attach(sql, *parameters):
    db = sqlite3.connect(":memory:")
    sqlite3.Cursor(db).execute(sql, parameters)
    return insert(db, "other")


class Database(sqlite3.Connection):
    pass


CALLS = {
    "read": lambda path, _: Path(path).read_bytes(),
    "same time": lambda path, _: has_one_time(path),
    "list": lambda path, _: sorted(entry.name for entry in Path(path).iterdir()),
    **{mode: lambda path, _, mode=mode: write(path, mode) for mode in ("w", "a", "x")},
    "raw": write_raw,
    "mmap": write_mapped,
    "log": log_with_rotation,
    "shelve": count_on_shelf,
    "truncate": lambda path, _: os.truncate(path, 2),
    "truncate at open": lambda path, _: os.close(os.open(path, os.O_RDONLY | os.O_TRUNC)),
    "touch": lambda path, _: Path(path).touch(),
    "chmod": lambda path, _: Path(path).chmod(0o700),
    "fchmod": lambda path, _: with_descriptor(path, lambda fd: os.fchmod(fd, 0o750)),
    "remove in folder": lambda path, _: with_descriptor(path, lambda fd: os.unlink("../a", dir_fd=fd)),
    "mkdir": lambda path, _: Path(path).mkdir(parents=True),
    "rmdir": lambda path, _: Path(path).rmdir(),
    "remove": lambda path, _: Path(path).unlink(),
    "rmtree": lambda path, _: os.path.isfile(path) or shutil.rmtree(path),  # noqa: PTH113 - as in a script
    "rename": os.rename,
    "link": os.link,
    "symlink": lambda path, other: Path(other).symlink_to(Path(path).absolute()),
    "copy": lambda path, other: bool(shutil.copy2(path, other)),
    "sqlite": lambda path, _: insert(sqlite3.connect(path)),
    "uri": lambda path, _: insert(sqlite3.connect(f"file:{path}?mode=rwc", uri=True)),
    "all arguments": lambda path, _: insert(sqlite3.connect(path, factory=lambda *a, **k: Database(*a, **k))),
    "subclass": lambda path, _: insert(Database(path)),
    "attach": lambda path, _: attach("ATTACH ? AS other", path),
    "attach expression": lambda path, _: attach(f"/* ; */ attach database'{path[:-1]}' || (?) as other", path[-1]),
    "attach name": lambda path, _: attach(f"-- it's\nATTACH [{path}] AS other"),
    "vacuum": lambda path, _: query(":memory:", "VACUUM main INTO '' || ?", path),
}
PLACES = ["", "../home/", "{root}/project/", "{root}/srv/", "{home}/", "link/../"]
NAMES = ["a", "b", "db", "d", "d/a", "d/large", "n/a", "link", "link/a", "absolute"]
paths = st.builds(str.__add__, st.sampled_from(PLACES), st.sampled_from(NAMES))
programs = st.lists(st.tuples(st.sampled_from([*CALLS]), paths, paths), min_size=1, max_size=10)


def has_a_loop(root):
    try:
        for link in filter(Path.is_symlink, entries(root)):
            link.stat() if link.exists() else link.resolve()
    except OSError, RuntimeError:
        return True
    return False


def outcomes_of(program, root):
    found = []
    for call, *names in program:
        try:
            found.append(CALLS[call](*(name.format(root=root, home=Path.home()) for name in names)))
        except (OSError, ValueError, SyntaxError, sqlite3.Error) as error:
            found.append((type(error), getattr(error, "errno", None)))
        if call in ("symlink", "rename", "link") and has_a_loop(root):
            break  # there, calls may fail with other errors
    return found, view(root)


@pytest.mark.parametrize("kind", KINDS)
@settings(max_examples=max(10, settings().max_examples // 10), deadline=None)
@given(program=programs)
@example([(call, "{home}/db", "{root}/srv/b") for call in reversed(CALLS)])
@example([(call, "../home/d/large", "absolute") for call in CALLS])
@example([("remove in folder", "link", "a"), ("rename", "{home}/d", "b"), ("rmtree", "b", "a"), ("mkdir", "b", "a")])
def test_programs_see_a_real_file_system_and_change_no_real_file(kind, program):
    with tempfile.TemporaryDirectory() as folder:
        with computer(Path(folder, "real").resolve()) as root:
            expected = outcomes_of(program, root)
        with computer(Path(folder, "simulated").resolve()) as root:
            before = fingerprint(root)
            untouched = view(root)
            with World() as world:
                first = machine(world, kind)
                assert on(world, first, outcomes_of, program, root) == expected
                first.kill().remove()
                assert on(world, first, view, root) == expected[1]
                assert on(world, machine(world, kind, "b"), view, root) == untouched
            assert fingerprint(root) == before


@pytest.mark.parametrize("kind", KINDS)
def test_a_power_cut_loses_unsynced_files_outside_the_project(root, kind):
    def save():
        write(root / "home/a", "w")
        with (root / "srv/a").open("w") as file:
            file.write("synced")
            file.flush()
            os.fsync(file)

    with World() as world:
        node = machine(world, kind)
        on(world, node, save)
        node.crash("lost").remove()
        assert [node.path(root / name).read_text() for name in ("home/a", "srv/a")] == ["of home", "synced"]
        node.crash("wiped").remove()
        assert node.path("../srv/a").read_text() == "of srv"


def test_the_factory_of_a_spawned_node_has_the_files_of_its_machine(root):
    def make(name, **options):
        rows.append(len(insert(sqlite3.connect("db"))))
        logs.append(Path("log").open("a"))  # noqa: SIM115 - an app keeps its log open
        logs[-1].write(f"start {len(rows)};")
        return Node(name, **options)

    rows, logs, before = [], [], fingerprint(root)
    with World() as world:
        (node,) = world.spawn(program=make)
        node.kill().remove()
        node.stop()
        assert node.path("log").read_text() == "start 2;"  # a kill drops Python's buffer, and a stop flushes it
    assert rows == [2, 3] and fingerprint(root) == before


def test_the_exit_handlers_of_a_spawned_node_run_at_its_stop_and_on_its_files(root):
    def make(name, **options):
        node = Node(name, **options)
        atexit.register(write, "at exit")
        weakref.finalize(node, write, "finalized")
        return node

    with World() as world:
        (node,) = world.spawn(program=make)
        node.stop()
        assert node.path("at exit").read_text() == node.path("finalized").read_text() == "new"


def test_work_that_a_crash_completes_changes_no_real_file(root):
    def make(name, **options):
        envs.append(options["env"])
        return Node(name, **options)

    envs, before = [], fingerprint(root)
    with World() as world:
        (node,) = world.spawn(program=make)
        envs[0].offload(lambda: write("a", "w"), print)
        node.crash("kept")
        assert node.path("a").read_text() == "new"
    assert fingerprint(root) == before


def test_bare_nodes_make_no_copy(root):
    with mock.patch("tempfile.tempdir", str(root / "home/d")), World() as world:
        before = fingerprint(root)
        a, b = world.spawn(2)
        a.node.counter("hits").increment()
        b.crash().remove()
        world.run_until(lambda: b.node.counter("hits").value == 1)
        assert fingerprint(root) == before


@pytest.mark.parametrize("kind", KINDS)
def test_a_file_follows_the_real_one_until_the_machine_changes_it(root, kind):
    settings = root / "srv/settings"
    with World() as world:
        node = machine(world, kind)
        assert not on(world, node, settings.exists)
        for text in ("first", "the second"):
            settings.write_text(text)
            assert on(world, node, settings.read_text) == text
        on(world, node, settings.chmod, 0o600)
        settings.unlink()
        assert on(world, node, settings.read_text) == "the second"


@pytest.mark.parametrize("kind", KINDS)
def test_a_machine_imports_the_code_that_it_has_written(root, kind):
    def install_and_import():
        (root / "srv/own_plugin").mkdir()
        (root / "srv/own_plugin/__init__.py").write_text("from own_settings import VALUE")
        (root / "srv/own_settings.py").write_text("VALUE = 'written'")
        with mock.patch.dict(sys.modules), mock.patch("sys.path", [*sys.path, str(root / "srv")]):
            return __import__("own_plugin").VALUE

    (root / "srv/own_settings.py").write_text("VALUE = 'real'")
    before = fingerprint(root)
    with World() as world:
        assert on(world, machine(world, kind), install_and_import) == "written"
    assert fingerprint(root) == before


def test_the_null_device_works(root):
    Path("quiet").symlink_to(os.devnull)
    with World() as world:
        host = world.host("a")
        for name in (os.devnull, "quiet"):
            on(world, host, write, name, "w")
            assert on(world, host, Path(name).read_text) == ""


def test_a_changed_file_of_a_library_is_private_too(root):
    library = root / "srv/site-packages"
    library.mkdir()
    (library / "cache").write_text("old;")
    with World() as world:
        host = world.host("a")
        on(world, host, write, library / "cache")
        assert on(world, host, (library / "cache").read_text) == "old;new"
    assert (library / "cache").read_text() == "old;"


def test_a_connection_that_would_bypass_the_simulator_is_refused(root):
    with World() as world, pytest.raises(NotSimulated, match=r"call sqlite3\.connect"):
        on(world, world.host("a"), sqlite3.Connection, "new.db")
    assert not Path("new.db").exists()
    sqlite3.Connection("new.db").close()
    assert Path("new.db").exists()


# -- sharing, and the test's own view ----------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", KINDS)
def test_a_shared_path_is_real_for_all_machines(root, kind):
    with World(share=[Path("../home")]) as world:
        a, b = machine(world, kind), machine(world, kind, "b")
        world.share(root / "srv/db")
        for node in (a, b):
            on(world, node, write, "link/a")
            on(world, node, write, "../home/absolute")  # this link leads out of the shared folder
            on(world, node, lambda: insert(sqlite3.connect("../srv/db")))
        a.crash("lost")
        assert (root / "home/d/a").read_text() == "deepernewnew"
        assert len(query(root / "srv/db", "SELECT * FROM t")) == 3
        assert b.path("link/a") == root / "home/d/a"
    assert (root / "srv/a").read_text() == "of srv"


def test_a_host_or_a_scenario_shares_a_path(root):
    @scenario(share=[root / "project/a"])
    def story(world):
        for host in (world.host("a", share=[Path("d")]), world.host("b")):
            on(world, host, write, "a")
            on(world, host, write, "d/a")

    story(0)
    assert (Path("a").read_text(), Path("d/a").read_text()) == ("of projectnewnew", "deepernew")


@pytest.mark.parametrize(
    ("share", "advice"), [(["data/a.db"], "pass a Path"), (Path("a"), "must be a list"), ([3], "Paths")]
)
def test_a_wrong_share_is_explained(share, advice):
    with pytest.raises((TypeError, ValueError), match=advice):
        World(share=share)


@pytest.mark.parametrize("kind", KINDS)
def test_the_real_path_of_a_written_file_leads_to_advice(root, kind):
    def work():
        insert(sqlite3.connect("new.db"))
        insert(sqlite3.connect("db"))
        query(root / "srv/db", "SELECT * FROM t")
        write("a")
        write("b")
        tempfile.TemporaryFile(dir="d").close()

    with World() as world:
        node = machine(world, kind)
        on(world, node, work)
        with pytest.raises(FileNotFoundError, match=r"a has written b .* host\.path\('b'\)"):
            Path("b").read_text()
        for look in (Path("a").read_text, lambda: sqlite3.connect("new.db"), lambda: sqlite3.connect("file:db")):
            with pytest.raises(SimError, match=r"host\.path"):
                look()
        assert query(node.path("new.db"), "SELECT * FROM t") == [("new",)]
        assert query(root / "srv/db", "SELECT * FROM t") == [("real",)]  # the machine has only read it
        assert Path("d/a").read_text() == "deeper"
        world.close()
        assert Path("a").read_text() == "of project" and not Path("new.db").exists()


def test_pytest_explains_a_look_at_the_real_path_after_the_world(tmp_path):
    (tmp_path / "test_late.py").write_text(
        "import sqlite3\n"
        "from gossamer.sim import World\n"
        "def test_late():\n"
        "    with World() as world:\n"
        "        world.host('a', lambda: sqlite3.connect('app.db').execute('CREATE TABLE t (v)'))\n"
        "    sqlite3.connect('app.db').execute('SELECT * FROM t')\n"
    )
    command = [sys.executable, "-m", "pytest", "test_late.py"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120).stdout
    assert "a has written app.db on its own disk" in output and "host.path('app.db')" in output

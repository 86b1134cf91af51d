"""Compiled code changes no real file, and the test keeps its own ways to them."""

import ctypes
import decimal
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Node
from gossamer.sim import NodeFailed, World
from gossamer.sim.machine.read_only import ReadOnlyView
from tests.sim.test_host_disks import on
from tests.sim.test_private_files import CALLS, KINDS, computer, fingerprint, insert, machine, paths, query

pytestmark = [pytest.mark.posix, pytest.mark.filterwarnings("ignore::ResourceWarning")]


def succeeds(*command):
    return bool(shutil.which(command[0])) and not subprocess.run(command, capture_output=True, check=False).returncode


needs_guard = pytest.mark.skipif(not succeeds("unshare", "--mount", "true"), reason="needs a mount namespace")


@pytest.fixture
def root(tmp_path):
    with computer(tmp_path.resolve()) as folder:
        yield folder


def in_c(function, *args):
    """Call a function of the C library, and raise its error as a binding would."""
    libc = ctypes.CDLL(None, use_errno=True)
    result = getattr(libc, function)(*(arg if isinstance(arg, int) else os.fsencode(arg) for arg in args))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), os.fspath(args[0]))
    return result


def write_in_c(path, flags=os.O_WRONLY | os.O_CREAT | os.O_TRUNC):
    descriptor = in_c("open", path, flags, 0o644)
    in_c("write", descriptor, "of C", 4)
    in_c("close", descriptor)


def remove_in_native_thread(path, _):
    libc = ctypes.CDLL(None)
    thread = ctypes.c_void_p()
    name = ctypes.create_string_buffer(os.fsencode(path))
    assert libc.pthread_create(ctypes.byref(thread), None, libc.remove, name) == 0
    libc.pthread_join(thread, None)


NATIVE_CALLS = {
    "C write": lambda path, _: write_in_c(path),
    "C append": lambda path, _: write_in_c(path, os.O_RDWR | os.O_APPEND),
    "C truncate": lambda path, _: in_c("truncate", path, 0),
    "C chmod": lambda path, _: in_c("chmod", path, 0o700),
    "C mkdir": lambda path, _: in_c("mkdir", path, 0o700),
    "C remove": lambda path, _: in_c("remove", path),
    "C rename": lambda path, other: in_c("rename", path, other),
    "C link": lambda path, other: in_c("link", path, other),
    "C symlink": lambda path, other: in_c("symlink", path, other),
    "C thread": remove_in_native_thread,
}
ALL_CALLS = CALLS | NATIVE_CALLS
steps = st.tuples(st.sampled_from([*NATIVE_CALLS]) | st.sampled_from([*CALLS]), paths, paths)


@needs_guard
@pytest.mark.parametrize("kind", KINDS)
@settings(max_examples=max(10, settings().max_examples // 10), deadline=None)
@given(program=st.lists(steps, min_size=1, max_size=10))
@example([(call, "{home}/db", "{root}/srv/b") for call in NATIVE_CALLS])
@example([(call, name, "b") for call in NATIVE_CALLS for name in ("a", "b", "link/a", "absolute")])
def test_programs_in_python_and_c_change_no_real_file(kind, program):
    def run():
        for call, *names in program:
            with suppress(OSError, ValueError, SyntaxError, sqlite3.Error):
                ALL_CALLS[call](*(name.format(root=root, home=Path.home()) for name in names))

    with tempfile.TemporaryDirectory() as folder, computer(Path(folder).resolve()) as root:
        before = fingerprint(root)
        with World() as world:
            on(world, machine(world, kind), run)
        assert fingerprint(root) == before


@needs_guard
def test_a_refused_write_names_the_path_and_the_remedy(root):
    with pytest.raises(NodeFailed, match=r"share=\[Path\('d/a'\)\]"), World() as world:
        world.host("a", lambda: write_in_c("d/a"))
    assert Path("d/a").read_text() == "deeper"
    write_in_c("d/a")
    assert Path("d/a").read_text() == "of C"


@needs_guard
def test_the_finally_blocks_at_the_end_of_a_world_are_guarded(root):
    refused = []

    def main():
        try:
            time.sleep(99)
        finally:
            try:
                write_in_c("a")
            except OSError as error:
                refused.append(error.filename)

    with World() as world:
        world.host("a", main)
    assert refused == ["a"]


@needs_guard
def test_compiled_code_writes_own_and_shared_files(root):
    def write_temporary():
        path = Path(tempfile.gettempdir(), "out")
        write_in_c(path)
        return path.read_text()

    with World(share=[root / "home", Path("new")]) as world:
        host = world.host("a")
        assert on(world, host, write_temporary) == "of C"
        host.crash("wiped").remove()
        on(world, host, write_in_c, host.path("a"))
        assert on(world, host, Path("a").read_text) == "of C"
        shutil.rmtree(root / "home")
        (root / "home").mkdir()
        world.share(root / "srv/d")
        for name in ("new", "../home/b", "../srv/d/a"):
            on(world, host, write_in_c, name)
            assert Path(name).read_text() == "of C"
        for name in ("a", "d/a", "d/b", "../srv/a"):
            with pytest.raises(OSError, match="Read-only"):
                on(world, host, write_in_c, name)


def test_sqlite_of_a_machine_spills_into_temporary_files(root):
    def fill():
        with closing(sqlite3.connect("db")) as db:
            db.executescript("PRAGMA temp_store = FILE; PRAGMA temp.cache_size = 1; CREATE TEMP TABLE big(v)")
            db.executemany("INSERT INTO big VALUES (zeroblob(100000))", [()] * 50)
            return db.execute("SELECT count(*) FROM big").fetchone()

    with World() as world:
        assert on(world, world.host("a"), fill) == (50,)


@pytest.mark.parametrize("is_in_thread", [False, True])
def test_the_test_changes_real_files_while_time_passes(root, is_in_thread):
    def work():
        Path("d/new").write_text("of the test")
        Path("d/new").rename("../srv/new")
        insert(sqlite3.connect("db"))
        os.chdir("d")
        if is_in_thread:
            subprocess.run(["touch", "of a process"], check=True)

    async def in_world():
        if is_in_thread:
            with world.loop.outside():
                pool.submit(work).result()
        else:
            work()

    with ThreadPoolExecutor(1) as pool, World(share=[root / "srv"]) as world:
        world.run(in_world())
    assert Path.cwd() == root / "project/d"
    assert (root / "srv/new").read_text() == "of the test"
    assert len(query("../db", "SELECT * FROM t")) == 2
    assert Path("of a process").exists() == is_in_thread


FORKED = """
import ctypes, os, pathlib
from gossamer.sim import World
from gossamer.sim.base.forks import run_forked

def run():
    with World() as world:
        world.host("a", lambda: print(ctypes.CDLL(None).creat(b"out", 0o644)))
    pathlib.Path("of the test").touch()

run_forked(run)
"""
AS_USER = ("unshare", "--user", "--map-user=1000", "--map-group=1000")


@pytest.mark.skipif(not succeeds(*AS_USER, "unshare", "-Um", "true"), reason="needs user namespaces")
def test_a_forked_seed_is_guarded_without_root(tmp_path):
    command = [*AS_USER, sys.executable, "-c", FORKED]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)
    assert run.stdout.split()[-1:] == ["-1"], run.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["of the test"]


SCENARIO = """
import ctypes
from gossamer.sim import scenario

@scenario
def writes(world):
    world.host("a", lambda: ctypes.CDLL(None).creat(b"out", 0o644))
    world.run_for(1)
"""


@pytest.mark.skipif(not succeeds(*AS_USER, "unshare", "-Um", "true"), reason="needs user namespaces")
def test_one_run_of_the_command_is_guarded_without_root(tmp_path):
    (tmp_path / "story.py").write_text(SCENARIO)
    for arguments in ("run story.py --save run.json", "replay run.json"):
        command = [*AS_USER, sys.executable, "-Bm", "gossamer", "sim", *arguments.split()]
        subprocess.run(command, cwd=tmp_path, timeout=100, check=True)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["run.json", "story.py"]


@needs_guard
def test_the_factory_of_a_spawned_node_is_guarded(root):
    refusals = []

    def program(name, **options):
        with pytest.raises(OSError, match="Read-only") as refusal:
            write_in_c("a")
        refusals.append(refusal)
        return Node(name, **options)

    before = fingerprint(root)
    with World(program=program) as world:
        (node,) = world.spawn(1)
        node.crash()
        node.restart()
    assert (len(refusals), fingerprint(root)) == (2, before)


def test_the_umask_and_the_precision_of_decimals_end_with_their_process():
    def state():
        mask = os.umask(0o77)
        os.umask(mask)
        return mask, decimal.getcontext().prec

    def program():
        seen.append(state())
        os.umask(0o77)
        decimal.getcontext().prec = 4
        time.sleep(99)

    seen = [state()]
    with World() as world:
        host = world.host("a", program)
        world.run_for(1)
        host.crash()
        host.restart()
        world.run_for(1)
    assert seen == [state()] * 3


@needs_guard
def test_no_mount_reaches_the_real_machine(tmp_path):
    (tmp_path / "other").touch()
    program = (
        "from pathlib import Path\n"
        "from gossamer.sim import World\n"
        "before = Path('/proc/self/mountinfo').read_text()\n"
        "with World(share=[Path('new')]) as world:\n"
        "    world.host('a', lambda: open('own', 'w').close())\n"
        "    world.run_for(1)\n"
        "    assert Path('/proc/self/mountinfo').read_text() == before\n"
    )
    # The outer namespace cuts all ties to the machine. In the inner one mounts propagate, as under systemd.
    command = ["unshare", "--mount", "unshare", "--mount", "--propagation=shared", sys.executable, "-c", program]
    subprocess.run(command, cwd=tmp_path, timeout=100, check=True)


def test_without_a_guard_a_changed_file_is_named(root, caplog):
    Path("data").mkdir()
    no_view = mock.patch.object(ReadOnlyView, "__init__", side_effect=PermissionError)
    with no_view, World(share=[Path("b")]) as world:
        for number, name in enumerate(("a", "b", "data/c")):
            world.host(f"host-{number}", lambda name=name: write_in_c(name))
    assert f"real files have changed during the run: {root}/project/a, {root}/project/data/c. " in caplog.text
    assert "share=" in caplog.text

"""``Postgres``, ``Redis`` and their drivers leave the real machine alone. Each target here is the test's own."""

import select
import socket
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from gossamer.sim import NodeFailed, NotSimulated, Postgres, Redis, World
from tests.sim.servers.support import DSN, require_servers

require_servers()
psycopg, redis = map(pytest.importorskip, ("psycopg", "redis"))
pytestmark = pytest.mark.slow

LANDLOCK_CREATE_RULESET = 444
CONNECT = """
import sys
from pathlib import Path
from gossamer.sim import Postgres, World
driver, folder, before = sys.argv[1:]

def main():
    module = __import__(driver)
    try:
        module.connect(host=folder, connect_timeout=2)
    except module.OperationalError:
        pass

if before == "import":
    __import__(driver)
elif before == "postgres":
    with World() as world:
        world.host("db", Postgres())
with World(share=[Path(folder)] if before == "share" else []) as world:
    world.host("app", main)
    world.run_for(5)
"""


@pytest.fixture
def folder():
    """Unlike ``tmp_path``, it is open to the user of PostgreSQL, and short enough for a socket."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o777)
        yield Path(name)


@pytest.fixture
def unix_listener(folder):
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(folder / ".s.PGSQL.5432"))
        Path(listener.getsockname()).chmod(0o777)
        listener.listen()
        yield listener


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as sock:
        yield sock


def was_reached(listener):
    return bool(select.select([listener], [], [], 0)[0])


@pytest.mark.parametrize("before", ["nothing", "import", "postgres", "share"])
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_driver_reaches_only_a_shared_unix_socket(driver, before, folder, unix_listener):
    command = [sys.executable, "-c", CONNECT, driver, folder, before]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    is_shared = before == "share"
    assert was_reached(unix_listener) == is_shared
    assert (done.returncode == 0) == is_shared, done.stderr
    assert (f"share=[Path('{unix_listener.getsockname()}')]" in done.stderr) != is_shared


@pytest.mark.parametrize("way", ["tcp", "unix"])
def test_a_connection_of_postgres_fails_the_run(way, folder, listener, unix_listener):
    target = f"host={folder}" if way == "unix" else f"host=127.0.0.1 port={listener.getsockname()[1]}"

    def main():
        with psycopg.connect(DSN) as db, suppress(psycopg.Error):
            db.execute("SELECT dblink_connect(%s)", [f"{target} connect_timeout=2"])

    with pytest.raises(NodeFailed, match="tried to connect to another server"), World() as world:
        world.host("db", Postgres(setup="CREATE EXTENSION dblink"))
        world.host("app", main)
        world.run_for(5)
    assert not was_reached(listener) and not was_reached(unix_listener)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "LOCALHOST"])  # the last counts as any other name
def test_a_replica_of_redis_fails_the_run(host, listener):
    with pytest.raises(NodeFailed, match="tried to connect to another server") as failure, World() as world:
        world.host("cache", Redis())
        world.host("app", lambda: redis.Redis("cache").replicaof(host, listener.getsockname()[1]))
        world.run_for(5)
    assert isinstance(failure.value.__cause__, NotSimulated)
    assert not was_reached(listener)


@pytest.mark.parametrize("name", ["old", "new"])
def test_postgres_changes_only_shared_files(name, folder):
    from gossamer.sim.process.linker import libc

    if libc.syscall(LANDLOCK_CREATE_RULESET, None, 0, 1) < 3:
        pytest.skip("this needs the Landlock of Linux 6.2")
    (folder / "old").write_text("kept")
    (folder / "old").chmod(0o666)
    file = folder / name
    statement = f"COPY (SELECT 1) TO '{file}'"
    with World() as world, pytest.raises(ValueError, match="Permission denied"):
        world.host("db", postgres := Postgres())
        postgres.query(statement)
    assert {path.name: path.read_text() for path in folder.iterdir()} == {"old": "kept"}

    with World(share=[file]) as world:
        world.host("db", postgres := Postgres())
        postgres.query(statement)
    assert file.read_text() == "1\n"

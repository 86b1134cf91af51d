"""The usual compiled libraries that open a path themselves change no real file."""

import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from gossamer.sim import NodeFailed, World
from tests.sim.test_file_guard import needs_guard
from tests.sim.test_host_disks import on
from tests.sim.test_private_files import fingerprint

pytestmark = [pytest.mark.posix, pytest.mark.filterwarnings("ignore::ResourceWarning")]

left_open = []


# Each adds a row to a file, and returns the number of its rows.
def add_with_duckdb(duckdb, path):
    left_open.append(db := duckdb.connect(path))
    db.execute("CREATE TABLE IF NOT EXISTS t(v INT); INSERT INTO t VALUES (1); CHECKPOINT")
    return db.sql("SELECT count(*) FROM t").fetchall()[0][0]


def add_with_lmdb(lmdb, path):
    left_open.append(env := lmdb.Environment(path=path, sync=False))
    assert isinstance(env, lmdb.Environment)
    with env.begin(write=True) as transaction:
        transaction.put(bytes([env.stat()["entries"]]), b"")
    return env.stat()["entries"]


def add_with_h5py(h5py, path):
    left_open.append(file := h5py.File(path, "a"))
    file[str(len(file))] = 1
    file.flush()
    return len(file)


def add_with_pandas(pandas, path):
    pytest.importorskip("pyarrow")
    count = len(pandas.read_parquet(path)) if Path(path).exists() else 0
    pandas.DataFrame({"v": range(count + 1)}).to_parquet(path)
    return len(pandas.read_parquet(path))


def arrow_with(write, read):
    def add(module, path):
        count = len(getattr(module, read)(path)) if Path(path).exists() else 0
        getattr(module, write)(pytest.importorskip("pyarrow").table({"v": [1] * (count + 1)}), path)
        return len(getattr(module, read)(path))

    return add


def add_with_dataset(dataset, path):
    count = dataset.dataset(path).count_rows() if Path(path).exists() else 0
    rows = pytest.importorskip("pyarrow").table({"v": [1], "part": [count]})
    dataset.write_dataset(rows, path, format="parquet", partitioning=["part"], existing_data_behavior="delete_matching")
    return dataset.dataset(path).count_rows()


def polars_with(write, read):
    def add(polars, path):
        count = len(getattr(polars, read)(path)) if Path(path).exists() else 0
        rows = polars.DataFrame({"v": range(count + 1)})
        getattr(rows.lazy() if write.startswith("sink") else rows, write)(path)
        return len(getattr(polars, read)(path))

    return add


ADD = {
    "duckdb": add_with_duckdb,
    "lmdb": add_with_lmdb,
    "h5py": add_with_h5py,
    "pandas": add_with_pandas,
    "polars csv": polars_with("write_csv", "read_csv"),
    "polars parquet": polars_with("write_parquet", "read_parquet"),
    "polars sink": polars_with("sink_ipc", "read_ipc"),
    "pyarrow.parquet": arrow_with("write_table", "read_table"),
    "pyarrow.csv": arrow_with("write_csv", "read_csv"),
    "pyarrow.orc": arrow_with("write_table", "read_table"),
    "pyarrow.dataset": add_with_dataset,
}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    yield
    left_open.clear()


@pytest.mark.parametrize("name", ADD)
def test_each_machine_changes_its_own_copy(tmp_path, name):
    library = pytest.importorskip(name.split()[0])
    assert ADD[name](library, "data") == 1
    left_open.clear()
    before = fingerprint(tmp_path)
    with World(seed=0) as world:
        a = world.host("a")
        assert on(world, a, ADD[name], library, "data") == 2
        a.crash()
        a.restart()
        assert on(world, a, ADD[name], library, str(tmp_path / "data")) == 3
        assert on(world, world.spawn(1)[0], ADD[name], library, "data") == 2
    assert fingerprint(tmp_path) == before
    with World(seed=0, share=[tmp_path]) as world:
        assert on(world, world.host("a"), ADD[name], library, "data") == 2
    assert ADD[name](library, "data") == 3


@needs_guard
@pytest.mark.parametrize(
    "write",
    [
        lambda duckdb, path: duckdb.sql(f"SELECT 1; /* then */ copy (SELECT 1) to '{path}'"),
        lambda duckdb, path: duckdb.connect().execute(f"ATTACH IF NOT EXISTS '{path}' AS other"),
        lambda duckdb, path: duckdb.connect().cursor().execute(query=f"EXPORT DATABASE '{path}'"),
        lambda duckdb, path: duckdb.sql("SELECT 1").write_parquet(path),
    ],
)
def test_duckdb_writes_other_files_only_where_it_needs_no_translation(tmp_path, write):
    duckdb = pytest.importorskip("duckdb")

    def program():
        own = Path(tempfile.gettempdir(), "out")
        write(duckdb, str(own))
        return own.exists()

    with World(seed=0) as world:
        assert on(world, world.host("a"), program)
    with pytest.raises(duckdb.Error, match=r"(?s)out.*share="), World(seed=0) as world:
        on(world, world.host("a"), write, duckdb, "out")
    assert not [*tmp_path.iterdir()]


def test_polars_reads_the_files_of_its_machine_by_a_wildcard():
    polars = pytest.importorskip("polars")
    Path("real.csv").write_text("v\n1\n")

    def program():
        Path("own.csv").write_text("v\n2\n")
        return sorted(polars.scan_csv("*.csv").collect()["v"])

    with World(seed=0) as world:
        assert on(world, world.host("a"), program) == [1, 2]


def test_polars_does_not_write_to_a_file_object_of_the_test():
    polars = pytest.importorskip("polars")
    refusal = pytest.raises((NodeFailed, OSError), match=r"(?s)out.*share=")  # Polars may wrap the error
    with Path("out").open("wb") as file, refusal, World(seed=0) as world:
        on(world, world.host("a"), polars.DataFrame({"v": [1]}).write_csv, file)
    assert Path("out").read_bytes() == b""


APP = """
import time
from duckdb import connect
from h5py import File
from lmdb import open as open_lmdb
from pandas import DataFrame

DataFrame({"a": [1], "b": [2]}).to_parquet("parts", partition_cols=["a"])
file = File("h5", "w")
transaction = open_lmdb("lmdb").begin(write=True)
db = connect("~/duckdb")
db.execute("CREATE TABLE IF NOT EXISTS t(v INT); INSERT INTO t VALUES (1)")
print(db.sql("SELECT count(*) FROM t").fetchall())
db.execute("BEGIN; INSERT INTO t VALUES (2)")
time.sleep(99)
"""
RUN = """
from gossamer.sim import World
with World(seed=0) as world:
    host = world.host("a", "app.py")
    world.run_for(1)
    host.crash()
    host.restart()
    world.run_for(1)
"""


@pytest.mark.slow
def test_a_host_is_the_first_to_import_them_and_loses_its_locks_in_a_crash(tmp_path):
    for name in ("duckdb", "h5py", "lmdb", "pandas", "pyarrow"):
        pytest.importorskip(name)
    (tmp_path / "app.py").write_text(APP)
    run = subprocess.run([sys.executable, "-c", RUN], capture_output=True, text=True, timeout=100, check=False)
    assert run.returncode == 0, run.stderr
    assert [line.split()[-1] for line in run.stdout.splitlines()] == ["[(1,)]", "[(2,)]"]
    assert [path.name for path in tmp_path.iterdir()] == ["app.py"]

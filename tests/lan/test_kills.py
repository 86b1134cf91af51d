"""What a node acknowledged it keeps: power cuts of the process, disks that are full, broken, copied or shared.

``GOSSAMER_KILLS`` is how many times somebody is killed (3; `make soak` does a hundred).
"""

from __future__ import annotations

import os
import random
import shutil
import signal
import sqlite3
import subprocess
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine.connection import Client
from tests.lan.lan import Host, Loopback, bound, eventually

pytestmark = pytest.mark.timeout(600)

KILLS = int(os.environ.get("GOSSAMER_KILLS", "3"))


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Loopback]:
    with Loopback(3, tmp_path) as nodes:
        nodes.start()
        nodes.all_alive(10.0)
        yield nodes


@pytest.fixture
def two(tmp_path: Path) -> Iterator[Loopback]:
    with Loopback(2, tmp_path) as nodes:
        nodes.start()
        nodes.all_alive(10.0)
        yield nodes


class Writer:
    """Counts on one node as fast as it answers, in a counter of its own and in one that all share."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.acknowledged = {f"own-{host.name}": 0, "shared": 0}
        self.unsure = {f"own-{host.name}": 0, "shared": 0}  # asked, and the answer never came
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._thread.start()

    def _write(self) -> None:
        while not self._over.wait(0.002):  # between two lives there is nobody to ask
            try:
                with Client(self.host.data, timeout=bound(10.0)) as client:
                    while not self._over.is_set():
                        for key in self.acknowledged:
                            self.unsure[key] += 1
                            client.ask("incr", key=key, amount=1)
                            self.unsure[key] -= 1
                            self.acknowledged[key] += 1
            except ControlError:
                continue

    def end(self) -> None:
        self._over.set()
        self._thread.join(bound(20.0))
        assert not self._thread.is_alive()


def is_missed(victim: Host, others: list[Host]) -> bool:
    """A node that has just started again may not have heard of the victim at all."""
    return all(host.states().get(victim.name) != "alive" for host in others)


@pytest.mark.slow
def test_nothing_acknowledged_is_lost_over_many_kills(three: Loopback) -> None:
    """All three write; somebody is killed at a random moment and started again; and so on."""
    rng = random.Random(os.environ.get("GOSSAMER_SEED"))
    pause = threading.Event()
    writers = [Writer(host) for host in three.hosts]
    slowest = 0.0
    for _ in range(KILLS):
        pause.wait(rng.uniform(0.0, 0.4))  # the random moment
        victim = rng.choice(three.hosts)
        others = [host for host in three.hosts if host is not victim]
        victim.kill()
        _, took = eventually(partial(is_missed, victim, others), 2.0)
        slowest = max(slowest, took)
        if rng.random() < 0.3:  # sometimes a second one falls while the first is away
            second = rng.choice(others)
            second.kill()
            second.start()
        victim.start()
    for writer in writers:
        writer.end()
    three.all_alive(15.0)
    _, took = three.equal(15.0)
    value = three.hosts[0].ask("dump")["value"]
    total, unsure = 0, 0
    for writer in writers:
        own = f"own-{writer.host.name}"
        print(f"{own}: acknowledged {writer.acknowledged[own]}, unsure {writer.unsure[own]}, is {value[own]}")
        assert writer.acknowledged[own] <= value[own] <= writer.acknowledged[own] + writer.unsure[own]
        total, unsure = total + writer.acknowledged["shared"], unsure + writer.unsure["shared"]
    print(f"shared: acknowledged {total}, unsure {unsure}, is {value['shared']}; {KILLS} kills, noticed in "
          f"{slowest:.2f} s at worst, equal after {took:.2f} s")  # fmt: skip
    assert total <= value["shared"] <= total + unsure
    told = [each["event"] for host in three.hosts for each in host.events()]
    assert not {"state.damaged", "state.lost", "log.forked", "log.renewed", "peer.misbehaved"} & set(told)


# -- disks -------------------------------------------------------------------------------------------------------------


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A disk of 16 MB."""
    place = tmp_path / "disk"
    place.mkdir()
    if (
        os.geteuid() != 0
        or subprocess.run(
            ["mount", "-t", "tmpfs", "-o", "size=16m,mode=0700", "gossamer-test", place],
            capture_output=True,
            check=False,
        ).returncode
    ):
        pytest.skip("only root mounts a small disk")
    yield place
    subprocess.run(["umount", "-l", place], check=False)


def error_of(host: Host, do: str, **fields: Any) -> str:
    try:
        host.ask(do, **fields)
    except ControlError as refused:
        return str(refused)
    return ""


@pytest.mark.slow
def test_a_full_disk_is_said_reads_go_on_and_room_heals_it(tmp_path: Path, small_disk: Path) -> None:
    with Loopback(2, tmp_path) as nodes:
        first, other = nodes.hosts
        first.data = small_disk / "h0"
        nodes.start()
        nodes.all_alive(5.0)
        first.ask("put", key="before", value="kept")
        filler = small_disk / "filler"
        file = os.open(filler, os.O_CREAT | os.O_WRONLY)
        with pytest.raises(OSError, match="No space"):
            while True:
                os.write(file, bytes(4096))
        os.close(file)
        refused = ""
        for number in range(200):  # SQLite may have some room of its own left
            refused = error_of(first, "put", key="during", value="x" * 20_000 + str(number))
            if refused:
                break
        print(f"refused: {refused}")
        assert "main" in refused
        assert "\n" not in refused
        told = first.run("put", "during", "y")
        assert (told.returncode, told.stdout) == (1, "")
        assert len(told.stderr.strip().splitlines()) <= 2, told.stderr
        if "undone" in refused:  # else the node's own notes met the full disk first, and nothing of ours was lost
            eventually(lambda: any(each["event"] == "state.lost" for each in first.events()), 2.0)
        assert first.value("before") == "kept"
        other.ask("put", key="elsewhere", value="goes on")
        eventually(lambda: first.value("elsewhere") == "goes on", 5.0)
        assert first.states()["h1"] == "alive"
        filler.unlink()
        _, took = eventually(lambda: not error_of(first, "put", key="after", value="room"), 20.0, 0.1)
        print(f"writes again {took:.1f} s after there was room")
        nodes.equal(20.0)
        first.kill()
        first.start()
        nodes.all_alive(5.0)
        assert first.value("after") == "room"
        nodes.equal(5.0)


def test_a_directory_that_cannot_be_written_is_one_line(tmp_path: Path, small_disk: Path) -> None:
    with Loopback(1, tmp_path) as nodes:
        (host,) = nodes.hosts
        host.data = small_disk / "h0"
        nodes.start()
        host.ask("put", key="k", value="v")
        assert host.leave() == 0
        subprocess.run(["mount", "-o", "remount,ro", small_disk], check=True)
        host.start(wait=False)
        assert host.process is not None
        assert host.process.wait(bound(10.0)) == 1
        lines = [line for line in host.said().splitlines() if line.strip()]
        assert 1 <= len(lines) <= 2, lines
        assert str(host.data) in host.said()
        assert "Traceback" not in host.said()
        subprocess.run(["mount", "-o", "remount,rw", small_disk], check=True)
        host.start()
        assert host.value("k") == "v"


def flip(path: Path, rng: random.Random, count: int, start: int = 4096) -> None:
    """Turn some bytes of a file over, behind its first page."""
    raw = bytearray(path.read_bytes())
    for _ in range(count):
        raw[rng.randrange(start, len(raw))] ^= 0xFF
    path.write_bytes(bytes(raw))


def settle(host: Host) -> None:
    """Write the WAL into the database, as a later checkpoint would."""
    with sqlite3.connect(host.data / "state.db") as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    database.close()


@pytest.mark.slow
@pytest.mark.parametrize("harm", ["values", "pages", "torn tail"])
def test_a_broken_disk_is_never_served_and_mended_by_the_others(two: Loopback, harm: str) -> None:
    """Bytes that turned over on disk: whatever they were, the node ends with exactly what its peers hold."""
    rng = random.Random(5)
    broken, healthy = two.hosts
    for number in range(120):
        (broken, healthy)[number % 2].ask("put", key=f"k{number}", value=f"value-{number}-" * 10)
    digest, _ = two.equal(5.0)
    value = healthy.ask("dump")["value"]
    broken.kill()
    database, wal = broken.data / "state.db", broken.data / "state.db-wal"
    match harm:
        case "values":
            settle(broken)
            raw = database.read_bytes()
            for number in rng.sample(range(120), 20):
                raw = raw.replace(f"value-{number}-value".encode(), f"valuE-{number}-value".encode())
            database.write_bytes(raw)
        case "pages":
            settle(broken)
            flip(database, rng, 400)
        case _:
            raw = wal.read_bytes()
            wal.write_bytes(raw[: len(raw) * 2 // 3])
    broken.start()
    two.all_alive(10.0)
    _, took = two.equal(10.0)
    assert broken.ask("dump")["value"] == value
    assert digest
    told = [each["event"] for each in broken.events()]
    print(f"{harm}: equal after {took:.2f} s; told: {[each for each in told if '.' in each and 'link' not in each]}")
    if harm != "torn tail":
        assert "state.damaged" in told
    broken.ask("put", key="after", value="x")
    healthy.ask("put", key="after2", value="y")
    two.equal(5.0)
    assert (broken.value("after"), broken.value("after2")) == ("x", "y")


@pytest.mark.slow
def test_a_second_node_on_the_same_directory_is_refused(two: Loopback) -> None:
    first, _ = two.hosts
    told = first.run("up", "again", "--secret-file", str(two.secret_file), "--no-discovery")
    assert told.returncode == 1
    assert len(told.stderr.strip().splitlines()) == 1
    assert "--data" in told.stderr
    assert first.ask("status")["name"] == "h0"
    first.signal(signal.SIGSTOP)  # also while the other one does not answer
    try:
        told = first.run("up", "again", "--secret-file", str(two.secret_file), "--no-discovery")
    finally:
        first.signal(signal.SIGCONT)
    assert told.returncode == 1
    assert "--data" in told.stderr


@pytest.mark.slow
def test_a_key_that_others_can_read_is_refused(tmp_path: Path) -> None:
    with Loopback(1, tmp_path) as nodes:
        (host,) = nodes.hosts
        nodes.start()
        assert host.leave() == 0
        (key,) = [path for path in host.data.iterdir() if path.name.endswith("key") or path.name.startswith("key")]
        assert key.stat().st_mode & 0o777 == 0o600
        key.chmod(0o644)
        host.start(wait=False)
        assert host.process is not None
        assert host.process.wait(bound(10.0)) == 1
        assert "chmod" in host.said()
        assert len(host.said().strip().splitlines()) == 1
        key.chmod(0o600)
        host.start()


@pytest.mark.slow
def test_a_restored_copy_of_a_directory_loses_no_write_and_forks_no_log(two: Loopback, tmp_path: Path) -> None:
    """Yesterday's copy of the directory: nothing it signs next collides with what it signed since."""
    first, other = two.hosts
    for _ in range(5):
        first.ask("incr", key="n", amount=1)
    two.equal(5.0)
    assert first.leave() == 0
    shutil.copytree(first.data, tmp_path / "backup")
    first.start()
    for _ in range(7):
        first.ask("incr", key="n", amount=1)
    eventually(lambda: other.value("n") == 12, 5.0)
    first.kill()
    shutil.rmtree(first.data)
    shutil.copytree(tmp_path / "backup", first.data)
    first.start()
    early = first.ask("incr", key="n", amount=100)  # perhaps before it heard from anybody
    two.all_alive(5.0)
    eventually(lambda: other.value("n") == 112, 10.0)
    two.equal(10.0)
    value = first.value("n")
    print(f"after the restore: incr said {early}, both hold {value}")
    assert not any(each["event"] == "log.forked" for host in two.hosts for each in host.events())
    assert value == 112

"""Real processes under a stand-in for systemd, and the shipped unit."""

from __future__ import annotations

import json
import shutil
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lan.lan import NEVER_S
from tests.mesh.cli.nodes import SHOP, Nodes, read_until, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="systemd runs on Linux")

SHIPPED = Path(__file__).parents[3] / "deploy" / "systemd"


@pytest.fixture
def manager() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(f"\0{uuid.uuid4()}")
        receiver.settimeout(NEVER_S)
        yield receiver


@pytest.fixture
def nodes(tmp_path: Path, manager: socket.socket) -> Iterator[Nodes]:
    with Nodes(tmp_path) as nodes:
        nodes.errors = subprocess.STDOUT
        nodes.home["NOTIFY_SOCKET"] = f"@{manager.getsockname()[1:].decode()}"
        yield nodes


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_systemd_accepts_the_unit() -> None:
    done = subprocess.run(["systemd-analyze", "verify", SHIPPED / "gossamer.service"], capture_output=True, check=True)
    assert b"gossamer" not in done.stdout + done.stderr


@pytest.mark.slow
def test_a_node_with_the_shipped_file_notifies_and_reloads(nodes: Nodes, manager: socket.socket) -> None:
    text = (SHIPPED / "gossamer.toml").read_text().replace("/var/lib/gossamer/", "")
    (file := nodes.folder / "gossamer.toml").write_text(text.replace("4GiB", "1kB"))
    (nodes.folder / "mesh.secret").write_text("a secret for this test")
    node = nodes.start("ann", f"--config={file}", "--grace=300", program=None, WATCHDOG_USEC="3000000")
    assert [manager.recv(100) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"]
    assert "--set state.blob_bytes_max=" in nodes.run("blob", "put", __file__).stderr
    dumped = nodes.run("dump", "--space=typo")
    assert dumped.returncode == 0 and "does not exist" in dumped.stderr

    file.write_text(text.replace("4GiB", "much"))
    node.send_signal(signal.SIGHUP)
    assert "much" in read_until(node, "nothing was reloaded")
    file.write_text(text.replace("warning", "info"))
    node.send_signal(signal.SIGHUP)
    assert "is info — restart to apply state.blob_bytes_max" in read_until(node, "reloaded")

    manager.recv(100)
    node.terminate()
    until(lambda: manager.recv(100) == b"STOPPING=1")
    assert manager.recv(100) == b"EXTEND_TIMEOUT_USEC=390000000"
    assert node.wait(NEVER_S) == 0


@pytest.mark.slow
def test_a_crew_passes_its_configuration_on_and_notifies_once(nodes: Nodes, manager: socket.socket) -> None:
    (crew := nodes.folder / "crew.toml").write_text(f"center = 'a'\n[agents.a]\nfile = {json.dumps(SHOP)}\ncount = 2")
    (file := nodes.folder / "node.toml").write_text("discovery = false\nweb = '127.0.0.1:0'\nweb_write = true")
    process = nodes.spawn("run", str(crew), f"--config={file}", "--set=mesh=shop", GOSSAMER_NAME="stray")
    try:
        assert manager.recv(100) == b"READY=1"
        assert nodes.json("status", "--data=a-2")["mesh"] == "shop"
        process.send_signal(signal.SIGHUP)
        output = ""
        while output.count("reloaded") < 2:
            output += next(process.stdout)
    finally:
        process.terminate()
        process.communicate(timeout=NEVER_S)
    assert manager.recv(100) == b"STOPPING=1"
    assert output.count("page: ") == output.count("center has no effect") == 1

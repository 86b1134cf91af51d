"""Nodes and clients load no heavy module that they do not use. Each would cost every program time and memory."""

import subprocess
import sys
from pathlib import Path

import pytest

from gossamer import ControlSocket, Node

HEAVY = {
    "aiohttp.web",
    "click",
    "cloudpickle",
    "gossamer.crdt.export",
    "gossamer.crdt.tables.api.table",
    "cryptography",
    "greenlet",
    "jsonschema",
    "gossamer.mesh.cli",
    "gossamer.mesh.control.server.log_positions",
    "gossamer.mesh.extensions.consensus.extension",
    "gossamer.mesh.extensions.tasks.engine",
    "prometheus_client",
    "cronsim",
    "pydantic",
    "rich",
    "gossamer.sim",
    "spake2",
    "zeroconf",
}

PROGRAM = """
import asyncio, sys
from gossamer import Node

async def main():
    options = {"listen": "127.0.0.1:0", "discovery": False}
    async with Node("one", **options) as one, Node("two", bootstrap=one.addresses, **options) as two:
        await two.wait_for_members(2, timeout=30)
        two.counter("starts").increment()
        await two.space("main").confirm("all", timeout=30)
    print(*sys.modules)

asyncio.run(main())
"""


def test_two_nodes_that_share_a_write_import_no_heavy_module():
    loaded = subprocess.run([sys.executable, "-c", PROGRAM], stdout=subprocess.PIPE, text=True, check=True).stdout
    assert "gossamer.mesh.node" in loaded.split()
    assert not HEAVY.intersection(loaded.split())


SECRET = "the-secret-of-these-tests-0123456789"

# A client needs none of these modules, and none of those below them.
HEAVY_FOR_CLIENTS = {
    *(HEAVY - {"gossamer.crdt.tables.api.table"}),
    "gossamer.mesh.base.wire",
    "gossamer.mesh.core.config",
    "gossamer.mesh.core.extension",
    "gossamer.mesh.core.node",
    "gossamer.mesh.core.runtime",
    "gossamer.mesh.messaging",
    "gossamer.mesh.node",
    "gossamer.mesh.protocol",
    "gossamer.mesh.state",
    "sqlite3",
}

COMMAND = """
import asyncio, sys
from dataclasses import dataclass
from gossamer import Client

@dataclass
class Sale:
    item: str

def blocking(client):
    with client as connected:
        connected.table("sales", Sale).add(Sale("tea"))

async def with_asyncio(client):
    async with client:
        await client.table("sales", Sale).add(Sale("tea"))

folder, address, secret = sys.argv[1:]
{call}
print(*sys.modules)
"""


@pytest.mark.parametrize(
    "call",
    [
        "blocking(Client(data=folder))",
        "asyncio.run(with_asyncio(Client(data=folder)))",
        "from gossamer.mesh import shared_folder\nshared_folder.STANDBY_AFTER_S = 1e6\n"  # however slow the machine is
        "blocking(Client(data=folder, node=True, secret=secret))",
        "blocking(Client(address, secret=secret))",
    ],
    ids=["blocking", "asyncio", "beside a host", "by address"],
)
def test_a_command_that_writes_through_a_node_imports_no_heavy_module(call: str, tmp_path: Path) -> None:
    with Node(secret=SECRET, data=tmp_path, listen="127.0.0.1:0", discovery=False, extensions=[ControlSocket]) as node:
        line = [sys.executable, "-c", COMMAND.format(call=call), str(tmp_path), node.addresses[0], SECRET]
        loaded = subprocess.run(line, stdout=subprocess.PIPE, text=True, check=True).stdout.split()
        assert len(node.map("sales")) == 1
    assert "gossamer.mesh.client" in loaded
    assert not HEAVY_FOR_CLIENTS.intersection(loaded)
    assert "aiohttp.web" not in loaded  # a client never listens


STANDBY = """
import sys, time
from gossamer import Client

with Client(data=sys.argv[1], node=True, secret=sys.argv[2]) as client:
    client.members()
    while "gossamer.mesh.hosted_node" not in sys.modules:
        time.sleep(0.01)
"""


def test_a_client_that_stays_imports_the_node_before_a_takeover(tmp_path: Path) -> None:
    with Node(secret=SECRET, data=tmp_path, listen="127.0.0.1:0", discovery=False, extensions=[ControlSocket]):
        subprocess.run([sys.executable, "-c", STANDBY, str(tmp_path), SECRET], check=True, timeout=120)


LATE_HOST = """
import atexit, os, signal, sys, threading
from dataclasses import dataclass
from gossamer import Client

@dataclass
class Sale:
    item: str

def add(folder):
    with Client(data=folder, node=True, mesh="late") as client:
        print(len(client.table("sales", Sale).add(Sale("tea"))) > 0, flush=True)

def fork_during_the_import():
    is_importing = threading.Event()

    class Finder:
        def find_spec(self, name, path, target):
            if name == "gossamer.mesh.node":
                is_importing.set()

    sys.meta_path.insert(0, Finder())
    threading.Thread(target=add, args=["parent"]).start()
    is_importing.wait()
    if os.fork() == 0:
        signal.alarm(60)
        add("child")
        os._exit(0)
    os.wait()

{call}
"""


@pytest.mark.parametrize(
    ("call", "writes"),
    [('atexit.register(add, "data")', 1), pytest.param("fork_during_the_import()", 2, marks=pytest.mark.posix)],
    ids=["at exit", "beside a fork"],
)
def test_a_client_can_import_its_node_late(call: str, writes: int, tmp_path: Path) -> None:
    line = [sys.executable, "-c", LATE_HOST.format(call=call)]
    printed = subprocess.run(line, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert printed.count("True") == writes

"""A node loads no heavy module that it does not use. Each would cost every program time and memory."""

import subprocess
import sys

HEAVY = {
    "aiohttp.web",
    "click",
    "cloudpickle",
    "crdt.export",
    "crdt.tables.table",
    "cryptography",
    "greenlet",
    "jsonschema",
    "mesh.cli",
    "mesh.control.log_positions",
    "mesh.extensions.consensus.extension",
    "mesh.extensions.tasks.engine",
    "prometheus_client",
    "pydantic",
    "rich",
    "sim",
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
    assert "mesh.node" in loaded.split()
    assert not HEAVY.intersection(loaded.split())

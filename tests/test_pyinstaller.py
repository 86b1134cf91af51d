"""A program that plain ``pyinstaller`` has built runs a node with its late imports, and shares its directory."""

import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

pytest.importorskip("PyInstaller")
if sys.platform == "linux" and not any(Path(sysconfig.get_config_var("LIBDIR")).glob("libpython3*.so*")):
    pytest.skip("this Python has no shared library; the stage `pyinstaller` runs it", allow_module_level=True)

PROGRAM = """
import asyncio
import subprocess
import sys
from dataclasses import dataclass
import gossamer
from gossamer import Agent, Client, Node, TaskContext

agent = Agent("press")

@agent.task("report")
async def report(ctx: TaskContext, topic: str) -> str:
    return await ctx.step("write", str.upper, topic)

async def main() -> None:
    async with Node(secret="a secret for tests", listen="127.0.0.1:0", discovery=False, data="data") as node:
        node.counter("visits").increment()
        node.add(agent)
        async with Client(node.addresses, secret="a secret for tests") as client:
            task = await client.submit("report", {"topic": "tea"})
            print(node.counter("visits").value, await task, gossamer.__version__ in node.metrics())

@dataclass
class Visit:
    pass

def share() -> None:
    # The child is a client at first, and takes over when this process has left the block.
    with Client(data="data", node={"listen": "127.0.0.1:0", "discovery": False}, secret="a secret for tests") as client:
        visits = client.table("log", Visit)
        visits.add(Visit())
        if sys.argv[1:]:
            print(flush=True)
            sys.stdin.read()
            print(len(visits))
            return
        child = subprocess.Popen([sys.executable, "child"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        child.stdout.readline()
    print(child.communicate()[0], end="")

if not sys.argv[1:]:
    asyncio.run(main())
share()
"""


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_a_frozen_program_runs_twice_on_its_data(tmp_path):
    (tmp_path / "visits.py").write_text(PROGRAM)
    subprocess.run([sys.executable, "-m", "PyInstaller", "--log-level", "ERROR", "visits.py"], cwd=tmp_path, check=True)
    program = tmp_path / "dist" / "visits" / "visits"
    for visits in (1, 2):
        assert subprocess.check_output([program], cwd=tmp_path, text=True) == f"{visits} TEA True\n{2 * visits}\n"

"""Paired machines keep their members over reboots, in real processes."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.lan.lan import NEVER_S, SECRET, eventually
from tests.mesh.extensions.folders.machines import Machine
from tests.mesh.extensions.folders.test_commands import RUN, push

pytestmark = [pytest.mark.posix, pytest.mark.slow, pytest.mark.timeout(900)]

SCRIPT = """
import asyncio, sys
from gossamer import Node

async def main():
    async with Node(secret=sys.argv[1], bootstrap=[sys.argv[2]], listen="127.0.0.1:0", discovery=False) as node:
        await node.wait_for_members(2)

asyncio.run(main())
"""


@pytest.fixture
def desk(tmp_path):
    with ExitStack() as cleanup:
        yield Machine(tmp_path / "desk", cleanup)


def test_a_runner_that_starts_first_stays_beside_the_machines_node(desk):
    node = desk.start()
    with ExitStack() as cleanup:
        Machine(desk.home.with_name("attic"), cleanup).start(join=desk)
        runner = desk.spawn(RUN, "alive: desk")
        assert "desk-run-code: runs" in push(desk, "ANSWER = 1")
        for process in (runner, node):
            process.terminate()
            process.wait(3 * NEVER_S)
    desk.spawn(RUN, "ready: ")
    assert "ready: desk-run-code " in desk.log
    eventually(lambda: "running worker.py" in desk.log, within_s=NEVER_S)
    desk.start()
    assert "attic" in desk.run("members --data desk")


def test_a_finished_script_is_listed_only_in_json(desk):
    desk.start()
    subprocess.run([sys.executable, "-c", SCRIPT, SECRET, desk.address], check=True, timeout=NEVER_S)
    eventually(lambda: "left" in [row["state"] for row in json.loads(desk.run("members --json"))], within_s=NEVER_S)
    assert [line.split()[0] for line in desk.run("members").splitlines()] == ["NAME", "desk"]

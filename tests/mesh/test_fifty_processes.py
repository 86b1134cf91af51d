"""Fifty real processes on loopback, each with an agent."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack

import pytest

NODES, CALLS = 50, 100  # calls of each node

PROGRAM = """
import asyncio, random, sys
from gossamer import Agent, Node

async def main(me, nodes, calls, join):
    agent = Agent(f"n{me}")

    @agent.capability("double")
    async def double(number: int) -> int:
        return 2 * number

    async def report(word):
        print(word, flush=True)
        await asyncio.to_thread(sys.stdin.readline)

    async with Node(agent.name, listen="127.0.0.1:0", discovery=False, bootstrap=join) as node:
        node.add(agent)
        await report(next(each for each in node.members() if each.id == node.id).addresses[0])
        while sum(each.is_callable for each in node.agents()) < nodes:
            await asyncio.sleep(0.5)
        await report("ready")
        for number in range(calls):
            other = (me + random.randrange(1, nodes)) % nodes
            assert await node.call("double", number, agent=f"n{other}") == 2 * number
        await report("answered")

asyncio.run(main(*map(int, sys.argv[1:4]), sys.argv[4:]))
"""


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_they_form_one_mesh_and_all_calls_between_them_succeed() -> None:
    with ExitStack() as stack:
        processes, addresses = [], list[str]()
        for number in range(NODES):
            command = [sys.executable, "-c", PROGRAM, *map(str, (number, NODES, CALLS)), *addresses[:1]]
            process = stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            )
            stack.callback(process.kill)
            processes.append(process)
            addresses.append(process.stdout.readline().strip())
        for word in ("ready", "answered"):
            for each in processes:
                print(file=each.stdin, flush=True)
            assert [each.stdout.readline().strip() for each in processes] == [word] * NODES

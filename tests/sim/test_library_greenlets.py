"""A world is closed although a library has its own suspended greenlets, as SQLAlchemy has during a query."""

import subprocess
import sys

import pytest

from tests.test_docs import environment

# It needs a new process, since only the first tracing of a process could crash Python 3.15.
PROGRAM = """
import asyncio, sys, time
from greenlet import getcurrent, greenlet
from gossamer.sim import World

def query(wait):
    try:
        wait()
    finally:
        ended.append(1)

async def task():
    inner = greenlet(query)
    inner.switch(getcurrent().switch)
    try:
        await asyncio.sleep(60)
    except BaseException as error:
        inner.throw(error)

def own_loop():
    asyncio.run(task())

def blocked():
    greenlet(query).switch(lambda: time.sleep(60))

for seed in range(2):
    ended = []
    with World(seed) as world:
        for name in "ab":
            world.host(name, globals()[sys.argv[1]])
        world.run_for(1)
    print(len(ended))
"""


@pytest.mark.parametrize("main", ["task", "own_loop", "blocked"])
def test_each_greenlet_is_unwound(main):
    command = [sys.executable, "-c", PROGRAM, main]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "2\n2\n", "")

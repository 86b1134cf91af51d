"""A script that computes between its messages, without an ``await`` that waits, loses none of them in silence."""

import asyncio
import os
import time
from random import Random

import pytest

from gossamer import Node
from gossamer.sim import World

SECRET = "the secret of a world"
SEEDS = range(int(os.environ.get("GOSSAMER_SEEDS", "4")))


def received_from(work, seed=0):
    """Run ``work(node)`` in a script that then ends, and return the bodies that "server" has received."""
    received = []
    ended = []

    async def server():
        async with Node("server", secret=SECRET) as node:

            @node.on_message
            async def receive(message):
                received.append(message.body)

            await asyncio.Event().wait()

    async def script():
        async with Node("script", secret=SECRET) as node:
            await node.wait_for_members(2)
            await asyncio.sleep(3)
            await work(node)
        ended.append(True)

    with World(seed) as world:
        world.host("server", server)
        world.host("script", script)
        world.run_until(lambda: ended, within=120)
        world.run_for(3)
    return received


def compute(seconds):
    time.sleep(seconds)  # in virtual time


@pytest.mark.parametrize("seed", SEEDS)
def test_a_long_loop_of_sends_keeps_its_link(seed):
    rng = Random(seed)
    count = rng.randint(60, 1000)
    options = {"priority": rng.choice(["high", "normal", "low"]), "ttl": rng.choice([None, 5])}

    async def work(node):
        for number in range(count):
            if number % 3 == 0:  # messages that follow each other closely wait for the next turn of the loop
                compute(18 / count)
            await node.send("server", number, **options)

    assert received_from(work, seed) == [*range(count)]


def test_sends_do_not_undo_the_transaction_around_them():
    async def work(node):
        with node.space().transaction():
            for number in range(10):
                node.counter("sent").increment()
                compute(0.01)
                await node.send("server", number)
        assert node.counter("sent").value == 10

    assert received_from(work) == [*range(10)]


@pytest.mark.parametrize("blocked_s", [0.1, 0.8, 5, 30])
@pytest.mark.parametrize("lingers_s", [0, 0.1, 5])
def test_a_stop_warns_exactly_if_the_message_after_a_long_computation_is_lost(caplog, blocked_s, lingers_s):
    async def work(node):
        compute(blocked_s)
        await node.send("server", "result")
        await asyncio.sleep(lingers_s)

    received = received_from(work)
    warnings = [message for message in caplog.messages if message.startswith("this node stops")]
    assert len(received) + len(warnings) == 1

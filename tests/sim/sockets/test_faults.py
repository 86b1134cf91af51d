"""One connection is reset or stalled, while others pass."""

import asyncio
from contextlib import suppress

import pytest

from gossamer.sim import Nemesis, NeverFired, Plan, World, converged, draw_plan, scenario
from tests.sim.sockets.test_kernel import Connected, error_of


def test_a_reset_reaches_both_ends_and_loses_what_is_under_way():
    with World(1) as world:
        ends, bystander = Connected(world), world.host("bystander")
        _, other = world.run_in(bystander, asyncio.open_connection("server", 80))
        world.run_in(ends.client, ends.write([b"lost"]))
        assert world.reset_connections(ends.server, "client").fired == 1
        assert world.run_in(ends.client, error_of(ends.reader.read(1))) == "ECONNRESET"
        assert world.run_in(ends.server, error_of(ends.far_reader.read(1))) == "ECONNRESET"
        world.run_in(ends.client, asyncio.open_connection("server", 80), within=0.1)
        assert not other.is_closing()


def test_a_reset_without_a_connection_has_tested_nothing():
    with pytest.raises(NeverFired, match="reset"), World() as world:
        world.reset_connections(world.host("a"), world.host("b"))


def test_nodes_connect_again_after_a_reset():
    with World(1) as world:
        a, b = world.spawn(2)
        world.run_for(2)
        world.reset_connections(a, b)
        a.node.counter("n").increment()
        world.run_until(converged, within=30)


@scenario
def two_streams(world):
    """Each stream arrives in order and without a gap, until it is reset."""
    delays = {0: [0.0], 1: [0.0]}

    async def receive(reader, writer):
        with suppress(ConnectionError, EOFError):
            for expected in range(1000):
                stream, number, sent = (await reader.readuntil()).split()
                assert int(number) == expected
                delays[int(stream)].append(world.now - float(sent))

    async def serve():
        await (await asyncio.start_server(receive, port=80)).serve_forever()

    async def send(stream):
        _, writer = await asyncio.open_connection("server", 80)
        with suppress(ConnectionError):
            for number in range(1000):
                await asyncio.sleep(0.2)
                writer.write(f"{stream} {number} {world.now}\n".encode())
                await writer.drain()
        world.sometimes(True, "reset")

    world.host("server", serve)
    client = world.host("client")
    for stream in delays:
        world.start_in(client, send(stream))
    nemesis = Nemesis(world, draw_plan(world, 3, ["reset", "stall"]))
    nemesis.run(3)
    nemesis.end()
    world.run_for(1)
    quicker, slower = sorted(map(max, delays.values()))
    world.sometimes(quicker < 0.01 and slower > 0.1, "overtaken")


def test_drawn_faults_hit_one_connection_keep_its_order_and_replay():
    outcomes = [two_streams.run(seed) for seed in range(20)]
    assert [outcome.explain() for outcome in outcomes if outcome.error] == []
    assert {mark for outcome in outcomes for mark, happened in outcome.marks if happened} == {"reset", "overtaken"}
    for outcome in outcomes:
        plan = Plan.decode(outcome.plan().encode())
        assert two_streams.run(outcome.seed, plan=plan).trace_hash == outcome.trace_hash

"""A run reports the addresses that it never reached, and the faults that took effect."""

import asyncio
import contextlib
import json
import socket
import time
from functools import partial

import pytest
from click.testing import CliRunner

from gossamer.sim import World, swarm
from gossamer.sim.tools.cli import group


async def server(address):
    await asyncio.sleep(1)  # so that the first dials fail
    await (await asyncio.start_server(lambda _, writer: writer.close(), address, 8080)).serve_forever()


async def with_asyncio(host, port):
    while True:
        with contextlib.suppress(OSError):
            _, writer = await asyncio.wait_for(asyncio.open_connection(host, port), 1)
            writer.close()
        await asyncio.sleep(0.5)


def with_socket(host, port):
    while True:
        with contextlib.suppress(OSError), socket.socket() as sock:
            sock.connect((host, port))
        time.sleep(0.5)


@pytest.mark.parametrize("client", [with_asyncio, with_socket])
@pytest.mark.parametrize(
    ("bound", "host", "port", "reason"),
    [
        ("0.0.0.0", "bank", 8080, None),
        ("127.0.0.1", "bank", 8080, "only on 127.0.0.1"),
        ("0.0.0.0", "bank", 80, "no program on bank"),
        ("0.0.0.0", "localhost", 8080, "no program on customer"),
        ("0.0.0.0", "bnak", 8080, "no such host"),
        ("0.0.0.0", "192.0.2.1", 8080, "no such host"),
    ],
)
def test_an_address_that_was_never_reached_is_named_with_the_reason(client, bound, host, port, reason):
    with World() as world:
        bank = world.host("bank", partial(server, bound))
        world.host("customer", partial(client, host, port))
        world.run_for(3)
        if reason is None:
            bank.kill()
            world.run_for(3)
    if reason is None:
        assert not world.warnings
    else:
        (warning,) = world.warnings
        assert f"{host}:{port}" in warning and reason in warning


def test_a_swarm_counts_the_faults_that_took_effect(tmp_path):
    file = tmp_path / "kills.py"
    file.write_text("""
from gossamer.sim import Nemesis, Planned, scenario

@scenario
def kills(world):
    host = world.host("app")
    Nemesis(world, [Planned(0, 10**9, "slow_disk", ("app", 0.5), "unused")]).run(1)
    if world.seed.value:
        host.kill()
""")
    printed = CliRunner().invoke(group, ["swarm", str(file), "--seeds=3", "--jobs=1", "--check=0", "--json"])
    assert json.loads(printed.output)["faults"] == {"kill": 2}
    assert len(next(swarm(str(file), [1]))) == 10  # programs unpack it

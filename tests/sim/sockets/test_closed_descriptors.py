"""A loop rejects a closed socket with the same error as a real loop. aiomqtt meets this when a connection breaks."""

import asyncio
import socket
import sys

import pytest

from gossamer.sim import World


@pytest.mark.skipif(sys.platform != "linux", reason="the simulator has the errors of Linux")
@pytest.mark.parametrize("method", ["add_reader", "add_writer"])
@pytest.mark.parametrize("by_number", [False, True])
def test_watching_a_closed_socket_raises_what_a_real_loop_raises(method, by_number):
    async def watch():
        with socket.socket() as sock:
            file = sock.fileno() if by_number else sock
        with pytest.raises((OSError, ValueError)) as caught:
            getattr(asyncio.get_running_loop(), method)(file, print)
        return caught.type, caught.value.args

    expected = asyncio.run(watch())
    with World(seed=1) as world:
        assert world.run_in(world.host("app"), watch()) == expected

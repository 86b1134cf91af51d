"""The options of simulated sockets, compared with those of real ones."""

import socket
import sys

import pytest

from gossamer.sim import World


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
@pytest.mark.parametrize("option", ["SO_SNDBUF", "SO_RCVBUF", "SO_REUSEADDR"])
def test_an_unset_option_is_zero_only_if_that_of_a_real_socket_is(kind, option):
    seen = []

    def read_option():
        with socket.socket(socket.AF_INET, kind) as sock:
            number = sock.getsockopt(socket.SOL_SOCKET, getattr(socket, option))
            packed = sock.getsockopt(socket.SOL_SOCKET, getattr(socket, option), 4)
        assert int.from_bytes(packed, sys.byteorder) == number
        seen.append(number > 0)

    read_option()
    with World(seed=0) as world:
        world.host("app", read_option)
        world.run_for(1)
    real, simulated = seen
    assert simulated == real

"""As on Linux, a pair of sockets has the family AF_UNIX, and its data can be read without a wait."""

import socket

from gossamer.sim import World


def program():
    one, other = socket.socketpair()
    one.send(b"x")
    other.setblocking(False)
    return other.recv(1), one.family.name


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [(b"x", "AF_UNIX")], results

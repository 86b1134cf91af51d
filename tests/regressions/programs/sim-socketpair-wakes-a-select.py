"""A pair of sockets still accepts an option of TCP, wakes a `select`, and reports its end."""

import select
import socket
import threading

from gossamer.sim import World


def program():
    one, other = socket.socketpair()
    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    threading.Timer(1, one.send, [b"x"]).start()
    threading.Timer(2, one.close).start()
    return select.select([other], [], [])[0] == [other], other.recv(9), other.recv(9)


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [(True, b"x", b"")], results

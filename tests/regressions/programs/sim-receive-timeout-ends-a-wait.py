"""`SO_RCVTIMEO` ends a blocking `recv`, and unset options have the defaults of Linux."""

import socket
import struct

from gossamer.sim import World


def program():
    listener = socket.create_server(("127.0.0.1", 0))
    client = socket.create_connection(listener.getsockname())
    server = listener.accept()[0]
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 1, 0))
    try:
        return client.recv(1)
    except BlockingIOError:
        return server.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [7200], results

"""Data that arrives within `SO_RCVTIMEO` is received, and a buffer's size reads as it was set."""

import socket
import struct
import threading

from gossamer.sim import World


def program():
    listener = socket.create_server(("127.0.0.1", 0))
    client = socket.create_connection(listener.getsockname())
    server = listener.accept()[0]
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 2, 0))
    client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192)
    threading.Timer(1, server.send, [b"x"]).start()
    return client.recv(1), client.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [(b"x", 8192)], results

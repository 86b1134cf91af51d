"""`os.sendfile` and `os.read` work on a socket's number. An FTP server took their EBADF for a client that had left."""

import os
import socket

from gossamer.sim import World


def program():
    listener = socket.create_server(("127.0.0.1", 0))
    client = socket.create_connection(listener.getsockname())
    server = listener.accept()[0]
    with open("file", "w+b", buffering=0) as file:
        file.write(b"hello")
        os.sendfile(server.fileno(), file.fileno(), 0, 5)
    return os.read(client.fileno(), 9)


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [b"hello"], results

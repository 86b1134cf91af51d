"""`socket.sendfile` delivers a file that exceeds the window, also with a timeout."""

import socket
import threading

from gossamer.sim import World


def program():
    listener = socket.create_server(("127.0.0.1", 0))
    client = socket.create_connection(listener.getsockname())
    server = listener.accept()[0]

    def send():
        with server, open("file", "w+b") as file:
            file.write(bytes(1_000_000))
            file.seek(0)
            server.settimeout(5)
            server.sendfile(file)

    threading.Thread(target=send).start()
    return len(client.makefile("rb").read())


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [1_000_000], results

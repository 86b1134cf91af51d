"""A thread that accepts its own connection can use both ends at once, as Python's ``socketpair`` does on Windows."""

import socket

from gossamer.sim import World


def program():
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as client:
        client.setblocking(False)
        client.connect_ex(listener.getsockname())
        with listener.accept()[0] as server:
            client.send(b"x")
            results.append(server.recv(1))


results = []
for seed in range(20):
    results.clear()
    with World(seed=seed) as world:
        world.host("app", program)
        world.run_until(lambda: results, within=30)
    assert results == [b"x"], results

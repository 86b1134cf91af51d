"""A thread accepts its own connection, which it has closed already."""

import socket

from gossamer.sim import World


def program():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with socket.create_connection(listener.getsockname()) as client:
            client.sendall(b"x")
        with listener.accept()[0] as server:
            results.append((server.recv(1), server.recv(1)))


results = []
for seed in range(20):
    results.clear()
    with World(seed=seed) as world:
        world.host("app", program)
        world.run_until(lambda: results, within=30)
    assert results == [(b"x", b"")], results

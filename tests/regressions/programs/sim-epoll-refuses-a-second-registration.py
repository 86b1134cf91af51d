"""A program that registers a socket twice fails on Linux, so it must not pass in a world."""

import select
import socket

from gossamer.sim import World


def program():
    sock = socket.socket()
    epoll = select.epoll()
    epoll.register(sock)
    try:
        return epoll.register(sock)
    except FileExistsError:
        return "refused"


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == ["refused"], results

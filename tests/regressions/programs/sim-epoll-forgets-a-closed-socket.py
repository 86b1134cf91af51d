"""A closed socket leaves an epoll object, and one that was unregistered can be registered again."""

import select
import socket

from gossamer.sim import World


def program():
    epoll = select.epoll()
    closed, kept = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
    epoll.register(closed)
    epoll.register(kept, select.EPOLLIN)
    closed.close()
    epoll.unregister(kept)
    epoll.register(kept, select.EPOLLIN)
    epoll.modify(kept, select.EPOLLOUT)
    return epoll.poll(0) == [(kept.fileno(), select.EPOLLOUT)]


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [True], results

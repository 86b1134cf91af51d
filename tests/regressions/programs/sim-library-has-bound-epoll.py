"""A library that was imported before the world polls simulated sockets with the real epoll, and gets EBADF."""

import select
import socket
import sys
import sysconfig
from types import ModuleType

from gossamer.sim import World

library = sys.modules["library"] = ModuleType("library")
library.__file__ = sysconfig.get_path("purelib") + "/library.py"
library.Poller = select.epoll
ready = []


def main():
    one, other = socket.socketpair()
    with library.Poller() as poller:
        poller.register(one, select.EPOLLIN)
        other.send(b"x")
        ready.extend(poller.poll(1))


for seed in range(2):
    with World(seed) as world:
        world.host("app", main)
        world.run_for(2)
    assert library.Poller is select.epoll
assert len(ready) == 2

"""A library that was imported before the world polls a real pipe with epoll, and keeps the real class afterwards."""

import os
import select
import sys
import sysconfig
from types import ModuleType

from gossamer.sim import World

library = sys.modules["library"] = ModuleType("library")
library.__file__ = sysconfig.get_path("purelib") + "/library.py"
library.Poller = select.epoll
ready = []


def main():
    one, other = os.pipe()
    with library.Poller() as poller:
        poller.register(one, select.EPOLLIN)
        os.write(other, b"x")
        ready.extend(poller.poll(1))


for seed in range(2):
    with World(seed) as world:
        world.host("app", main)
        world.run_for(2)
    assert library.Poller is select.epoll
assert len(ready) == 2

"""The test releases raw semaphores for which a program waits: one of the program, and one of its own."""

import _multiprocessing
import os

from gossamer.sim import World

NAME = f"/gossamer-release-{os.getpid()}"
locks = []


def program():
    locks.append(_multiprocessing.SemLock(1, 0, 1, NAME, True))
    for lock in locks:
        assert isinstance(lock, _multiprocessing.SemLock)
        lock.acquire()


with World(seed=0) as world:
    locks.append(_multiprocessing.SemLock(1, 0, 1, NAME, True))
    app = world.host("app", program)
    for index in range(2):
        world.run_for(1)
        assert app.exit_code is None
        locks[index].release()
    world.run_until(lambda: app.exit_code == 0, within=1)

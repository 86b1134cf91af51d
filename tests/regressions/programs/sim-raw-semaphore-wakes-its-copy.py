"""The release of a raw semaphore wakes a thread that waits for a copy of it, as each worker of loky has one."""

import _multiprocessing
import os
import threading

from gossamer.sim import World

NAME = f"/gossamer-copy-{os.getpid()}"


def program():
    lock = _multiprocessing.SemLock(1, 0, 1, NAME, False)
    copy = _multiprocessing.SemLock._rebuild(lock.handle, lock.kind, lock.maxvalue, lock.name)
    _multiprocessing.sem_unlink(NAME)
    threading.Timer(1, lock.release).start()
    copy.acquire()


with World(seed=0) as world:
    app = world.host("app", program)
    world.run_until(lambda: app.exit_code == 0, within=20)

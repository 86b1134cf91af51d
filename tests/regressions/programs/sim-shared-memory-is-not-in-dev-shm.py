"""Shared memory of a host has no name in the real /dev/shm, where it would outlast a kill."""

import multiprocessing.shared_memory
import os

from gossamer.sim import World


def program():
    memory = multiprocessing.shared_memory.SharedMemory(create=True, size=1)
    is_real = os.path.exists(f"/dev/shm/{memory.name}")
    memory.close()
    memory.unlink()
    return is_real


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [False], results

"""Threads use the queues and locks of `multiprocessing`."""

import asyncio
import concurrent.futures
import multiprocessing
import threading

from gossamer.sim import World


def program():
    async def in_a_pool():
        return await asyncio.get_running_loop().run_in_executor(concurrent.futures.ProcessPoolExecutor(), abs, -2)

    queue = multiprocessing.Queue()
    lock = multiprocessing.Lock()
    lock.acquire()
    threading.Timer(1, queue.put, [1]).start()
    threading.Timer(2, lock.release).start()
    return queue.get(timeout=5), lock.acquire(timeout=0.5), lock.acquire(), asyncio.run(in_a_pool())


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [(1, False, True, 2)], results

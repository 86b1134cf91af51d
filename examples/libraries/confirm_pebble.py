"""Without the simulator: the death of one worker breaks Pebble's whole pool, if it is idle or sends a large result."""

import os
import signal
import threading
import time
from multiprocessing import get_context

from pebble import ProcessPool


def render_and_die() -> bytes:
    time.sleep(1)
    threading.Timer(0.5, os.kill, [os.getpid(), signal.SIGKILL]).start()
    return bytes(150_000)


def kill_idle_worker(pool: ProcessPool) -> None:
    worker = pool.schedule(os.getpid).result()
    time.sleep(1)
    os.kill(worker, signal.SIGKILL)


def kill_sending_worker(pool: ProcessPool) -> None:
    time.sleep(1)
    future = pool.schedule(render_and_die)
    pool.schedule(time.sleep, [0.5]).add_done_callback(lambda _: time.sleep(2))  # meanwhile, no result is read
    print("  its task:", repr(future.exception()))


if __name__ == "__main__":
    for kill in kill_idle_worker, kill_sending_worker:
        print(kill.__name__)
        pool = ProcessPool(2, context=get_context("spawn"))
        pool.schedule(int).result()
        kill(pool)
        time.sleep(2)
        start = time.monotonic()
        try:
            outcome = pool.schedule(int, timeout=3).result(180)
        except (RuntimeError, TimeoutError) as error:
            outcome = error
        print(f"  the next task, after {time.monotonic() - start:.0f} s: {outcome!r}")
        pool.stop()

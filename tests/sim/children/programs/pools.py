"""Pools and executors, with a worker that is killed."""

import multiprocessing
import os
import signal
import time
from concurrent.futures import ProcessPoolExecutor, as_completed
from concurrent.futures.process import BrokenProcessPool

CALLS = []


def square(number):
    CALLS.append(number)
    return number * number


def die():
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    print(multiprocessing.get_start_method())
    with multiprocessing.Pool(2) as pool:
        print(pool.map(square, range(6)), pool.apply(time.sleep, (0.01,)), CALLS)
    with ProcessPoolExecutor(2) as executor:
        print(sorted(future.result() for future in as_completed([executor.submit(square, n) for n in range(6)])))
        try:
            executor.submit(die).result()
        except BrokenProcessPool:
            print("broken")

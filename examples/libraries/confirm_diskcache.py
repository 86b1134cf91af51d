"""Without the simulator: a kill inside a transaction of diskcache loses a large item."""

import os
import signal
import tempfile

from diskcache import Deque


def kill_during_rotation(directory: str, size: int) -> None:
    if os.fork() == 0:
        pages = Deque((letter * size for letter in "abc"), directory)
        with pages.transact():
            pages.append(pages.popleft())
            os.kill(os.getpid(), signal.SIGKILL)
    os.wait()


for size in (100, 40_000):
    with tempfile.TemporaryDirectory() as directory:
        kill_during_rotation(directory, size)
        pages = Deque(directory=directory)
        print(f"items of {size} bytes: length {len(pages)}, found", [page[0] for page in pages])

"""Without the simulator: loky hangs if a worker is killed while it sends a result that does not fit into the pipe."""

import os
import signal
import time

from loky import get_reusable_executor

executor = get_reusable_executor(1)
worker = executor.submit(os.getpid).result()
executor.submit(time.sleep, 0.2).add_done_callback(lambda _: time.sleep(2))  # meanwhile, no result is read
future = executor.submit(bytes, 150_000)
time.sleep(1)
os.kill(worker, signal.SIGKILL)
try:
    print("error:", repr(future.exception(60)), flush=True)
except TimeoutError:
    print("a minute after the kill:", future, flush=True)
os._exit(0)  # a normal exit would hang too

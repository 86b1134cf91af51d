"""The file queue of persist-queue."""

import pickle
import shutil
import time

from persistqueue import Queue

while True:
    try:
        queue = Queue("queue", tempdir=".")
        while True:
            queue.put("tea")
            assert queue.get() == "tea"
            queue.task_done()
            print("answered")
            time.sleep(0.5)
    except EOFError, pickle.UnpicklingError:
        shutil.rmtree("queue")  # the library does not sync its index, so a power cut can really damage it

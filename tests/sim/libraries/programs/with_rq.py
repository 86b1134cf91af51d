"""rq, whose worker limits each job with ``signal.alarm``."""

import itertools
import time

from redis import Redis
from rq import Queue


def double(number):
    time.sleep(3600 if number == 1 else 0)  # only the job's timeout lets the worker continue
    return 2 * number


def produce():
    queue = Queue(connection=Redis("redis", socket_timeout=5))
    for number in itertools.count():
        job = queue.enqueue(double, number, job_timeout=2)
        time.sleep(2)
        if (result := job.return_value()) is not None:
            assert result == 2 * number
            print("answered")

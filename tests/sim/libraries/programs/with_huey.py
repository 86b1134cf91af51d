"""huey on SQLite. Its consumer and a producer are processes of one host."""

import itertools
import time
from contextlib import suppress

from huey import SqliteHuey
from huey.exceptions import ResultTimeout

huey = SqliteHuey(filename="queue.db", timeout=300)  # the other process may be paused within a transaction


@huey.task()
def double(number):
    return 2 * number


def produce():
    for number in itertools.count():
        with suppress(ResultTimeout):
            assert double(number).get(blocking=True, timeout=5) == 2 * number
            print("answered")
        time.sleep(0.5)

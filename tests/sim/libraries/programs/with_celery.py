"""Celery, with Redis as its broker and for its results."""

import itertools
import time
from contextlib import suppress

from celery import Celery, exceptions

app = Celery("app", broker="redis://redis", backend="redis://redis")
app.conf.broker_transport_options = {"socket_timeout": 5, "socket_connect_timeout": 5, "socket_keepalive": True}
app.conf.redis_socket_timeout = app.conf.redis_socket_connect_timeout = 5


@app.task
def double(number):
    return 2 * number


def produce():
    for number in itertools.count():
        with suppress(exceptions.TimeoutError):
            assert double.delay(number).get(timeout=5) == 2 * number
            print("answered")
        time.sleep(1)

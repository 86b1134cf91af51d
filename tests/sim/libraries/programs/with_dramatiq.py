"""dramatiq on Redis, with its worker in threads."""

import threading
import time

import dramatiq
from dramatiq.brokers.redis import RedisBroker

broker = RedisBroker(host="redis", socket_timeout=5)
dramatiq.set_broker(broker)


@dramatiq.actor
def order(drink):
    assert drink == "tea"
    print("answered")


def work():
    dramatiq.Worker(broker, worker_threads=2).start()
    threading.Event().wait()


def produce():
    while True:
        order.send("tea")
        time.sleep(1)

"""The worker ships the queued orders. After an error it exits, and its supervisor starts it again."""

import os

import psycopg
from redis import Redis

queue = Redis.from_url(os.environ["REDIS_URL"], socket_timeout=10, decode_responses=True)
keepalive = {"keepalives_idle": 5, "keepalives_interval": 1}  # or a power cut of the server is noticed after two hours

with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True, connect_timeout=5, **keepalive) as db:
    while True:
        # An order stays in the second list until it is shipped, so a crash of this worker cannot lose it.
        order = queue.lindex("shipping", 0) or queue.blmove("to ship", "shipping", timeout=5)
        if order:
            db.execute("UPDATE orders SET shipped_at = now() WHERE id = %s AND shipped_at IS NULL", [order])
            queue.lrem("shipping", 1, order)

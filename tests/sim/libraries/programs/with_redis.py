"""The TCP server of fakeredis, and a client with redis-py."""

import sys
import time
import uuid
from contextlib import suppress

import redis
from fakeredis import TcpFakeServer

if sys.argv[1] == "server":
    TcpFakeServer(("0.0.0.0", 6379)).serve_forever()
client = redis.Redis("server", socket_timeout=2, socket_connect_timeout=2, decode_responses=True)
while True:
    with suppress(redis.ConnectionError, redis.TimeoutError):
        key = uuid.uuid4().hex
        assert client.pipeline().set(key, "tea").get(key).execute() == [True, "tea"]
        print("answered")
    time.sleep(0.5)

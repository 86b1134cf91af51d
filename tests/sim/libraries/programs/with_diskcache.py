"""diskcache, with transactions and expiry."""

import time

from diskcache import Cache

with Cache("cache") as cache:
    while True:
        with cache.transact():
            assert cache.incr("sold") == -cache.decr("stock")
        cache.set("offer", "tea", expire=3600)
        cache.expire()
        print("answered")
        time.sleep(0.5)

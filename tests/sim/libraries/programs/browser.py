"""Posts numbers to the host ``server``, which has to answer each with its double."""

import itertools
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException

for number in itertools.count():
    with suppress(OSError, HTTPException), closing(HTTPConnection("server", 8000, timeout=2)) as connection:
        connection.request("POST", f"/double/{number}")
        response = connection.getresponse()
        body = response.read()
        if body:  # a server that is killed within its headers leaves none
            assert (response.status, body) == (200, b"%d" % (2 * number))
            print("answered")
    time.sleep(0.5)

"""A counter that PySyncObj replicates on three machines."""

import socket
import time
from contextlib import suppress

from pysyncobj import SyncObj, SyncObjException
from pysyncobj.batteries import ReplCounter

own = f"{socket.gethostname()}:4321"
others = [address for address in ("server:4321", "client:4321", "spare:4321") if address != own]
counter = ReplCounter()
node = SyncObj(own, others, consumers=[counter])
while True:
    with suppress(SyncObjException):
        assert counter.inc(sync=True, timeout=2) > 0
        print("answered")
    time.sleep(0.5)

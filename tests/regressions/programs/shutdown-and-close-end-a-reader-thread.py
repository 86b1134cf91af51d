"""After `shutdown` and `close`, the blocked `recv` of another thread returns b"", as on Linux."""

import socket
import threading
import time

from gossamer.sim import World


def client(ended):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        sock = socket.create_connection(listener.getsockname())

        def read():
            while sock.recv(1024):
                pass
            ended.append("cleanly")

        reader = threading.Thread(target=read)
        reader.start()
        time.sleep(2)
        sock.shutdown(socket.SHUT_RDWR)
        sock.close()
        reader.join()


ended = []
with World(seed=1) as world:
    world.host("app", lambda: client(ended))
    world.run_for(5)
assert ended == ["cleanly"]

"""A client sends QUIT, closes its socket, and joins its reader thread. On Linux, the server's hang-up ends that."""

import socket
import sys
import threading
import time
from contextlib import suppress

from gossamer.sim import World


def server():
    with socket.create_server(("", 7014)) as listener, listener.accept()[0] as connection:
        connection.recv(100)
        time.sleep(0.1)


def client(host):
    time.sleep(0.5)
    sock = socket.create_connection((host, 7014))

    def read():
        with suppress(OSError):
            while sock.recv(100):
                pass

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    time.sleep(0.5)
    sock.sendall(b"QUIT\n")
    sock.close()
    reader.join(20)
    return not reader.is_alive()


ended = []
with World(seed=1) as world:
    world.host("server", server)
    world.host("client", lambda: ended.append(client("server")))
    world.run_until(lambda: ended, within=60)
if ended != [True]:
    sys.exit("the reader thread ends on Linux, and hangs in the simulator")

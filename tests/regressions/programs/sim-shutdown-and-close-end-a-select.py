"""After `shutdown` and `close`, the `select` of another thread returns the socket."""

import errno
import select
import socket
import threading

from gossamer.sim import World


def program():
    listener = socket.create_server(("127.0.0.1", 0))
    client = socket.create_connection(listener.getsockname())
    server = listener.accept()[0]

    def end():
        client.shutdown(socket.SHUT_RDWR)
        client.close()

    threading.Timer(1, end).start()
    try:
        return select.select([client], [], [])[0] == [client]
    except OSError as error:
        return errno.errorcode[error.errno]
    finally:
        server.close()


results = []
with World(seed=1) as world:
    world.host("app", lambda: results.append(program()))
    world.run_until(lambda: results, within=30)
assert results == [True], results

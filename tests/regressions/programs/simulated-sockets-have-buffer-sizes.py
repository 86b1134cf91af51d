"""A program sends and receives in parts of its sockets' buffer sizes, as waitress does. Those were 0."""

import socket

from gossamer.sim import World

received = []


def main():
    one, other = socket.socketpair()
    with one, other:
        one.sendall(b"hello"[: one.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)])
        one.shutdown(socket.SHUT_WR)
        received.append(other.recv(other.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)))


main()
with World(seed=1) as world:
    world.host("app", main)
    world.run_for(2)
assert received == [b"hello", b"hello"], received

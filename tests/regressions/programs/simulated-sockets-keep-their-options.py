"""A simulated socket reports the buffer size that the program has set, and flags that it has not set are off."""

import socket

from gossamer.sim import World

seen = []


def main():
    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192)
        seen.append(sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF))
        seen.append(sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))


with World(seed=1) as world:
    world.host("app", main)
    world.run_for(2)
assert seen == [8192, 0], seen

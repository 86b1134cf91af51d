"""Duplicates, options, ``sendfile``, pipes, Unix sockets, and descriptors that go to another process."""

import errno
import io
import os
import select
import socket
import struct
import subprocess
import sys
import threading
from pathlib import Path


def outcome(call, *args):
    try:
        return call(*args)
    except OSError as error:
        return errno.errorcode[error.errno]


listener = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(listener.getsockname())
server = listener.accept()[0]
print(type(server) is socket.socket, listener.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))

copy = client.dup()
number = client.fileno()
client.close()
print(outcome(os.write, number, b"x"), os.write(copy.fileno(), b"still open"), os.read(server.fileno(), 20))
Path("file").write_bytes(b"0123456789")
with Path("file").open("rb") as file:
    print(os.sendfile(copy.fileno(), file.fileno(), 2, 5), server.recv(5, socket.MSG_WAITALL), server.recv(0))
server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 0, 20_000))
server.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, struct.pack("i", 7))
print(outcome(server.recv, 1), server.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE))

readable, writable = os.pipe()
threading.Timer(0.01, os.write, [writable, b"late"]).start()
print(os.read(readable, 9))
with open(readable, "rb", closefd=False) as reader, open(writable, "wb", closefd=False) as writer:
    print(
        isinstance(reader, io.BufferedReader), isinstance(reader, io.BufferedWriter), isinstance(reader.raw, io.FileIO)
    )
    print(isinstance(writer, io.BufferedWriter), isinstance(writer, io.BufferedIOBase))

with socket.socket() as own:  # a pair of sockets, as Python makes it on Windows
    own.setblocking(False)
    own.connect_ex(listener.getsockname())
    with listener.accept()[0] as accepted:
        print(own.getpeername() == accepted.getsockname(), own.send(b"at once"))


class Loop:
    poller = select.epoll  # as in pyftpdlib


with Loop().poller() as epoll:
    epoll.register(writable, select.EPOLLOUT | select.EPOLLONESHOT)
    print(outcome(epoll.register, writable), len(epoll.poll(0)), len(epoll.poll(0)))

near, far = socket.socketpair()
near.send(b"at once")
print(near.family.name, far.recv(9, socket.MSG_DONTWAIT))
RECEIVER = """
import os, socket, sys
_, (pipe, connection), _, _ = socket.recv_fds(socket.socket(fileno=int(sys.argv[1])), 1, 2)
os.write(pipe, b"through a pipe")
socket.socket(fileno=connection).sendall(b"through TCP")
"""
with subprocess.Popen([sys.executable, "-c", RECEIVER, str(far.fileno())], pass_fds=[far.fileno()]):
    socket.send_fds(near, [b"x"], [writable, server.fileno()])
    os.close(writable)
    server.close()
    with os.fdopen(readable, "rb") as pipe, copy.makefile("rb") as stream:
        print(pipe.read(), stream.read())

with socket.socket(socket.AF_UNIX) as local, socket.socket(socket.AF_UNIX) as caller:
    local.bind("socket")
    print(outcome(caller.connect, "socket"), outcome(caller.connect, "missing"))
    local.listen()
    caller.connect("socket")
    local.accept()[0].close()
    print(caller.getpeername(), caller.recv(1), outcome(caller.send, b"x"))
for sock in (listener, copy, near, far):
    sock.close()

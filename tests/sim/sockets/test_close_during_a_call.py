"""A blocked call that was ready before another thread closes its socket completes. Any other raises ``EBADF``."""

import errno
import select
import socket
import ssl
import sys
import threading
import time

import pytest

from gossamer.sim import World
from tests.sim.sockets.test_blocking import pair

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the oracle is Linux")


def start_call(call, outcomes):
    def run():
        try:
            outcomes.append(call())
        except OSError as error:
            outcomes.append(errno.errorcode[error.errno])

    thread = threading.Thread(target=run)
    thread.start()
    return thread


def simulated(program, seed):
    results = []
    with World(seed) as world:
        world.host("app", lambda: results.append(program()))
        world.run_until(lambda: results, within=60)
    return results[0]


def fill(sock):
    sock.setblocking(False)
    with pytest.raises((BlockingIOError, ssl.SSLWantWriteError)):
        while True:
            sock.send(bytes(60_000))
            time.sleep(0.1)
    sock.setblocking(True)


CALLS = {  # with what each gives on Linux after a shutdown
    "recv": (lambda sock: sock.recv(10), b""),
    "recv_into": (lambda sock: sock.recv_into(bytearray(10)), 0),
    "waitall": (lambda sock: sock.recv(10, socket.MSG_WAITALL), b""),
    "tls": (lambda sock: sock.recv(10), b""),
    "select": (lambda sock: len(select.select([sock], [], [])[0]), 1),
    "send_tls": (lambda sock: sock.send(b"x"), "EPIPE"),
    "send": (lambda sock: sock.send(b"x"), "EPIPE"),
    "sendall": (lambda sock: sock.sendall(b"x"), "EPIPE"),
    "accept": (lambda sock: sock.accept(), "EINVAL"),
}


@pytest.mark.parametrize("has_shutdown", [True, False])
@pytest.mark.parametrize("name", CALLS)
def test_only_a_call_that_a_shutdown_has_ended_escapes_ebadf(name, has_shutdown):
    call, on_linux = CALLS[name]

    def program():
        sock, _peer = (socket.create_server(("", 80)), None) if name == "accept" else pair(is_tls=name.endswith("tls"))
        if name.startswith("send"):
            fill(sock)
        outcomes = []
        threads = [start_call(lambda: call(sock), outcomes) for _ in range(1 if name.endswith("tls") else 2)]
        time.sleep(1)
        assert not outcomes
        if has_shutdown:
            sock.shutdown(socket.SHUT_RDWR)
        sock.close()
        for thread in threads:
            thread.join()
        return set(outcomes)

    for seed in range(6):
        assert simulated(program, seed) == {on_linux if has_shutdown else "EBADF"}


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_data_that_has_arrived_reaches_exactly_one_of_two_readers(kind):
    def program():
        if kind == socket.SOCK_STREAM:
            sock, peer = pair()
        else:
            sock, peer = socket.socket(type=kind), socket.socket(type=kind)
            sock.bind(("127.0.0.1", 80))
            peer.connect(("127.0.0.1", 80))
        outcomes = []
        threads = [start_call(lambda: sock.recv(10), outcomes) for _ in range(2)]
        time.sleep(1)
        peer.send(b"x")
        while not outcomes and not select.select([sock], [], [], 0)[0]:
            time.sleep(1e-6)  # shorter than most threads take to wake up
        sock.close()
        for thread in threads:
            thread.join()
        return outcomes

    for seed in range(12):
        outcomes = simulated(program, seed)
        assert outcomes.count(b"x") == 1 and set(outcomes) <= {b"x", "EBADF", "EAGAIN"}

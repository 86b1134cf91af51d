"""``close`` does not wake a call that another thread is blocked in. ``shutdown`` does."""

import errno
import select
import socket
import ssl
import sys
import threading
import time
from pathlib import Path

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


@pytest.mark.parametrize("name", CALLS)
def test_a_shutdown_ends_a_call_although_a_close_follows(name):
    call, on_linux = CALLS[name]

    def program():
        sock, _peer = (socket.create_server(("", 80)), None) if name == "accept" else pair(is_tls=name.endswith("tls"))
        if name.startswith("send"):
            fill(sock)
        outcomes = []
        threads = [start_call(lambda: call(sock), outcomes) for _ in range(1 if name.endswith("tls") else 2)]
        time.sleep(1)
        assert not outcomes
        sock.shutdown(socket.SHUT_RDWR)
        sock.close()
        for thread in threads:
            thread.join()
        return set(outcomes)

    for seed in range(6):
        assert simulated(program, seed) == {on_linux}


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
        time.sleep(1)
        return [*outcomes], sum(thread.is_alive() for thread in threads)

    for seed in range(12):
        assert simulated(program, seed) == ([b"x"], 1)


def outcome_of(call):
    try:
        return call()
    except OSError as error:
        return errno.errorcode.get(error.errno, "timeout")


def wait_until_blocked(thread):
    """On the real kernel, wait until the thread sleeps in a system call of the network."""
    deadline = time.monotonic() + 30
    while not any(word in Path(f"/proc/self/task/{thread.native_id}/wchan").read_text() for word in WAIT_CHANNELS):
        assert time.monotonic() < deadline
        time.sleep(0.01)


WAIT_CHANNELS = ("accept", "wait_woken", "sk_wait", "poll")


@pytest.mark.parametrize("timeout", [None, 60])
@pytest.mark.parametrize("name", ["accept", "recv"])
def test_after_a_close_the_call_waits_for_its_peer_as_on_loopback(name, timeout):
    def program(wait):
        outcomes = []
        with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as peer:
            address = listener.getsockname()
            sock = listener
            if name == "recv":
                peer.connect(address)
                sock = listener.accept()[0]
            sock.settimeout(timeout)
            thread = start_call(lambda: sock.recv(9) if name == "recv" else sock.accept()[0].close(), outcomes)
            wait(thread)
            sock.close()
            thread.join(0.1)
            seen = [thread.is_alive()]
            if name == "recv":
                seen += [outcome_of(lambda: peer.recv(1, socket.MSG_DONTWAIT)), peer.send(b"x")]
            else:
                seen.append(peer.connect_ex(address) in (0, errno.ECONNRESET))
            thread.join(30)
        return seen, outcomes

    on_linux = program(wait_until_blocked)
    assert on_linux[0][0]
    for seed in range(3):
        assert simulated(lambda: program(lambda _: time.sleep(1)), seed) == on_linux


def test_a_kill_frees_the_port_of_a_closed_socket_on_which_a_thread_waits():
    starts = []

    def main():
        listener = socket.create_server(("", 80))
        starts.append(start_call(listener.accept, []))
        time.sleep(1)
        listener.close()

    with World() as world:
        host = world.host("app", main)
        world.run_for(5)
        assert host.exit_code is None
        host.kill()
        host.restart()
        world.run_for(1)
    assert len(starts) == 2

"""Blocking sockets wait in virtual time. Each program ends as it does on the real loopback."""

import asyncio
import errno
import os
import select
import selectors
import socket
import ssl
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.sim import World
from tests.sim.sockets.apps import contexts

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the oracle is Linux")

SERVER_TLS, CLIENT_TLS = contexts()
BRIEFLY_S = 0.01


def simulated(program, seed=1):
    with World(seed) as world:
        return world.run_in(world.host("app"), asyncio.to_thread(program))


def outcome(call, *args):
    try:
        return call(*args)
    except OSError as error:
        return type(error).__name__


def pair(is_tls=False):
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        client = socket.create_connection(listener.getsockname())
        if not is_tls:
            return client, listener.accept()[0]
        with SERVER_TLS.wrap_socket(listener, server_side=True) as secure:
            accepted = pool.submit(secure.accept)
            with client:  # the plain socket no longer owns the descriptor
                return CLIENT_TLS.wrap_socket(client, server_hostname="server"), accepted.result()[0]


def transfer(pieces, is_tls, timeout):
    def write():
        with client:
            for piece in pieces:
                client.sendall(piece)
            assert client.recv(2) == b"ok"

    client, server = pair(is_tls)
    client.settimeout(timeout)
    with ThreadPoolExecutor() as pool, server.makefile("rwb") as file:
        server.close()  # the file keeps it open
        written = pool.submit(write)
        data = file.read(sum(map(len, pieces)))
        file.write(b"ok")
        file.flush()
        written.result()
        return data + file.read()


@settings(max_examples=15)
@given(
    seed=st.integers(0, 999),
    sizes=st.lists(st.sampled_from([0, 1, 20_000, 700_000]), max_size=4),
    is_tls=st.booleans(),
    timeout=st.sampled_from([None, 60]),
)
def test_a_stream_arrives_whole(seed, sizes, is_tls, timeout):
    pieces = [*map(Random(seed).randbytes, sizes)]
    program = partial(transfer, pieces, is_tls, timeout)
    assert simulated(program, seed) == program() == b"".join(pieces)


def timeouts():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(BRIEFLY_S)
        found, address = [outcome(listener.accept)], listener.getsockname()
    found += [outcome(socket.create_connection, address)]
    with socket.socket() as unconnected, socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(BRIEFLY_S)
        found += [outcome(unconnected.recv, 1), errno.errorcode[unconnected.connect_ex(address)], outcome(udp.recv, 1)]
    for is_tls in (False, True):
        client, server = pair(is_tls)
        with client, server:
            client.settimeout(BRIEFLY_S)
            found += [outcome(client.recv, 1), outcome(client.sendall, bytes(20_000_000))]
            client.setblocking(False)
            found += [outcome(client.recv, 1), isinstance(client, ssl.SSLSocket)]
    return found


def waits_for_events():
    def by_selector(kind, sock, seconds):
        with kind() as selector:
            selector.register(sock, selectors.EVENT_READ)
            return len(selector.select(seconds))

    kinds = selectors.SelectSelector, selectors.PollSelector, selectors.EpollSelector
    waits = [partial(by_selector, kind) for kind in kinds]
    waits.append(lambda sock, seconds: len(select.select([sock, pipe[0]], [], [], seconds)[0]))
    pipe, found = os.pipe(), []
    for wait in waits:
        one, other = socket.socketpair()
        with one, other:
            found.append(wait(one, BRIEFLY_S))
            threading.Timer(BRIEFLY_S, other.send, [b"abc"]).start()
            found += [wait(one, None), one.recv(3, socket.MSG_WAITALL)]
    os.close(pipe[0])
    os.close(pipe[1])
    return found


def flags():
    import fcntl

    with socket.socket() as sock:
        fcntl.fcntl(sock, fcntl.F_SETFD, fcntl.FD_CLOEXEC)
        before = fcntl.fcntl(sock, fcntl.F_GETFL)
        fcntl.fcntl(sock.fileno(), fcntl.F_SETFL, before | os.O_NONBLOCK)
        return before, fcntl.fcntl(sock, fcntl.F_GETFD), os.get_blocking(sock.fileno())


def shutdown_ends_accept():
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        accepted = pool.submit(listener.accept)
        time.sleep(BRIEFLY_S)
        listener.shutdown(socket.SHUT_RDWR)
        return accepted.exception().errno


def wrong_name():
    one, other = pair()
    with ThreadPoolExecutor() as pool:
        served = pool.submit(outcome, partial(SERVER_TLS.wrap_socket, other, server_side=True))
        refused = outcome(partial(CLIENT_TLS.wrap_socket, one, server_hostname="impostor"))
        return refused, isinstance(served.result(), str)


@pytest.mark.parametrize("program", [timeouts, waits_for_events, flags, shutdown_ends_accept, wrong_name])
def test_a_program_ends_as_on_loopback(program):
    assert simulated(program) == program()


def test_a_wait_takes_virtual_time_and_a_default_timeout_belongs_to_its_process():
    def main():
        socket.setdefaulttimeout(3600)
        select.select([], [], [], 400)
        with socket.create_server(("", 80)) as listener, pytest.raises(TimeoutError):
            listener.accept()

    with World() as world:
        host = world.host("app", main)
        assert world.run_until(lambda: host.exit_code == 0, within=5000) == pytest.approx(4000, rel=0.01)
    assert socket.getdefaulttimeout() is None

"""A socket closes with its last reference, and a pipe with its process. No run depends on the garbage collector."""

import gc
import os
import socket
import sys
import time
from pathlib import Path

import pytest

from gossamer.sim import NodeFailed, World
from gossamer.sim.running import NotReached
from tests.sim.sockets.test_blocking import pair
from tests.sim.sockets.test_close_during_a_call import simulated


@pytest.mark.parametrize("is_tls", [False, True])
def test_the_peer_of_a_dropped_socket_reads_the_end(is_tls):
    def program():
        sock, peer = pair(is_tls=is_tls)
        peer.settimeout(5)
        sock.sendall(b"x")
        first = peer.recv(9)
        peer.sendall(b"y")
        sock.recv(9)
        del sock
        return first, peer.recv(9)

    assert simulated(program, 0) == (b"x", b"")


def test_a_file_or_a_detached_number_keeps_a_dropped_socket_open():
    def program():
        first, second = pair()
        writer = first.makefile("wb", buffering=0)
        number = second.detach()
        del first, second
        writer.write(b"x")
        del writer
        return socket.socket(fileno=number).makefile("rb").read()

    assert simulated(program, 0) == b"x"


def free_port():
    probe = socket.socket()
    probe.bind(("", 0))
    return probe.getsockname()[1]


def test_the_port_of_a_dropped_socket_is_free_at_once():
    assert simulated(lambda: socket.create_server(("", free_port())).close() or True, 0)


def drop_in_cycle(sock):
    cycle = [sock]
    cycle.append(cycle)


@pytest.mark.parametrize("collects", [False, True])
def test_a_socket_in_a_cycle_stays_open_and_the_failure_names_it(collects):
    answers = []

    def serve():
        listener = socket.create_server(("", 80))
        while True:
            drop_in_cycle(listener.accept()[0])
            if collects:
                gc.collect()

    with pytest.raises(NotReached) as failure, World() as world:
        world.host("server", serve)
        world.host("client", lambda: (time.sleep(1), answers.append(socket.create_connection(("server", 80)).recv(1))))
        world.run_until(lambda: answers, within=5)
    (note,) = (note for note in failure.value.__notes__ if "reference cycle" in note)
    assert note.splitlines()[1:] == ["  server/1: TCP socket at 10.0.0.1:80 to 10.0.0.2:49152"]


def test_a_failed_bind_names_the_socket_in_a_cycle():
    def main():
        drop_in_cycle(socket.create_server(("", 80)))
        socket.create_server(("", 80))

    with pytest.raises(NodeFailed) as failure, World() as world:
        world.host("app", main)
    assert "TCP socket at 0.0.0.0:80" in "\n".join([str(failure.value), *failure.value.__notes__])


@pytest.mark.skipif(sys.platform != "linux", reason="counts the entries of /proc")
@pytest.mark.parametrize("ending", ["crash", "kill", "stop"])
def test_pipes_close_with_their_process(ending):
    def main():
        _ends = os.pipe()
        time.sleep(3600)

    def count_pipes():
        return sum(entry.is_fifo() for entry in Path("/proc/self/fd").iterdir())

    before = count_pipes()
    with World() as world:
        host = world.host("app", main)
        world.run_for(1)
        assert count_pipes() == before + 2
        getattr(host, ending)()
        world.run_for(1)
        assert count_pipes() == before
        host.restart()
    assert count_pipes() == before

"""Native code reaches no real server unless the test shares it. Each server here is the test's own, on loopback."""

import ctypes
import os
import select
import socket
import socketserver
import struct
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from functools import cache
from pathlib import Path

import pytest

from gossamer import Node
from gossamer.sim import NodeFailed, NotSimulated, World
from gossamer.sim.base.forks import run_forked
from gossamer.sim.process import real_sockets
from gossamer.sim.sockets.namespace import PrivateNetwork

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the drivers here use Linux's structures")
NOBODY = 65534


@cache
def libc():
    return ctypes.CDLL(None)


def has_namespaces():
    try:
        PrivateNetwork().close()
    except OSError:
        return False
    return True


def own_network():
    return Path("/proc/thread-self/ns/net").readlink()


def refuse_namespace():
    raise PermissionError


@pytest.fixture
def private():
    if not has_namespaces():
        pytest.skip("a network namespace needs CAP_SYS_ADMIN")


@pytest.fixture(params=["private", "compared"])
def either(request, monkeypatch):
    if request.param == "private":
        request.getfixturevalue("private")
    else:
        monkeypatch.setattr(real_sockets, "PrivateNetwork", refuse_namespace)


def packed(address):
    if isinstance(address, str):
        return struct.pack("H108s", socket.AF_UNIX, address.encode())
    return struct.pack("H", socket.AF_INET) + struct.pack("!H4s8x", address[1], socket.inet_aton(address[0]))


@contextmanager
def native_socket(address, kind=socket.SOCK_STREAM):
    """What a driver in C does. It yields the descriptor, also if the connect has failed."""
    number = libc().socket(socket.AF_UNIX if isinstance(address, str) else socket.AF_INET, kind, 0)
    try:
        libc().connect(number, packed(address), len(packed(address)))
        yield number
    finally:
        libc().close(number)


def native_request(address, kind=socket.SOCK_STREAM):
    answer = ctypes.create_string_buffer(9)
    with native_socket(address, kind) as number:
        libc().send(number, b"x", 1, socket.MSG_NOSIGNAL)
        libc().recv(number, answer, 9, 0)
    return answer.value


def python_request(address):
    with socket.create_connection(address, 30) as sock:
        sock.sendall(b"x")
        return sock.recv(9)


class Answer(socketserver.BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(1 << 16):
            self.request.sendall(data.upper())


@contextmanager
def serving():
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Answer) as server:
        server.daemon_threads = True
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        try:
            yield server.server_address
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def server():
    with serving() as address:
        yield address


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as sock:
        yield sock


def was_reached(sock):
    return bool(select.select([sock], [], [], 0)[0])


@contextmanager
def refused(text, **options):
    with pytest.raises(NodeFailed, match=text) as failure, World(**options) as world:
        yield world
        world.run_for(1)
    assert isinstance(failure.value.__cause__, NotSimulated)


def in_thread(call):
    threading.Thread(target=call).start()


def on_host(world, call):
    world.host("app", call)


def in_thread_of_host(world, call):
    world.host("app", lambda: in_thread(call))


def in_spawned_app(world, call):
    world.spawn(program=lambda name, **options: Node(name, **options))

    async def work():
        call()

    world.start_in(world.nodes[0], work())


def in_finally_block(world, call):
    def main():
        try:
            time.sleep(60)
        finally:
            call()

    world.host("app", main)


@pytest.mark.parametrize("place", [on_host, in_thread_of_host, in_spawned_app])
def test_a_connect_fails_the_run_and_reaches_nothing(private, listener, place):
    address = listener.getsockname()
    with refused(rf"share=\[\('127.0.0.1', {address[1]}\)\]") as world:
        place(world, lambda: native_request(address))
    assert not was_reached(listener)


def test_a_late_and_short_attempt_is_named_also_if_the_test_fails_first(private, listener):
    async def ask():
        return native_request(listener.getsockname())

    with pytest.raises(AssertionError, match="has tried to connect"), World() as world:
        (node,) = world.spawn()
        assert world.run_in(node, ask()) == b"X"


def test_the_clean_up_of_a_program_reaches_nothing(private, listener):
    answers = []
    with World() as world:
        in_finally_block(world, lambda: answers.append(native_request(listener.getsockname())))
    assert answers == [b""]
    assert not was_reached(listener)


def test_a_datagram_fails_the_run_and_reaches_nothing(private):
    with socket.socket(type=socket.SOCK_DGRAM) as receiver:
        receiver.bind(("127.0.0.1", 0))
        with refused("app/1 .* datagram to 127.0.0.1") as world:
            world.host("app", lambda: native_request(receiver.getsockname(), socket.SOCK_DGRAM))
        assert not was_reached(receiver)


def test_a_native_thread_is_noticed_after_the_last_turn(private, listener):
    zmq = pytest.importorskip("zmq")
    address = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
    with zmq.Context() as context:
        sockets = []
        with refused("has tried to connect") as world:
            world.host("app", lambda: (sockets.append(context.socket(zmq.PUSH)), sockets[0].connect(address)))
        sockets[0].close(linger=0)
    assert not was_reached(listener)


def keep_connected(address):
    with native_socket(address):
        time.sleep(0.5)


def test_an_open_connection_fails_the_run(either, listener):
    with refused("app/1 raised in native code.* a real socket") as world:
        world.host("app", lambda: keep_connected(listener.getsockname()))


def test_a_listener_fails_the_run(either):
    def main():
        number = libc().socket(socket.AF_INET, socket.SOCK_STREAM, 0)
        try:
            libc().bind(number, packed(("127.0.0.1", 0)), 16)
            libc().listen(number, 1)
            time.sleep(0.5)
        finally:
            libc().close(number)

    with refused("a real socket listens at 127.0.0.1") as world:
        world.host("app", main)


def test_a_unix_socket_fails_the_run_unless_its_path_is_shared(either, tmp_path):
    path = tmp_path / "s"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        with refused(r"share=\[Path") as world:
            world.host("app", lambda: keep_connected(str(path)))
        with World(share=[path]) as world:
            host = world.host("app", lambda: keep_connected(str(path)))
            world.run_until(lambda: host.exit_code == 0)


def test_a_program_cannot_use_a_connection_of_the_test(listener):
    with socket.create_connection(listener.getsockname()) as pooled, listener.accept()[0] as accepted:
        with pytest.raises(NodeFailed, match="a real socket of the test"), World() as world:
            world.host("app", lambda: pooled.sendall(b"x"))
        assert not was_reached(accepted)


@pytest.mark.parametrize("request_at", [native_request, python_request])
@pytest.mark.parametrize("way", ["world", "method", "host"])
def test_a_shared_server_answers(either, server, request_at, way):
    answers = []
    with World(share=[server] if way == "world" else []) as world:
        world.run_for(1)
        if way == "method":
            world.share(("localhost", server[1]))
        world.host("app", lambda: answers.append(request_at(server)), share=[server] if way == "host" else [])
        world.run_until(lambda: answers, within=60)
    assert answers == [b"X"]


def test_a_shared_server_takes_more_than_any_buffer(server):
    data = b"abc" * 300_000
    answers = []

    def main():
        with socket.create_connection(server) as sock:
            in_thread(lambda: (sock.sendall(data), sock.shutdown(socket.SHUT_WR)))
            answers.append(sock.makefile("rb").read())

    with World(share=[server]) as world:
        world.host("app", main)
        world.run_until(lambda: answers, within=60)
    assert answers == [data.upper()]


def test_sharing_one_server_opens_no_other(private, server, listener):
    with refused(str(listener.getsockname()[1]), share=[server]) as world:
        world.host("app", lambda: (native_request(server), native_request(listener.getsockname())))
    assert not was_reached(listener)


def test_a_server_that_is_shared_with_one_host_is_not_there_for_another(server):
    with pytest.raises(NodeFailed, match="ConnectionRefusedError"), World() as world:
        world.host("first", share=[server])
        world.host("second", lambda: python_request(server))
        world.run_for(1)


def test_the_test_keeps_its_sockets_threads_and_subprocesses(either, server):
    asked, ask = os.pipe()
    answered, answer = os.pipe()
    answers = []

    def answer_while_time_passes():
        os.read(asked, 1)
        with socket.create_connection(server):
            answers.append(python_request(server))
            os.write(answer, b"x")
            os.read(asked, 1)

    def main():
        os.write(ask, b"x")
        os.read(answered, 1)
        time.sleep(1)

    thread = threading.Thread(target=answer_while_time_passes)
    thread.start()
    with World() as world:
        world.run_for(1)
        with native_socket(server):
            world.host("app", main)
            world.run_for(5)
            answers += [native_request(server), python_request(server)]
        os.write(ask, b"x")
    thread.join()
    for number in (asked, ask, answered, answer):
        os.close(number)
    assert answers == [b"X"] * 3


def test_real_work_of_the_simulator_has_the_real_network(private, server):
    answers = []

    def main():
        with world.loop.outside():
            script = f"import socket; socket.create_connection({server!r}).close()"
            answers.extend([python_request(server), subprocess.call([sys.executable, "-S", "-c", script])])

    with World() as world:
        world.host("app", main)
    assert answers == [b"X", 0]


def test_a_world_leaves_the_process_as_it_was(private, listener):
    def state():
        return own_network(), [*Path("/proc/self/fd").iterdir()], threading.enumerate()

    with World():
        pass
    before = state()
    with World(share=[listener.getsockname()]) as world:
        world.spawn(1)
    with pytest.raises(NodeFailed), World() as world:
        world.host("app", lambda: native_request(listener.getsockname()))
    assert state() == before


def test_a_forked_seed_needs_no_privileges(server, listener):
    def run():
        if os.geteuid() == 0:
            os.setresgid(NOBODY, NOBODY, NOBODY)
            os.setresuid(NOBODY, NOBODY, NOBODY)
            libc().prctl(4, 1)  # PR_SET_DUMPABLE, which a change of the user has cleared
        answers = []

        async def ask():
            answers.append(native_request(server))
            if own_network() != real_network:
                native_request(listener.getsockname())

        try:
            with World(share=[server]) as world:
                world.run_for(1)
                answers.append(python_request(server))
                world.run(ask())
        except NodeFailed as error:
            return [*answers, python_request(server)], str(error)
        return None

    with World() as world:  # loads the modules, which another user may be unable to read
        world.run_for(1)
    python_request(server)
    real_network = own_network()
    result = run_forked(run, repeats_calls=False)
    if result is None:
        pytest.skip("the system allows no user namespace")
    assert result[0] == [b"X"] * 3
    assert f"has tried to connect to 127.0.0.1:{listener.getsockname()[1]}" in result[1]
    assert not was_reached(listener)

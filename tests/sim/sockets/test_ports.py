"""Who may bind a port, and who reaches it. Each program also runs on the real loopback, which is the oracle."""

import errno
import itertools
import select
import socket
import struct
import sys
import time
from contextlib import ExitStack

import pytest

from gossamer.sim import NodeFailed, World
from tests.sim.sockets.test_close_during_a_call import outcome_of, simulated

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the oracle is Linux")


def has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="the real loopback has no IPv6")


def tcp(reuses):
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuses)
    return sock


def server_first(server, client):
    server.close()
    client.recv(1)
    client.close()


def client_first(server, client):
    client.close()
    server.recv(1)
    server.close()


def half_close_first(server, client):
    server.shutdown(socket.SHUT_WR)
    client.recv(1)
    client_first(server, client)


def reset(server, client):
    server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    server.close()


def unread_data(server, client):
    client.send(b"x")
    select.select([server], [], [])
    server.close()


def still_open(server, client):
    pass


def rebind(ending, first_reuses, second_reuses):
    with tcp(first_reuses) as listener, socket.socket() as client, tcp(second_reuses) as second:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        address = listener.getsockname()
        client.connect(address)
        with listener.accept()[0] as server:
            listener.close()
            ending(server, client)
            return outcome_of(lambda: second.bind(address)), outcome_of(second.listen)


@pytest.mark.parametrize("ending", [server_first, client_first, half_close_first, reset, unread_data, still_open])
def test_a_connection_holds_its_port_as_on_loopback(ending):
    def program():
        return [rebind(ending, *reuses) for reuses in itertools.product([False, True], repeat=2)]

    assert simulated(program, 0) == program()


@pytest.mark.parametrize("reuses", [*itertools.product([False, True], repeat=2)])
def test_two_sockets_bind_one_port_and_only_one_listens_as_on_loopback(reuses):
    def program():
        with tcp(reuses[0]) as first, tcp(reuses[1]) as second:
            first.bind(("127.0.0.1", 0))
            return outcome_of(lambda: second.bind(first.getsockname())), first.listen(), outcome_of(second.listen)

    assert simulated(program, 0) == program()


def greet():
    with socket.socket() as listener:
        listener.bind(("", 80))
        listener.listen()
        while True:
            listener.accept()[0].close()


def after_a_request(world):
    server = world.host("server", greet)
    world.host("client", lambda: (time.sleep(1), socket.create_connection(("server", 80)).recv(1)))
    world.run_for(2)
    return server


def test_a_restart_without_reuseaddr_fails_for_a_minute_and_says_why():
    with pytest.raises(NodeFailed, match=r"(?s)already in use.*TIME_WAIT.*SO_REUSEADDR"), World() as world:
        server = after_a_request(world)
        server.kill()
        world.run_for(58)
        server.restart()
        world.run_for(1)


@pytest.mark.parametrize("is_power_cut", [False, True])
def test_time_wait_ends_after_a_minute_or_with_a_power_cut(is_power_cut):
    with World() as world:
        server = after_a_request(world)
        if is_power_cut:
            server.crash()
        else:
            server.kill()
            world.run_for(60)
        server.restart()
        world.run_for(1)
        assert server.alive


ENDS = [  # the family, the host, and IPV6_V6ONLY
    (socket.AF_INET, "127.0.0.1", None),
    (socket.AF_INET6, "::1", False),
    (socket.AF_INET6, "::1", True),
    (socket.AF_INET6, "::ffff:127.0.0.1", False),
    (socket.AF_INET6, "::ffff:127.0.0.1", True),
]


def new_socket(family, is_only_ipv6, kind):
    sock = socket.socket(family, kind)
    if family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, is_only_ipv6)
    return sock


def meeting(server, client, kind):
    """Return whether the client reaches the server, or else whether it can take the server's port."""
    with ExitStack() as stack:
        listener, rival, dialer = (
            stack.enter_context(new_socket(family, only, kind)) for family, _, only in (server, client, client)
        )
        if refusal := outcome_of(lambda: listener.bind((server[1], 0))):
            return refusal
        address = client[1], listener.getsockname()[1]
        if kind == socket.SOCK_STREAM:
            listener.listen()
        # If the rival gets the port, it is the only one there, so nothing is sent to a stranger.
        seen = [listener.getsockname()[0], outcome_of(lambda: rival.bind(address))]
        seen.append(outcome_of(lambda: dialer.connect(address)))
        if seen[-1] is None and kind == socket.SOCK_STREAM:
            accepted, peer = listener.accept()
            with accepted:
                seen += [peer[0], accepted.getsockname()[0], dialer.getpeername()[0]]
        elif seen[-1] is None:
            dialer.send(b"x")
            (receiver,), _, _ = select.select([listener, rival], [], [], 30)
            seen += [receiver is listener, receiver.recvfrom(1)[1][0]]
        return seen


@needs_ipv6
@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_the_versions_of_ip_meet_as_on_loopback(kind):
    def program():
        return {pair: meeting(*pair, kind) for pair in itertools.product(ENDS, repeat=2)}

    assert simulated(program, 0) == program()


@pytest.mark.parametrize("is_dual_stack", [False, True])
def test_a_server_on_all_addresses_of_ipv6_answers_ipv4_only_with_a_dual_stack(is_dual_stack):
    outcomes = []

    def serve():
        with socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=is_dual_stack):
            outcomes.append(outcome_of(lambda: socket.create_server(("", 80)).close()))
            socket.create_connection(("::1", 80)).close()
            time.sleep(5)

    def ask():
        time.sleep(1)
        with socket.socket() as sock:
            outcomes.append(sock.connect_ex(("server", 80)))

    with World() as world:
        world.host("server", serve)
        world.host("client", ask)
        world.run_for(10)
    assert outcomes == (["EADDRINUSE", 0] if is_dual_stack else [None, errno.ECONNREFUSED])
    assert ["only on IPv6" in warning for warning in world.warnings] == ([] if is_dual_stack else [True])

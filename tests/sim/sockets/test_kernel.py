"""Simulated sockets behave as those of Linux, and as TCP does under faults."""

import asyncio
import contextlib
import errno
import select
import socket
import struct
import sys
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossamer.sim import NotSimulated, World
from tests.sim.sockets.apps import forever

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="the oracle is Linux")


def tcp():
    sock = socket.socket()
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def reset(sock):
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


CALLS = {
    "send": lambda sock: sock.send(b"abcde"),
    "recv": lambda sock: sock.recv(1000),
    "recv 3": lambda sock: sock.recv(3),
    "peek": lambda sock: sock.recv(7, socket.MSG_PEEK),
    "select": lambda sock: sock.fileno() > 0 and [len(found) for found in select.select([sock], [sock], [], 0)],
    "shutdown": lambda sock: sock.shutdown(socket.SHUT_WR),
    "close": lambda sock: sock.close(),
    "reset": reset,
}


async def outcomes_of(program, delivery_s):
    loop = asyncio.get_running_loop()
    outcomes = []
    with tcp() as listener, tcp() as client:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        await loop.sock_connect(client, listener.getsockname())
        server, address = await loop.sock_accept(listener)
        with server:
            assert (address, server.getsockname()) == (client.getsockname(), client.getpeername())
            for end, call in program:
                try:
                    outcomes.append(CALLS[call]((client, server)[end]))
                except OSError as error:
                    outcomes.append(errno.errorcode[error.errno].removeprefix("WSA"))
                await asyncio.sleep(delivery_s)
    return outcomes


@on_linux
@given(st.lists(st.tuples(st.integers(0, 1), st.sampled_from(["send", "recv", *CALLS])), min_size=4, max_size=14))
@example([(0, "send"), (1, "send"), (1, "close"), (0, "recv"), (0, "recv"), (0, "recv"), (0, "send")])
@example([(1, "close"), (0, "send"), (0, "recv"), (0, "send")])
@example([(0, "shutdown"), (1, "shutdown"), (1, "shutdown")])
def test_calls_on_a_connection_end_as_on_loopback(program):
    real = asyncio.run(outcomes_of(program, 0))  # loopback delivers within the call
    with World(1) as world:
        assert world.run(outcomes_of(program, 0.01)) == real


async def error_of(awaitable):
    with pytest.raises(OSError) as raised:
        await awaitable
    return errno.errorcode[raised.value.errno].removeprefix("WSA")


async def taken_and_closed_ports():
    loop = asyncio.get_running_loop()
    with tcp() as sock:
        sock.bind(("127.0.0.1", 0))
        address = sock.getsockname()
        refused = await error_of(asyncio.open_connection(*address))
        async with await loop.create_server(asyncio.Protocol, sock=sock):
            return refused, await error_of(loop.create_server(asyncio.Protocol, *address))


async def file_and_half_close():
    async def count(reader, writer):
        writer.write(b"%d" % len(await reader.read()))
        writer.close()

    async with await asyncio.start_server(count, "127.0.0.1", 0) as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        with open(__file__, "rb") as file, contextlib.closing(writer):  # noqa: ASYNC230, PTH123
            await asyncio.get_running_loop().sendfile(writer.transport, file)
            writer.write_eof()
            return "read=polling" in repr(writer), await reader.read()


async def datagrams():
    class Echo(asyncio.DatagramProtocol):
        def datagram_received(self, data, address):
            server.sendto(data.upper(), address)
            server.close()

    loop = asyncio.get_running_loop()
    server, _ = await loop.create_datagram_endpoint(Echo, local_addr=("127.0.0.1", 0))
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.setblocking(False)
        client.connect(server.get_extra_info("sockname"))
        client.send(b"hello")
        answer = await loop.sock_recv(client, 4)
        client.send(b"again")
        return (
            answer,
            await error_of(loop.sock_recv(client, 4)),
            await error_of(loop.sock_sendall(client, bytes(70_000))),
        )


@on_linux
@pytest.mark.parametrize("program", [taken_and_closed_ports, file_and_half_close, datagrams])
def test_a_program_ends_as_on_loopback(program):
    real = asyncio.run(program())
    with World(1) as world:
        assert world.run(program()) == real
        assert world.run_in(world.host("app", forever), program()) == real


class Connected:
    """Two hosts, and a connection between them."""

    def __init__(self, world):
        self.server, self.client = world.host("server", forever), world.host("client", forever)
        accepted = []
        world.run_in(self.server, asyncio.start_server(lambda *streams: accepted.extend(streams), port=80))
        self.reader, self.writer = world.run_in(self.client, asyncio.open_connection("server", 80))
        world.run_until(lambda: accepted)
        self.far_reader, self.far_writer = accepted
        self.written = 0

    async def write(self, pieces, *, close=False):
        for piece in pieces:
            self.writer.write(piece)
            await self.writer.drain()
            self.written += len(piece)
        if close:
            self.writer.close()


FAULTS = {
    "cut": lambda world: world.partition(["client"], ["server"]),
    "no acknowledgements": lambda world: world.one_way("server", "client"),
    "clog": lambda world: world.clog("client", "server"),
    "loss": lambda world: world.loss(0.5),
    "narrow": lambda world: world.bandwidth(20_000, queue_bytes=50_000),
    "pause": lambda world: world.named("server").pause(),
}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("fault", FAULTS)
def test_a_stream_arrives_whole_after_a_fault(fault, seed):
    rng = Random(seed)
    pieces = [rng.randbytes(rng.choice([1, 100, 90_000])) for _ in range(40)]
    with World(seed) as world:
        ends = Connected(world)
        with FAULTS[fault](world):
            world.start_in(ends.client, ends.write(pieces, close=True))
            world.run_for(30)
        assert world.run_in(ends.server, ends.far_reader.read()) == b"".join(pieces)


def test_a_reader_that_waits_slows_the_writer():
    with World(1) as world:
        ends = Connected(world)
        world.start_in(ends.client, ends.write([bytes(10_000)] * 500, close=True))
        world.run_for(2000)
        assert 100_000 < ends.written < 1_000_000
        assert len(world.run_in(ends.server, ends.far_reader.read())) == 5_000_000


@pytest.mark.parametrize("burst", [0, 0.5])
def test_the_order_of_a_broadcast_does_not_reach_the_trace(burst):
    """Servers keep their connections in sets, whose order depends on addresses in memory."""

    async def broadcast(order):
        streams = [await asyncio.open_connection("server", 80) for _ in range(4)]
        for number in range(20):
            await asyncio.sleep(0.1)
            for _, writer in order(streams):
                writer.write(b"news %d" % number)
        await forever()

    def trace(order):
        with World(1) as world:
            world.start_in(Connected(world).client, broadcast(order))
            world.run_for(0.1)
            with world.loss(0.2, burst=burst):
                world.run_for(5)
            return world.trace_hash

    assert trace(list) == trace(reversed)


def test_reads_are_split_and_merged():
    async def sizes(reader):
        found = []
        while data := await reader.read(1000):
            found.append(len(data))
        return found

    async def write_pairs(ends):
        for number in range(30):
            await asyncio.sleep(0.1)
            await ends.write([bytes(10)] * 2, close=number == 29)

    with World(1) as world:
        ends = Connected(world)
        world.start_in(ends.client, write_pairs(ends))
        found = world.run_in(ends.server, sizes(ends.far_reader))
    assert min(found) < 10 < max(found)


@pytest.mark.parametrize(("restarts", "error"), [(True, "ECONNRESET"), (False, "ETIMEDOUT")])
@pytest.mark.parametrize("noticed_by", ["write", "keepalive", "window probe"])
def test_a_crashed_peer_is_noticed(noticed_by, restarts, error):
    with World(1) as world:
        ends = Connected(world)
        if noticed_by == "keepalive":
            ends.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if noticed_by == "window probe":
            world.start_in(ends.client, error_of(ends.write([bytes(2_000_000)])))
        world.run_for(1)
        ends.server.crash()
        if restarts:
            ends.server.restart()
        if noticed_by == "write":
            world.run_for(10_000)
            world.run_in(ends.client, ends.write([b"still there?"]))
        assert world.run_in(ends.client, error_of(ends.reader.read()), within=8000) == error


@pytest.mark.parametrize(("end", "arrives"), [("kill", b"last words"), ("crash", None)])
def test_only_a_kernel_with_power_retransmits(end, arrives):
    async def read(reader):
        with contextlib.suppress(TimeoutError):
            return await asyncio.wait_for(reader.read(), 60)

    with World(1) as world:
        ends = Connected(world)
        with FAULTS["cut"](world):
            world.run_in(ends.client, ends.write([b"last words"], close=True))
            world.run_for(1)
            getattr(ends.client, end)()
        assert world.run_in(ends.server, read(ends.far_reader)) == arrives


def test_names_and_loopback_belong_to_one_machine():
    async def look_around():
        assert socket.gethostname() == socket.getfqdn() == "client"
        assert socket.gethostbyaddr(socket.gethostbyname("SERVER"))[0] == "server"
        with pytest.raises(socket.gaierror, match=r"world\.host\('nowhere'"):
            await asyncio.open_connection("nowhere", 80)
        return [await error_of(asyncio.open_connection(*address)) for address in (("localhost", 80), ("server", 81))]

    with World(1) as world:
        ends = Connected(world)
        world.run_in(ends.server, asyncio.start_server(print, "localhost", 81))
        assert world.run_in(ends.client, look_around()) == ["ECONNREFUSED"] * 2
        with FAULTS["cut"](world):
            assert world.run_in(ends.client, error_of(asyncio.open_connection("server", 80))) == "ETIMEDOUT"


@pytest.mark.parametrize(
    ("attempt", "named"),
    [
        (lambda loop, real, address: loop.sock_connect(real, address), "real socket"),
        (lambda loop, real, address: loop.create_connection(asyncio.Protocol, sock=real), "real socket"),
        (lambda loop, real, address: loop.add_reader(real, print), "real file descriptor"),
        (lambda *_: socket.socket(type=socket.SOCK_RAW), "Unix stream socket"),
        (lambda loop, real, address: asyncio.create_subprocess_exec("true"), "subprocess"),
    ],
)
def test_the_real_network_is_not_reached(attempt, named):
    async def leave(real, address):
        assert await error_of(asyncio.open_connection(*address)) == "ECONNREFUSED"
        assert await error_of(asyncio.to_thread(socket.create_connection, address)) == "ECONNREFUSED"
        with pytest.raises(NotSimulated, match=named):
            await attempt(asyncio.get_running_loop(), real, address)

    with socket.create_server(("127.0.0.1", 0)) as listener, tcp() as real:
        with World(1) as world:
            world.run(leave(real, listener.getsockname()))
        assert select.select([listener], [], [], 0)[0] == []

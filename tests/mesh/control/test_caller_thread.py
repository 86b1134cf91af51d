"""The writes of a blocking client with ``node=`` go from their caller's thread to the control socket."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import dataclass

import pytest

from gossamer import Client, Closed, Duplicate, TryAgain
from gossamer.mesh.control.client import socket_pool
from gossamer.mesh.control.server import client_server
from gossamer.mesh.control.server.pooled_session import PooledServerSession
from gossamer.mesh.control.session import Channel, Kind
from gossamer.mesh.shared_folder import _HOSTS
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from gossamer.mesh.state.replica import sharing
from gossamer.transport.system import local_socket
from tests import inside
from tests.lan.lan import eventually

LOCAL = {"listen": "127.0.0.1:0", "discovery": False}
WAIT_S = 30.0


@dataclass
class Item:
    count: int = 0


def new_client(data):
    return Client(data=data, node=LOCAL, secret="a secret for this test", timeout=WAIT_S)


@pytest.fixture
def client(tmp_path):
    with new_client(tmp_path) as client:
        yield client


@pytest.fixture
def items(client):
    table = client.table("items", Item)
    table["a"] = Item()
    assert table["a"] == Item()
    return table


@contextmanager
def blocked(thread):
    """Keep the event loop of ``thread`` from running."""
    is_blocked = threading.Event()
    may_run = threading.Event()

    def block():
        is_blocked.set()
        may_run.wait(WAIT_S)

    thread.call_later(0, block)
    assert is_blocked.wait(WAIT_S)
    try:
        yield may_run
    finally:
        may_run.set()


def increment(items, id="a"):
    with items.edit(id) as item:
        item.count += 1


def test_writes_and_blocks_do_not_use_the_event_loop(client, items, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("gossamer.transport.system_env.LoopThread.run", None)
        items["b"] = Item(1)
        increment(items, "b")
        items.save("b", Item(3), base=Item(2))
        del items[items.add(Item())]
        with client.transaction():
            increment(items)
            items["c"] = Item(4)
        with pytest.raises(KeyError):
            del items["absent"]
    assert items == {"a": Item(1), "b": Item(3), "c": Item(4)}


def test_the_errors_of_the_node_keep_their_class(client):
    items = client.table("items", Item, unique="count")
    items["a"] = Item(1)
    with pytest.raises(Duplicate):
        items["b"] = Item(1)


@pytest.mark.parametrize("limit", [(socket_pool, "SOCKETS_MAX", 2), (client_server, "POOLED_MAX", 1)])
def test_more_threads_than_sockets_lose_no_write(tmp_path, monkeypatch, limit):
    monkeypatch.setattr(*limit)
    with new_client(tmp_path) as client, ThreadPoolExecutor(6) as threads:
        items = client.table("items", Item)
        items["a"] = Item()

        def write(number):
            increment(items)
            items[str(number)] = Item(number)

        list(threads.map(write, range(36)))
        assert items == {"a": Item(36), **{str(number): Item(number) for number in range(36)}}


def test_threads_that_share_a_block_lose_no_write(client, items):
    with client.transaction(), ThreadPoolExecutor(3) as threads:
        others = [threads.submit(copy_context().run, increment, items) for _ in range(12)]
        for _ in range(12):
            increment(items)
        assert [other.result() for other in others] == [None] * 12
    assert items["a"] == Item(24)


def test_a_caller_with_an_event_loop_of_its_own_can_write(items):
    async def cell():
        increment(items)

    asyncio.run(cell())
    assert items["a"] == Item(1)


def test_a_write_whose_socket_closes_before_the_answer_takes_effect_once(items, monkeypatch):
    end = Channel.end
    lost = []

    def lose_first_answer(channel, kind, value):
        if kind is Kind.END and not lost:
            lost.append(channel)
            channel.session.close()
        end(channel, kind, value)

    monkeypatch.setattr(Channel, "end", lose_first_answer)
    id = items.add(Item(7))
    assert lost
    assert items == {"a": Item(), id: Item(7)}


@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError])
def test_an_interrupted_write_is_not_overtaken_by_the_next(items, monkeypatch, error):
    """A signal handler raises ``error`` in the wait for the answer. The node reads that connection late."""
    data_received = PooledServerSession.data_received
    delayed = []

    def read_first_late(session, data):
        if delayed:
            data_received(session, data)
        else:
            delayed.append(inside.transport_of(session))
            delayed[0].pause_reading()
            asyncio.get_running_loop().call_later(0.3, read_now, session, data)

    def read_now(session, data):
        data_received(session, data)
        delayed[0].resume_reading()

    def interrupt(*_, **__):
        raise error

    monkeypatch.setattr(PooledServerSession, "data_received", read_first_late)
    with monkeypatch.context() as patch, pytest.raises(error):
        patch.setattr(local_socket, "wait_until_ready", interrupt)
        items["a"] = Item(1)
    items["a"] = Item(2)
    eventually(lambda: delayed and delayed[0].is_closing(), WAIT_S)
    assert items["a"] == Item(2)


def test_a_caller_stops_waiting_for_a_stuck_node_when_its_client_ends(tmp_path, monkeypatch):
    is_waiting = threading.Event()
    wait_until_ready = local_socket.wait_until_ready

    def note_wait(*arguments, **options):
        is_waiting.set()
        return wait_until_ready(*arguments, **options)

    with new_client(tmp_path), ThreadPoolExecutor(1) as thread:
        guest = new_client(tmp_path)
        items = guest.__enter__().table("items", Item)
        items["a"] = Item()
        monkeypatch.setattr(local_socket, "wait_until_ready", note_wait)
        with blocked(_HOSTS.get().get()) as may_run:
            write = thread.submit(items.__setitem__, "a", Item(1))
            assert is_waiting.wait(WAIT_S)
            write.add_done_callback(lambda _: may_run.set())
            guest.__exit__(None, None, None)
        assert isinstance(write.exception(WAIT_S), Closed)


def test_the_end_of_a_client_frees_its_turn(tmp_path):
    with new_client(tmp_path) as host, ThreadPoolExecutor(1) as thread:
        items = host.table("items", Item)
        items["a"] = Item()
        guest = new_client(tmp_path).blocking()
        try:
            with pytest.raises(TryAgain), guest.transaction():
                guest.table("items", Item)["a"] = Item(100)
                guest.stop()
                thread.submit(increment, items).result(WAIT_S)
        finally:
            guest.stop()
        assert items["a"] == Item(1)


def test_the_rows_are_published_only_while_somebody_reads_them(items, monkeypatch):
    calls = []

    def note(owner, name):
        method = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *arguments: calls.append(name) or method(*arguments))

    note(sharing.Sharing, "publish")
    note(sharing.Sharing, "share")
    for number in range(2 * sharing.PUBLISHED_WRITES):
        items["a"] = Item(number)
    assert calls == ["publish"] * sharing.PUBLISHED_WRITES
    for number in range(2 * sharing.PUBLISHED_WRITES):
        items["a"] = Item(-number)
        assert items["a"] == Item(-number)
    assert calls.count("share") == 2


def test_an_edit_makes_no_empty_commit(items, monkeypatch):
    commit = SqliteStorage.commit
    sizes = []

    def note_size(storage, puts, deletes=()):
        sizes.append(len(puts) + len(deletes))
        commit(storage, puts, deletes)

    monkeypatch.setattr(SqliteStorage, "commit", note_size)
    for _ in range(20):
        increment(items)
    assert sizes.count(0) < 10  # a turn still waits for the node's other records, such as those of its start

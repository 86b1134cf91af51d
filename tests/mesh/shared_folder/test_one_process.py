"""The arguments, errors and lifetime of ``Client(node=…)``, and its neighbours, within one process."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from gossamer import (
    Agent,
    AnswerLost,
    Client,
    ControlSocket,
    DataOfAnotherMesh,
    MeshUnreachable,
    Node,
    StorageFault,
    StorageInUse,
    TaskContext,
)
from gossamer.sim import World
from tests.lan.lan import NEVER_S, eventually
from tests.mesh.cli.test_commands import gossamer

LOCAL = {"discovery": False, "listen": "127.0.0.1:0"}
SECRET = "a secret for the tests of shared folders"


@dataclass
class Note:
    title: str
    views: int = 0


def shared(data, node=(), **options):
    return Client(data=data, node=LOCAL | dict(node), **{"timeout": NEVER_S, **options})


def first_host(data, **options):
    """A node that serves the directory as another process would, and that the test can end."""
    return Node(data=data, extensions=[ControlSocket], **LOCAL, **options)


@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({"node": True}, ValueError, "needs the directory"),
        ({"node": {"data": "a"}, "data": "a"}, ValueError, "needs the directory"),
        ({"node": True, "data": ""}, ValueError, "data is empty"),
        ({"node": True, "data": "a", "join": "hall"}, ValueError, "bootstrap"),
        ({"node": True, "data": "a", "env": object()}, ValueError, r"world\.host"),
        ({"node": "yes", "data": "a"}, TypeError, "dict with arguments of Node"),
        ({"node": {"botstrap": "hall"}, "data": "a"}, TypeError, "botstrap"),
        ({"node": {"listen": "192.0.2.1:1"}, "data": "a"}, ValueError, "without a secret"),
        ({"node": {"secret": "b"}, "data": "a", "secret": "c"}, ValueError, "secret is given both"),
        ({"node": {"secret_file": "absent"}, "data": "a"}, OSError, "secret file"),
    ],
)
def test_wrong_arguments_raise_at_construction_and_create_nothing(arguments, error, text, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(error, match=text):
        Client(**arguments)
    Client(data="a", node={}).blocking().table("notes", Note)
    Client(data="a", node={}).blocking().stop()
    assert not any(tmp_path.iterdir())


def test_an_error_of_the_start_is_raised_at_once_and_the_next_call_tries_again(tmp_path):
    (tmp_path / "data").write_text("a file")
    client = shared(tmp_path / "data").blocking()
    with pytest.raises(StorageFault, match="cannot be used"):
        client.start()
    (tmp_path / "data").unlink()
    client.table("notes", Note)["a"] = Note("tea")
    client.stop()
    with pytest.raises(DataOfAnotherMesh), shared(tmp_path / "data", mesh="other"):
        pass


async def test_the_node_runs_until_the_last_block_ends(tmp_path):
    one, other = shared(tmp_path), shared(tmp_path / ".." / tmp_path.name)
    async with one:
        node = Node.running(tmp_path)
        async with other, one:
            await other.table("notes", Note).put("a", Note("tea"))
        with one as blocking:
            assert blocking.table("notes", Note) == {"a": Note("tea")}
        assert Node.running(tmp_path) is node
        with pytest.raises(StorageInUse, match=r"Client\(data=…, node=True\)"):
            await Node(data=tmp_path, **LOCAL).start()
    assert Node.running(tmp_path) is None and not (tmp_path / "control.sock").exists()
    async with Node(data=tmp_path, **LOCAL) as node:
        assert node.table("notes", Note) == {"a": Note("tea")}


def test_a_node_that_was_started_outside_of_a_block_outlasts_blocks_and_event_loops(tmp_path):
    client = shared(tmp_path)
    asyncio.run(client.table("notes", Note).put("a", Note("tea")))
    node = Node.running(tmp_path)
    with client:
        pass
    assert asyncio.run(client.table("notes", Note).count()) == 1
    assert Node.running(tmp_path) is node is not None
    asyncio.run(client.stop())
    assert Node.running(tmp_path) is None


@pytest.mark.parametrize("turns", range(0, 60, 6))
async def test_a_cancelled_start_leaves_nothing_running(tmp_path, turns):
    async def use():
        async with shared(tmp_path):
            await asyncio.Future()

    using = asyncio.create_task(use())
    for _ in range(turns):
        await asyncio.sleep(0.0005)
    using.cancel()
    await asyncio.wait([using])
    async with Node(data=tmp_path, **LOCAL):
        pass


def test_an_idle_client_takes_over_with_the_paths_and_arguments_that_it_was_given(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mesh.secret").write_text(SECRET)
    with Node(secret=SECRET, **LOCAL) as member, ExitStack() as host:
        first_id = host.enter_context(first_host("data", secret=SECRET)).id
        with shared("data", {"bootstrap": iter(member.addresses), "secret_file": "mesh.secret"}) as client:
            client.table("notes", Note)["a"] = Note("tea")
            monkeypatch.chdir(tmp_path.parent)
            host.close()
            eventually(lambda: member.table("notes", Note) == {"a": Note("tea")}, NEVER_S)
            assert Node.running(tmp_path / "data").id == first_id


def test_a_client_stays_with_its_directory_although_other_members_would_serve_it(tmp_path):
    with Node("other", secret=SECRET, **LOCAL) as other, ExitStack() as host:
        host.enter_context(first_host(tmp_path, name="own", secret=SECRET, bootstrap=other.addresses))
        with shared(tmp_path, {"name": "own"}, secret=SECRET) as client:
            notes = client.table("notes", Note)
            eventually(lambda: len(client.members()) == 2, NEVER_S)
            host.close()
            assert notes.changed(notes.add(Note("tea")))["title"].member == "own"


def test_a_process_without_the_secret_is_a_client_but_never_the_host(tmp_path):
    with first_host(tmp_path, secret=SECRET):
        notebook = shared(tmp_path, timeout=1).blocking()
        notes = notebook.table("notes", Note)
        eventually(lambda: succeeds(notebook.start), NEVER_S)
    stored = (tmp_path / "state.db").read_bytes()
    with pytest.raises((MeshUnreachable, ValueError), match="a mesh with a secret"):
        eventually(lambda: notes.add(Note("tea")) is None, NEVER_S)
    for options in ({}, {"open": True}):
        with pytest.raises(ValueError, match="a mesh with a secret"), shared(tmp_path, options):
            pass
    assert (tmp_path / "state.db").read_bytes() == stored
    with shared(tmp_path, secret=SECRET):
        eventually(lambda: succeeds(notebook.start), NEVER_S)
        notebook.stop()


def succeeds(call):
    try:
        call()
    except MeshUnreachable:
        return False
    return True


def test_a_client_with_a_secret_refuses_a_host_without_one_and_another_mesh(tmp_path):
    with shared(tmp_path):
        with pytest.raises(ValueError, match="runs without a secret"), shared(tmp_path, secret=SECRET):
            pass
        with pytest.raises(DataOfAnotherMesh), shared(tmp_path, mesh="other"):
            pass


def test_a_node_without_a_socket_is_named_and_its_directory_is_taken_over_later(tmp_path):
    client = shared(tmp_path, timeout=1).blocking()
    with Node(data=tmp_path, **LOCAL):

        def names_the_remedy():
            with pytest.raises(MeshUnreachable) as raised:
                client.start()
            return "ControlSocket" in str(raised.value)

        eventually(names_the_remedy, NEVER_S)
    eventually(lambda: succeeds(client.start), NEVER_S)
    client.stop()


def test_the_first_read_of_a_new_directory_has_what_the_mesh_has_in_any_space(tmp_path):
    with Node(secret=SECRET, **LOCAL) as member:
        member.space("shop").table("notes", Note)["a"] = Note("tea")
        member.space("shop").flush()
        with shared(tmp_path, {"bootstrap": member.addresses}, secret=SECRET) as client:
            assert client.table("notes", Note, space="shop") == {"a": Note("tea")}


def test_edits_of_all_threads_count_and_may_be_nested(tmp_path):
    with shared(tmp_path) as client, ThreadPoolExecutor(3) as pool:
        notes = client.table("notes", Note)
        notes.defaults({"a": Note("a"), "b": Note("b")})

        def view(_):
            with notes.edit("a") as outer, notes.edit("b") as inner:
                outer.views += 1
                inner.views += 1

        list(pool.map(view, range(30)))
        assert [note.views for note in notes.values()] == [30, 30]


def test_an_edit_waits_for_another_one_only_until_the_timeout(tmp_path):
    with shared(tmp_path) as client, ThreadPoolExecutor(1) as pool:
        notes = client.table("notes", Note)
        notes["a"] = Note("a")
        other = shared(tmp_path, timeout=0.05).blocking()
        eventually(lambda: succeeds(other.start), NEVER_S)  # connecting has the same timeout
        impatient = other.table("notes", Note)
        with notes.edit("a"), pytest.raises(TimeoutError, match="another edit"):
            pool.submit(impatient.edit("a").__enter__).result()


def test_live_continues_across_a_takeover_and_a_watch_raises(tmp_path):
    with ExitStack() as host:
        host.enter_context(first_host(tmp_path))
        with shared(tmp_path) as client:
            notes = client.table("notes", Note)
            counts, changes = client.live("SELECT count(*) AS n FROM notes"), notes.watch()
            assert next(counts) == [{"n": 0}]
            writer = threading.Thread(target=lambda: (host.close(), notes.add(Note("tea"))))
            writer.start()
            assert next(counts) == [{"n": 1}]
            writer.join()
            with pytest.raises(AnswerLost):
                next(changes)


def test_tasks_locks_keys_and_blobs_outlast_a_takeover(tmp_path):
    agent = Agent("press")

    @agent.task("report")
    async def report(ctx: TaskContext) -> str:
        return await ctx.ask("Which topic?")

    with ExitStack() as host:
        first = host.enter_context(first_host(tmp_path, secret=SECRET))
        first.voters.found(first.id)
        worker = Node(secret=SECRET, bootstrap=first.addresses, keeper=False, **LOCAL)
        with worker as working, shared(tmp_path, {"bootstrap": working.addresses}, secret=SECRET) as client:
            working.add(agent)
            blob = client.blobs.put(b"tea" * 100_000)
            task = client.submit("report", {})
            eventually(lambda: task.refresh().state == "waiting_input", NEVER_S)
            with client.lock("printer", ttl=NEVER_S) as lease:
                client.kv("settings").put("key", 1)
                host.close()
                assert client.kv("settings").get("key") == 1
                lease.check()
            task.answer("tea")
            assert task.result() == "tea"
            assert client.blobs.get(blob) == b"tea" * 100_000


async def test_a_compaction_erases_the_records_in_receipts(tmp_path):
    async with shared(tmp_path) as client, shared(tmp_path) as other:
        notes = client.table("notes", Note)
        await notes.put("a", Note("confidential"))
        await notes.save("a", Note("confidential", 1), base=Note("confidential"))
        await other.table("notes", Note).delete("a")
        assert await gossamer("compact", "--data", str(tmp_path)) == 0
        files = [path for path in tmp_path.rglob("*") if path.is_file()]
        assert [path for path in files if b"confidential" in path.read_bytes()] == []


APP = """
import socket
import time
from dataclasses import dataclass

from gossamer import Client

@dataclass
class Start:
    host: str

starts = Client(data="data", node=True, secret="a secret for a world").blocking().table("starts", Start)

def main():
    starts.defaults({"seen": Start("")})
    starts.add(Start(socket.gethostname()))
    while True:
        with starts.edit("seen") as seen:
            pass
        time.sleep(1)
"""


def test_an_app_runs_in_the_simulator_and_repeats_its_trace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "starts_app.py").write_text(APP)

    def run():
        with World(seed=1) as world:
            hosts = [world.host(name, "starts_app:main") for name in ("ann", "bob")]
            world.run_for(5)
            hosts[0].crash(disk="kept")
            hosts[0].restart()
            world.run_for(15)
            for host in hosts:
                starts = host.node.space().get("starts").values()
                assert sorted(start["host"] for start in starts) == [
                    "",
                    "ann",
                    "ann",
                    "bob",
                ]
            return world.trace.digest()

    assert run() == run()
    assert not (tmp_path / "data").exists()

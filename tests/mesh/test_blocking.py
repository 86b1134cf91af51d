"""``with Node(…)``: a program without asyncio has the same node, and every call returns when it is done."""

from __future__ import annotations

import asyncio
import copy
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from gossamer import Misuse, Node
from gossamer.crdt import InvalidValue
from gossamer.crdt.types.add_wins_set import SetStore
from gossamer.mesh.base.errors import Closed, UnknownMember
from tests.crdt.test_builtin_interfaces import OURS, WORDS, made, outcome


def quiet(name: str, **more: Any) -> Node:
    """A node on loopback that looks for nobody by itself."""
    return Node(name, secret="a secret", listen="127.0.0.1:0", discovery=False, **more)


def test_two_nodes_in_one_program_without_a_loop() -> None:
    with quiet("ann") as ann, quiet("ben", bootstrap=ann.addresses) as ben:

        @ann.on("double")
        def double(request: Any) -> int:
            ann.counter("asked").increment()  # on the node's own thread: no wait for itself
            return 2 * int(request.body)

        @ann.on("ask back")
        async def ask_back(request: Any) -> Any:
            return await ann.request(request.sender, "name", timeout=60)

        @ben.on("name")
        def name(request: Any) -> str:
            return "ben"

        assert {each.name for each in ben.wait_for_members(2, timeout=60)} == {"ann", "ben"}
        assert ben.request("ann", "double", 21, timeout=60) == 42
        assert ben.request("ann", "ask back", timeout=60) == "ben"
        ben.map("lights")["hall"] = "on"
        ben.space("main").confirm("all", timeout=60)
        lights = ann.map("lights")
        assert (lights["hall"], list(lights), len(lights), "hall" in lights) == ("on", ["hall"], 1, True)
        assert not ann.flag("alarm")
        with pytest.raises(UnknownMember):
            ben.request("carl", "double")


def test_handles_are_used_as_pythons_own_here_too() -> None:
    """Python looks for operators in the type of a thing, and here that is not the handle's."""
    with quiet("ann") as ann, quiet("ben") as ben:
        for at, (kind, words) in enumerate(WORDS):
            theirs = OURS[kind][1]
            expected = outcome(words, theirs.copy() if hasattr(theirs, "copy") else theirs)
            assert outcome(words, made(kind, ann.map(f"{at}"))) == expected, f"{kind}: {words}"
        tags, others = ann.set("tags"), ben.set("tags")
        tags.update("ab")
        others.update("bc")
        assert tags | others == {*"abc"} and tags & others == {"b"} and tags != others and not tags <= others
        tags |= others
        others |= tags
        assert tags == others == ann.set("tags") == {*"abc"} and {tags: 1}[ann.set("tags")] == 1
        ann.map("m").update(ben.map("m"), tags=others.value)
        assert ann.map("m") == {"tags": [*"abc"]} and ann.space("main") != ben.space("main")
        with pytest.raises(InvalidValue, match=r"cannot store a handle"):
            ann.register("r").set([tags])


def test_several_writes_are_one_change_and_any_thread_may_write() -> None:
    with quiet("ann") as node:

        def both(ann: Node) -> None:
            with ann.space("main").transaction():
                ann.counter("a").increment()
                ann.counter("b").increment()

        node.run(both)
        assert list(node.space("main").clock.values()) == [2]
        threads = [threading.Thread(target=node.counter("a").increment) for _ in range(8)]
        for each in threads:
            each.start()
        for each in threads:
            each.join()
        assert node.counter("a").value == 9


def test_a_transaction_is_one_change_or_none_and_other_threads_wait_for_it() -> None:
    with quiet("ann") as node:
        space, a, b = node.space("main"), node.counter("a"), node.counter("b")
        other = threading.Thread(target=a.increment, args=(100,))
        with pytest.raises(KeyError), space.transaction():
            other.start()
            a.increment()
            b.increment()
            assert (a.value, b.value) == (1, 1)
            raise KeyError
        other.join()
        assert (a.value, b.value) == (100, 0)
        with space.transaction():
            b.increment()
            with pytest.raises(Misuse, match=r"inside.*transaction"):
                space.flush()
        space.flush()
        assert b.value == 1


def test_a_callback_can_write_through_the_blocking_node() -> None:
    with quiet("ann") as node:
        copies = node.space().watch("copy")
        listener = node.space().on_change(lambda change: node.register("copy").set([change.new, change.member]), "n")
        node.counter("n").increment()
        assert next(copies).value == [1, "ann"]
        listener.cancel()


async def test_a_callback_can_stop_its_node() -> None:
    stopped = asyncio.Event()

    async def stop(change: object) -> None:
        await node.stop()
        stopped.set()

    async with quiet("ann") as node:
        node.space().on_change(stop, "quit")
        node.flag("quit").enable()
        await asyncio.wait_for(stopped.wait(), 60)


def test_transactions_nest() -> None:
    with quiet("ann") as node:
        space = node.space()
        watch = space.watch()
        with space.transaction():
            with space.transaction():
                space.counter("n").increment(1)
            with pytest.raises(KeyError), space.transaction():
                space.counter("n").increment(10)
                raise KeyError
            space.counter("n").increment(100)
        assert [event.value for event in watch.take_all()] == [101]


def test_the_large_value_of_an_event_is_read_on_the_nodes_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    readers: set[str] = set()
    read = SetStore.value
    monkeypatch.setattr(SetStore, "value", lambda *it: readers.add(threading.current_thread().name) or read(*it))
    with quiet("ann") as node:
        node.set("s").update(range(1000))
        changes = node.space("main").watch("s")
        node.set("s").add(-1)
        first = next(changes)
        node.set("s").add(-2)
        (second,) = changes.take_all()
        readers.clear()
        assert len(first.value) == 1002 and readers == {"gossamer"}
    assert len(second.value) == 1002


def test_an_iterator_inside_a_call_and_a_copy_are_refused_with_a_remedy() -> None:
    with Node(listen="127.0.0.1:0", discovery=False) as node:
        node.store("s").put("k", 1)
        with pytest.raises(Misuse, match="pass list"):
            node.list("l").extend(key for key, _ in node.store("s").scan())
        with pytest.raises(TypeError, match="plain values"):
            copy.copy(node.map("m"))


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_call_that_a_plain_handler_drops_is_logged_and_one_that_it_returns_is_made(caplog) -> None:
    with Node("a", listen="127.0.0.1:0", discovery=False) as node:
        node.on("echo")(lambda request: request.body)
        node.on("returns")(lambda _: node.request("a", "echo", 7))
        node.on("drops")(lambda _: [node.request("a", "echo", 7), 0][1])
        assert node.request("a", "returns") == 7 and "not carried out" not in caplog.text
        assert node.request("a", "drops") == 0 and "request() was not carried out" in caplog.text


def test_a_call_that_still_waits_when_the_block_ends_raises_closed() -> None:
    waiting = threading.Event()

    async def wait_for_ever(_: Node) -> None:
        waiting.set()
        await asyncio.Event().wait()

    with ThreadPoolExecutor(1) as pool:
        with Node(listen="127.0.0.1:0", discovery=False) as node:
            call = pool.submit(node.run, wait_for_ever)
            assert waiting.wait(60)
        assert isinstance(call.exception(60), Closed)


def test_calls_that_meet_the_end_of_a_block_raise_closed() -> None:
    """One that reached the loop just before it stopped was never answered."""
    has_begun = threading.Semaphore(0)

    def poll() -> None:
        has_begun.release()
        while True:
            node.run(lambda _: None)

    with ThreadPoolExecutor(4) as pool:
        with Node(listen="127.0.0.1:0", discovery=False) as node:
            polls = [pool.submit(poll) for _ in range(4)]
            for _ in polls:
                has_begun.acquire()
        assert all(isinstance(done.exception(60), Closed) for done in polls)


def test_a_block_may_end_after_the_node() -> None:
    with ExitStack() as later:
        with quiet("ann") as node:
            messages = later.enter_context(node.subscribe("news"))
        assert list(messages) == [] and "stopped" in repr(messages)


def test_what_is_read_in_another_thread_ends_with_the_node() -> None:
    seen: list[Any] = []
    has_two = threading.Event()
    with quiet("ann") as node:
        changes = node.space("main").watch("n")

        def read() -> None:
            for change in changes:
                seen.append(change.value)
                if len(seen) == 2:
                    has_two.set()

        reader = threading.Thread(target=read)
        reader.start()
        node.counter("n").increment()
        node.counter("n").increment()
        assert has_two.wait(60)
    reader.join(60)
    assert seen == [1, 2] and not reader.is_alive()
    assert next(iter(changes), None) is None
    with pytest.raises(Closed):
        node.members()


def test_a_start_that_fails_leaves_no_thread() -> None:
    before = set(threading.enumerate())
    with quiet("ann") as node:
        taken = Node("ben", secret="a secret", listen=node.addresses[0], discovery=False)
        with pytest.raises(OSError, match="free port"), taken:
            pass
    assert set(threading.enumerate()) <= before


PROGRAM = """
import asyncio, atexit, os, sys
from contextlib import ExitStack
from gossamer import Node

def told_in_a_fork(use):
    if not (child := os.fork()):
        try:
            use()
        except Exception as wrong:
            os._exit(0 if "fork" in str(wrong) else 1)
        os._exit(2)
    assert os.waitpid(child, 0)[1] == 0

async def main():
    async with Node("ben", listen="127.0.0.1:0", discovery=False) as ben:
        counter = ben.counter("n")
        told_in_a_fork(counter.increment)
        told_in_a_fork(ben.members)

asyncio.run(main())
node = ExitStack().enter_context(Node("ann", data=sys.argv[1], listen="127.0.0.1:0", discovery=False))
told_in_a_fork(lambda: node.counter("n").increment())
atexit.register(node.stop)  # of no use, and no harm
node.run(lambda ann: [ann.counter("n").increment() for _ in range(1000)])
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="the system has no fork")
def test_a_program_that_just_ends_keeps_what_it_wrote_and_a_fork_of_it_is_told(tmp_path: Path) -> None:
    """A fork (gunicorn --preload, a pool of processes) waited for ever; so did whoever stopped the node by atexit."""
    command = [
        sys.executable,
        "-W",
        "ignore::DeprecationWarning",
        "-c",
        PROGRAM,
        str(tmp_path),
    ]  # Python warns of forks
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    with Node("ann", data=tmp_path, listen="127.0.0.1:0", discovery=False) as node:
        assert node.counter("n").value == 1000
        assert {"run", "counter", "members"} <= set(dir(node)) and "one node" in str(node.send.__doc__)
    node.stop()


THREADS = """
import asyncio, threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from gossamer import Node

node = ExitStack().enter_context(Node("ann", listen="127.0.0.1:0", discovery=False))
idle_pool = ThreadPoolExecutor()
idle_pool.submit(int)
changes = node.space().watch()
has_seen = threading.Event()

def watch():
    for change in changes:
        print(change.value)
        has_seen.set()
    print("ended")

def serve():
    threading.main_thread().join()
    node.counter("n").increment(node.run(lambda _: asyncio.to_thread(int, "7")))
    has_seen.wait()

threading.Thread(target=watch).start()
threading.Thread(target=serve).start()
"""


def test_a_node_runs_until_only_watching_threads_are_left() -> None:
    done = subprocess.run([sys.executable, "-c", THREADS], capture_output=True, text=True, timeout=60)
    assert (done.stdout, done.stderr) == ("7\nended\n", "")

"""Large state never holds the event loop: what is as slow as a space is large happens on threads."""

import asyncio
import threading

import pytest

from gossamer import Node, NodeConfig
from gossamer.crdt import Document, fold
from gossamer.crdt.engine import snapshot as snapshots
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.state.disk.journal import Journal
from gossamer.mesh.state.replica.joining import new_document
from gossamer.mesh.state.replica.joining.rebuilding import rebuild
from gossamer.mesh.state.replica.model.actions import RunOnThread
from gossamer.mesh.state.replica.model.state import BaseLock
from gossamer.transport.base import SECOND
from tests import inside
from tests.mesh.state.harness import Peer, Table, frames_of, pair

KEYS = 4000
COMPACTING = NodeConfig(state=StateConfig(fold_frames=8, fold_bytes=2048, durable_every_s=0.2))


async def until(condition, timeout=30.0):
    async with asyncio.timeout(timeout):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


def test_a_large_space_is_read_joined_and_read_again_away_from_the_loop(tmp_path, monkeypatch):
    """A restart loads it, a newcomer joins it, and a fork has it read again; the event loop does none of it."""
    on_loop = []
    thaw = snapshots.Snapshot.thaw

    def noted(self, *args):
        if threading.current_thread() is threading.main_thread() and len(self.tree) > 50_000:
            on_loop.append(len(self.tree))
        return thaw(self, *args)

    async def fill():
        async with Node("one", data=str(tmp_path / "one"), discovery=False, config=COMPACTING) as one:
            space = one.space("large")
            for first in range(0, KEYS, 100):
                with space.transaction():
                    for key in range(first, first + 100):
                        space.register(f"key {key}").set("x" * 40)
                await space.flush()
            replica = inside.replicas(inside.spaces(one))["large"]
            await until(lambda: replica.state.base.size > 100_000)  # what is above is not worth a compaction

    async def restart_and_join():
        async with Node("one", data=str(tmp_path / "one"), discovery=False, config=COMPACTING) as one:
            assert len(one.space("large").value) == KEYS
            replica = inside.replicas(inside.spaces(one))["large"]
            replica.perform(rebuild(replica.state))
            assert replica.state.rebuild.is_stale
            await until(lambda: not replica.state.rebuild.is_stale)
            assert len(one.space("large").value) == KEYS
            async with Node("two", discovery=False, bootstrap=one.addresses) as two:
                space = two.space("large")
                events = space.watch()
                space.counter("own").increment()
                await until(lambda: len(space.value) == KEYS + 1)
                seen = set()
                async for event in events:
                    seen.add(event.key)
                    if len(seen) == KEYS + 1:
                        break

    asyncio.run(fill())
    monkeypatch.setattr(snapshots.Snapshot, "thaw", noted)
    asyncio.run(restart_and_join())
    assert not on_loop


def compacted() -> tuple[Table, Peer, Peer]:
    """A peer that has compacted its logs, and a newcomer that joins the snapshot away from the loop, however small."""
    table, a, _ = pair(fold_frames=2, fold_bytes=1, durable_every_s=0.1)
    for number in range(12):
        a.space().counter("n").increment()
        a.space().register(f"key {number}").set(number)
        table.env.run_for(0.2)
    assert inside.replicas(a.spaces)["main"].state.base.size
    new = Peer(table, "new", join_inline_bytes=0)
    table.link_all()
    return table, a, new


def test_what_is_written_while_a_snapshot_is_joined_is_kept(monkeypatch):
    table, a, new = compacted()
    new.space().counter("n").increment(100)
    acquire, begun = BaseLock.acquire, []

    def and_write(self):
        acquire(self)
        if self is inside.replicas(new.spaces)["main"].state.base.lock:
            begun.append(self)
            new.space().counter("n").increment(100)
            new.space().set("written").add("meanwhile")

    monkeypatch.setattr(BaseLock, "acquire", and_write)
    table.repair()
    table.repair()
    assert begun
    assert new.space().value["n"] == 112 + 100 * len(begun)
    assert new.space().value["written"] == ["meanwhile"]
    assert a.space().digest() == new.space().digest()


def test_a_large_join_that_fails_holds_no_compaction_and_is_done_again(monkeypatch):
    """What was applied meanwhile is added away from the loop, and that went wrong."""
    table, a, new = compacted()
    monkeypatch.setattr(new_document, "TAIL_OPERATIONS", -1)
    caught_up, broken = new_document.Replay.run, []

    def fails_once(self, logs, *more):
        if getattr(self, "has_run", False) and not broken:
            broken.append(self)
            raise MemoryError
        self.has_run = True
        return caught_up(self, logs, *more)

    monkeypatch.setattr(new_document.Replay, "run", fails_once)
    with pytest.raises(MemoryError):
        table.repair()
    base = inside.replicas(new.spaces)["main"].state.base
    assert broken and not base.lock.is_held
    monkeypatch.setattr(new_document, "TAIL_OPERATIONS", 1024)
    table.repair()
    assert new.space().value == a.space().value
    table.env.run_for(5.0)
    new.space().counter("n").increment()
    table.env.run_for(5.0)
    assert base.size


@pytest.mark.parametrize(("frames", "is_aside"), [(20, False), (200, True)])
def test_many_small_frames_are_put_on_a_new_document_away_from_the_loop(frames, is_aside):
    _, a, _ = pair()
    a.space()
    state = inside.replicas(a.spaces)["main"].state
    new = new_document.NewDocument(state)
    new.read(state.disk)
    frames_of(a, frames)
    worked = [action.function() for action in new_document.catch_up(state, new) if isinstance(action, RunOnThread)]
    assert (bool(worked), new.replay.document.value) == (is_aside, {"n": frames})


def test_watchers_get_what_a_snapshot_brought():
    table, a, new = compacted()
    watch = new.space().watch()
    table.repair()
    table.repair()
    assert new.space().value == a.space().value
    assert {event.key: event.value for event in watch.take_all()} == a.space().value


def test_watchers_of_single_keys_have_only_these_compared(monkeypatch):
    table, _, new = compacted()
    differences, asked = Document.differences, []
    monkeypatch.setattr(Document, "differences", lambda *given: asked.append([*given[2]]) or differences(*given))
    watches = [new.space().watch(key) for key in ("n", "n", "never")]
    table.repair()
    table.repair()
    assert asked and all(keys == ["n", "never"] for keys in asked)
    assert [fold({}, watch.take_all()) for watch in watches] == [{"n": 12}, {"n": 12}, {}]


def told_slowly(monkeypatch):
    """A newcomer has joined a snapshot, and its watcher is told of one key in a hundred seconds."""
    table, a, new = compacted()
    monkeypatch.setattr(new_document, "COMPARE_STEPS", 1)
    monkeypatch.setattr(Journal, "give_way_ns", lambda journal, began_ns: 100 * SECOND)
    watch = new.space().watch()
    table.repair()
    table.repair()
    return table, a, new, watch


def test_telling_watchers_pauses_after_a_turn_as_long_as_the_journal_asks(monkeypatch):
    table, a, new, watch = told_slowly(monkeypatch)
    assert new.space().value == a.space().value
    early = watch.take_all()
    table.env.run_for(10_000.0)
    late = watch.take_all()
    assert late and {event.key for event in early + late} == set(a.space().value)


@pytest.mark.parametrize("told_s", [0, 250, 450, 650, 1050, 1450])
def test_watchers_miss_nothing_when_a_document_is_replaced_while_they_are_told_of_the_one_before(monkeypatch, told_s):
    """The second comparison is quick, so it overtakes the first, and then its old document is released."""
    table, a, new, watch = told_slowly(monkeypatch)
    table.env.run_for(told_s)
    monkeypatch.setattr(new_document, "COMPARE_STEPS", 1000)
    replica = inside.replicas(new.spaces)["main"]
    replica.perform(rebuild(replica.state))
    table.env.run_for(1.0)
    new.space().register("key 9").set("newer")
    table.env.run_for(10_000.0)
    assert fold({}, watch.take_all()) == new.space().value == {**a.space().value, "key 9": "newer"}


@pytest.mark.parametrize("kind", ["set", "list", "text", "map"])
def test_an_event_that_is_read_after_its_document_was_released_has_its_value(kind):
    writer, doc = Document("a"), Document("b")
    for number in range(300):
        {
            "set": lambda each: writer.map("top").set("k").add(each),
            "list": lambda each: writer.map("top").list("k").append(each),
            "text": lambda each: writer.map("top").text("k").append(str(each)),
            "map": lambda each: writer.map("top").update({str(each): each}),
        }[kind](number)
    events = doc.join(writer.snapshot()) if kind == "map" else doc.apply(writer.changes_since({}))
    assert doc.release() and not inside.root(doc).children
    assert fold({}, events) == writer.value


def test_events_that_hold_objects_of_a_replaced_document_keep_their_values():
    table, _, new = compacted()
    table.repair()
    table.repair()
    watch = new.space().watch()
    new.space().text("long").append("x" * 1000)
    replica = inside.replicas(new.spaces)["main"]
    replica.perform(rebuild(replica.state))
    table.env.run_for(2.5)
    assert fold({}, watch.take_all()) == {"long": "x" * 1000}


def test_differences_are_what_another_document_shows_anew():
    old, new = Document("a"), Document("b")
    old.register("same").set(1)
    old.register("gone").set(1)
    new.join(old.snapshot())
    new.delete("gone")
    new.counter("n").increment()
    new.map("m").set("x").add(1)
    found = [event for event in new.differences(old) if event is not None]
    assert sorted((event.key, event.value) for event in found if event.key != "gone") == [("m", {"x": [1]}), ("n", 1)]
    assert [event.present for event in found if event.key == "gone"] == [False]
    assert not any(new.differences(new))


def test_released_documents_are_empty():
    doc = Document("a")
    doc.map("m").map("n").register("x").set(1)
    doc.register("r").set(1)
    root = inside.root(doc)
    doc.release()
    assert not root.children


@pytest.mark.parametrize("is_replaced", [False, True])
def test_garbage_of_a_large_space_is_collected_in_many_turns_while_writes_go_on(monkeypatch, is_replaced):
    monkeypatch.setattr("gossamer.crdt.engine.garbage.STEP_WORK", 1)
    monkeypatch.setattr(Journal, "give_way_ns", lambda journal, began_ns: SECOND)
    table, *peers = pair(gc_interval_s=5.0)
    for number in range(8):
        peers[0].space().counter(f"key {number}").increment()
        peers[0].space().delete(f"key {number}")
    peers[1].space()
    replicas, busy = [inside.replicas(each.spaces)["main"] for each in peers], 0
    for _ in range(120):
        peers[1].space().counter("n").increment()
        table.env.run_for(1.0)
        busy += any(each.state.admission.is_collecting for each in replicas)
        if is_replaced and busy == 3:
            for each in replicas:
                each.perform(rebuild(each.state))
    table.repair()
    assert busy > 10
    assert peers[0].space().digest() == peers[1].space().digest()
    assert peers[0].space().value == {"n": 120}
    assert not any(each["removed"] for replica in replicas for each in replica.doc.stats()["keys"].values())

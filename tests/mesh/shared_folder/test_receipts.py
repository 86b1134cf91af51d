"""A client's write takes effect once, whenever its node ends. The node is on another simulated machine, so that the
client outlives it."""

import asyncio
from dataclasses import dataclass, replace
from random import Random
from typing import Annotated

import pytest

from gossamer import AnswerLost, Client, Counter, Text
from gossamer.mesh.control.client.local_node import Admission
from gossamer.mesh.control.session import Channel, Kind
from gossamer.mesh.shared_folder import SharedFolder
from gossamer.mesh.state import receipts
from gossamer.mesh.state.base import records
from gossamer.sim import World
from tests import inside
from tests.mesh.extensions.tasks.support import start

SEEDS = [*range(3), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 200))]


@dataclass
class Entry:
    label: str
    count: Annotated[int, Counter] = 0
    text: Annotated[str, Text] = ""


class App:
    """A member, and a client for which that is the node of its directory."""

    def __init__(self, world, monkeypatch, members=1):
        self.world = world
        self.member, *self.others = start(world, members, lambda agent: None)
        node = self.member.node
        admission = Admission(inside.runtime(node).mesh, node.addresses, str(node.id))

        async def find(folder, env):
            return admission

        async def create():
            return Client(data="unused", node=True, timeout=3600)

        monkeypatch.setattr(SharedFolder, "find", find)
        self.host = world.host("app")
        self.client = self.run(create())
        self.entries = self.client.table("entries", Entry)

    def run(self, work):
        return self.world.run_in(self.host, work)

    def begin(self, work):
        async def begin():
            return asyncio.ensure_future(work)

        return self.run(begin())

    def stored_receipts(self):
        storage = inside.runtime(self.member.node).storage
        return dict(storage.scan(records.HINTS, receipts.PREFIX, records.after_prefix(receipts.PREFIX)))


async def write(app, name, rng, ledger):
    """Make writes whose repetition would show, in their result or in the table."""
    entries = app.entries
    for number in range(20):
        label = f"{name}/{number}"
        text = "x" * rng.choice([0, 0, 70_000])  # more than a frame, which is signed before the write returns
        match rng.choice(["add", "save", "batch", "delete", "expire"]):
            case "add":
                ledger[await entries.add(Entry(label, text=text))] = Entry(label, text=text)
            case "save":
                change = await entries.save("total", Entry("total", 1), base=Entry("total"))
                assert change.new.count == change.old.count + 1
                ledger["total"].count += 1
            case "batch":
                async with app.client.batch() as batch:
                    batch.put(entries, label, Entry(label, text=text))
                    batch.save(entries, "total", Entry("total", 1), base=Entry("total"))
                ledger[label] = Entry(label, text=text)
                ledger["total"].count += 1
            case "delete":
                await entries.put(label, Entry(label))
                await entries.delete(label)  # a repetition raises KeyError
            case "expire":
                log = app.client.table(label, Entry)
                await log.update({str(id): Entry(label) for id in range(7)})
                assert await log.expire(before="x") == 7


@pytest.mark.parametrize("seed", SEEDS)
def test_no_write_is_lost_or_doubled_and_none_raises_whenever_the_node_ends(seed, monkeypatch):
    monkeypatch.setattr("gossamer.mesh.control.requests.table_requests.EXPIRED_IN_ONE_TURN", 2)
    rng = Random(seed)
    with World(seed=seed) as world:
        app = App(world, monkeypatch)
        ledger = {"total": Entry("total")}
        app.run(app.entries.put("total", replace(ledger["total"])))
        writers = [app.begin(write(app, name, Random(rng.random()), ledger)) for name in "abc"]
        faults = 0
        while not all(writer.done() for writer in writers):
            received = app.member.node.space().clock
            world.run_until(lambda old=received: app.member.node.space().clock != old or all(map(is_done, writers)))
            world.run_for(rng.expovariate(1 / 0.004))
            fault = rng.choice(["kill", "crash", "stop", "reset"])
            if fault == "reset":
                world.reset_connections(app.member, app.host)
            else:
                getattr(app.member, fault)()
                app.member.restart()
            faults += 1
        assert [writer.result() for writer in writers] == [None] * 3
        assert faults >= 2
        assert dict(app.member.node.table("entries", Entry)) == ledger
        assert len(app.stored_receipts()) <= len(writers)


@pytest.mark.parametrize("seed", range(6))
def test_a_power_cut_never_separates_a_first_write_from_its_receipt(seed, monkeypatch):
    """That commit only adds records, and the simulated disk may tear such a one."""
    with World(seed=seed) as world:
        app = App(world, monkeypatch)
        app.run(app.entries.get("unknown"))
        world.run_for(5)
        adding = app.begin(app.entries.add(Entry("only")))
        while not (len(app.member.node.table("entries", Entry)) and app.member.process.offloaded):
            world.run_for(0.0001)
        app.member.crash("torn")
        app.member.restart()
        world.run_until(adding.done)
        assert dict(app.member.node.table("entries", Entry)) == {adding.result(): Entry("only")}


def is_done(future):
    return future.done()


@pytest.mark.parametrize("size", [0, 70_000])
def test_no_commit_has_a_write_without_its_receipt(world, monkeypatch, size):
    app = App(world, monkeypatch)
    app.run(app.entries.put("first", Entry("first")))
    world.run_for(1)
    storage = inside.runtime(app.member.node).storage
    commit = storage.commit
    commits = []

    def noting_tables(puts, deletes=()):
        commits.append({"receipt" if key.startswith(receipts.PREFIX) else table for table, key, _ in puts})
        commit(puts, deletes)

    monkeypatch.setattr(type(storage), "commit", staticmethod(noting_tables))
    app.run(app.entries.add(Entry("large", text="x" * size)))
    assert [{"receipt"} <= tables for tables in commits if records.FRAMES in tables] == [True]


@pytest.mark.parametrize(("minutes", "is_answered"), [(9, True), (12, False)])
def test_a_receipt_lasts_ten_minutes_and_a_later_retry_raises(world, monkeypatch, minutes, is_answered):
    app = App(world, monkeypatch)
    app.run(app.entries.count())
    end = Channel.end
    with monkeypatch.context() as patch:
        patch.setattr(Channel, "end", lambda *message: None if message[1] is Kind.END else end(*message))
        write = app.begin(app.entries.add(Entry("unanswered")))
        world.run_for(1)
    with app.host.pause():
        world.run_for(60 * minutes)
        app.member.kill()
        app.member.restart()
        assert len(app.stored_receipts()) == is_answered
    world.run_until(write.done)
    (id,) = app.member.node.table("entries", Entry)
    assert write.result() == id if is_answered else isinstance(write.exception(), AnswerLost)


def test_receipts_stay_within_their_size(world, monkeypatch):
    monkeypatch.setattr(receipts, "BYTES_MAX", 20_000)
    app = App(world, monkeypatch)
    base = Entry("large", text="x" * 1000)
    app.run(app.entries.put("large", base))

    async def save_at_once():
        await asyncio.gather(*(app.entries.save("large", replace(base, count=1), base=base) for _ in range(100)))

    app.run(save_at_once())
    world.run_for(1)
    assert app.run(app.entries.get("large")).count == 100
    assert 0 < sum(map(len, app.stored_receipts().values())) <= 20_000


def test_a_write_that_the_disk_has_refused_leaves_no_receipt(world, monkeypatch):
    app = App(world, monkeypatch)
    app.run(app.entries.count())
    with monkeypatch.context() as patch, app.member.failing_disk():
        patch.setattr(Channel, "end", lambda *message: None)
        write = app.begin(app.entries.add(Entry("refused at first")))
        world.run_for(1)
    world.run_for(30)
    world.reset_connections(app.member, app.host)
    world.run_until(write.done)
    assert list(app.member.node.table("entries", Entry)) == [write.result()]


@pytest.mark.parametrize("seed", SEEDS)
def test_after_a_takeover_a_write_does_not_wait_for_the_mesh_but_the_stop_does(seed, monkeypatch):
    with World(seed=seed) as world:
        app = App(world, monkeypatch, members=2)
        (other,) = app.others
        app.run(app.entries.put("before", Entry("before")))
        world.run_for(1)
        with world.clog(app.member, other):
            app.member.kill()
            app.member.restart()
            app.run(app.entries.put("after", Entry("after")))
            assert app.member.node.join_state == "searching"
        app.member.stop()
        assert list(other.node.table("entries", Entry)) == ["after", "before"]

"""Disks that commit only when the test says so: no node says or assumes that more is stored than a restart finds."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from itertools import product
from random import Random

import pytest

from gossamer.mesh.base.errors import SpaceReadOnly
from gossamer.mesh.base.messages import ConfirmAsk, Durable, DurableAsk
from gossamer.mesh.base.wire import decode
from gossamer.mesh.protocol.facts import LogForked
from gossamer.transport.base import Thread
from gossamer.transport.frame import parse
from gossamer.transport.identity import Origin
from tests import inside
from tests.mesh.state.harness import Disk, Peer, Table, frames_of, slot_of

CONFIG = {"fold_frames": 4, "durable_every_s": 0.1, "durable_slow_s": 0.4, "retry_min_s": 0.05, "retry_max_s": 0.1}


class Host:
    """A node through its restarts. While ``is_slow``, its commits wait for ``commit``."""

    def __init__(self, table, name, **config):
        self.table, self.name, self.config = table, name, config
        self.disk = Disk()
        self.is_slow = False
        self._found = (-1, None)
        self.start()

    def start(self):
        self.jobs = deque()
        self.peer = peer = Peer(self.table, self.name, self.disk, **self.config)
        offload = peer.env.offload

        def delayed(work, done, thread=Thread.SHORT):
            if thread is Thread.DISK and (self.is_slow or self.jobs):
                self.jobs.append(lambda: offload(work, done, thread))
            else:
                offload(work, done, thread)

        peer.env.offload = delayed

    def commit(self):
        if self.jobs:
            self.jobs.popleft()()

    def speed_up(self):
        self.is_slow = False
        while self.jobs:
            self.commit()

    def found(self):
        """The keys, and the end of each log, that a restart would find now."""
        if self._found[0] != self.disk.commits:
            twin = Peer(Table(), self.name, self.disk.copy())
            keys = set(twin.space().value)
            self._found = self.disk.commits, (keys, Counter({a: end for _, a, _, end in twin.spaces.logs.ranges()}))
        return self._found[1]


class Watched(Table):
    """Compares each report, and each frame that its writer sends, with the sender's disk."""

    def __init__(self, seed, names, **config):
        super().__init__(seed)
        self.hosts = [Host(self, name, **config) for name in names]
        self.link_all()
        self.env.run_for(0.01)

    def carry(self, source, target, raw):
        (host,) = (each for each in self.hosts if each.peer.id == source)
        if raw[:1] == b"\x01":
            frame = parse(raw)
            assert frame.origin.node != source or frame.last <= host.found()[1][str(frame.origin)]
        elif isinstance(message := decode(source, raw), Durable | DurableAsk):
            for entry in message.entries:
                assert entry.seq <= host.found()[1][str(Origin(entry.origin))], "reported before it was stored"
        super().carry(source, target, raw)


async def turn(table, seconds):
    for _ in range(2):
        for _ in range(4):
            await asyncio.sleep(0)
        table.env.run_for(seconds / 2)
    for _ in range(4):
        await asyncio.sleep(0)


def test_a_write_is_not_confirmed_by_the_answer_for_the_write_before_it():
    async def story():
        table = Watched(0, "ab")
        a, b = table.hosts
        b.is_slow = True
        calls = []
        for key in "xy":
            a.peer.space().register(key).set(1)
            calls.append(asyncio.ensure_future(a.peer.space().confirm("all", timeout=None)))
            await turn(table, 0.1)
        assert set(b.peer.space().value) == {"x", "y"}
        for done in ([False, False], [True, False], [True, True]):
            assert [call.done() for call in calls] == done
            b.commit()
            await turn(table, 0.1)
        await asyncio.gather(*calls)

    asyncio.run(story())


def test_a_flush_does_not_end_with_the_commit_of_the_write_before_it():
    async def story():
        table = Watched(0, "a")
        (a,) = table.hosts
        a.is_slow = True
        calls = {}
        for key in "xy":
            a.peer.space().register(key).set(1)
            calls[key] = asyncio.ensure_future(a.peer.space().flush())
            await turn(table, 0.1)
        for stored in ("", "x", "xy"):
            assert {key for key, call in calls.items() if call.done()} == a.found()[0] == set(stored)
            a.commit()
            await turn(table, 0.1)

    asyncio.run(story())


def test_a_request_to_confirm_is_answered_once_and_as_soon_as_its_frame_is_stored():
    for asked, before in product((1, 2, 3), range(4)):
        source = Peer(Table(), "a")
        frames, slot = frames_of(source, 3), slot_of(source)
        table = Watched(0, "ab")
        b = table.hosts[1]
        for stored in range(4):
            if stored:
                b.peer.receive(source.id, frames[stored - 1])
            table.env.run_for(0.1)
            if stored == before:
                inside.receive(b.peer.spaces, source.id, ConfirmAsk(7, slot.stream, slot.origin, asked))
            messages = [decode(source.id, raw) for raw in table.carried if raw[:1] != b"\x01"]
            answers = [each.entries[0].seq for each in messages if isinstance(each, Durable) and each.number == 7]
            due = max(asked, before)
            assert answers == [due] * (stored >= due)


@pytest.mark.parametrize("news", ["link", "return"])
def test_a_lost_request_to_confirm_is_repeated_on_a_new_link_and_when_its_receiver_returns(news):
    async def story():
        table = Watched(0, "ab")
        a, b = (host.peer for host in table.hosts)
        frames_of(a, 1)
        table.isolate(b)
        call = asyncio.ensure_future(a.space().confirm("all", timeout=None))
        await turn(table, 0.1)
        table.heal()
        assert not call.done()
        for is_up in (False, True):
            if news == "link":
                a.spaces.linked(b.id, is_up)
            else:
                a.spaces.members([(b.id, "alive" if is_up else "down", True, a.env.mono())])
        await turn(table, 0.1)
        call.result()

    asyncio.run(story())


async def storm(seed, seen):
    rng = Random(seed)
    table = Watched(seed, "abc", **CONFIG)
    hosts = table.hosts
    calls = {}  # with the host, the level, and the keys that it showed
    safe = set()

    def check():
        for call in [call for call in calls if call.done()]:
            host, level, keys = calls.pop(call)
            if not isinstance(call.exception(), SpaceReadOnly):
                call.result()
                having = [each for each in hosts if keys <= each.found()[0]]
                assert host in having
                assert len(having) >= {"flush": 1, "one": 2, "quorum": 2, "all": 3}[level]
                safe.update(keys)
                seen[level] += 1
        for host in hosts:
            for _, actor, floor, _ in host.peer.spaces.logs.ranges():
                if floor:
                    assert all(floor <= each.found()[1][actor] for each in hosts), "compacted before all had stored it"
                    seen["compacted"] += 1

    for step in range(40):
        host = rng.choice(hosts)
        match rng.choices(["write", "slow", "commit", "fast", "fail", "crash", "repair"], [12, 3, 6, 2, 1, 1, 1])[0]:
            case "write":
                space = host.peer.space()
                try:
                    space.register(f"k{step}").set(step)
                except SpaceReadOnly:
                    continue
                level = rng.choice(["flush", "one", "quorum", "all"])
                call = space.flush() if level == "flush" else space.confirm(level, timeout=None)
                calls[asyncio.ensure_future(call)] = host, level, set(space.value)
            case "slow":
                host.is_slow = True
            case "commit":
                host.commit()
            case "fast":
                host.speed_up()
            case "fail":
                host.disk.full = True
                host.commit()
                await turn(table, 0.06)
                host.disk.full = False
            case "crash":
                for call in [call for call in calls if calls[call][0] is host]:
                    call.cancel()
                    del calls[call]
                host.peer.crash()
                for other in table.peers.values():
                    other.spaces.linked(host.peer.id, False)
                host.start()
                assert len(host.peer.spaces.quorum.counted()) == 2
                table.link_all()
            case "repair":
                table.repair(1)
        await turn(table, rng.choice([0.004, 0.1]))
        check()

    for host in hosts:
        host.speed_up()
    for _ in range(2):
        await turn(table, 0.5)
        table.repair(2)
    await turn(table, 0.5)
    check()
    assert not calls, "all is stored everywhere, so no call waits"
    assert len({host.peer.space().digest() for host in hosts}) == 1
    for host in hosts:
        assert safe <= host.found()[0] == set(host.peer.space().value)
        assert not host.peer.faults and not host.peer.told(LogForked)


@pytest.mark.parametrize("seed", range(8))
def test_nothing_is_acknowledged_sent_or_compacted_before_the_disks_have_it(seed):
    seen = Counter()
    asyncio.run(storm(seed, seen))
    assert seen["compacted"] and len(seen) > 2, "the story is too short to show anything"


@pytest.mark.parametrize("join_inline_bytes", [1, 1 << 20])
@pytest.mark.parametrize("held", [0, 2])
def test_a_joined_snapshot_counts_as_stored_only_after_its_commit_and_frees_the_frames_that_waited(
    held, join_inline_bytes
):
    source = Peer(Table(), "a", fold_frames=8)
    frames, slot = frames_of(source, 7), slot_of(source)
    for _ in range(2):
        source.space().counter("n").increment()
        source.env.run_for(2.0)
    floor = source.spaces.logs.floor_of(slot)
    (last,) = source.spaces.logs.frames_after(slot, floor, 1 << 20)

    third = Peer(Table(), "c")
    for raw in frames:
        third.receive(source.id, raw)
        third.env.run_for(0.01)
    (dependent,) = frames_of(third, 1)

    table = Watched(0, "ab", join_inline_bytes=join_inline_bytes)
    a, b = table.hosts
    table.pushes = False
    b.peer.space().register("own").set(1)
    for raw in (*frames[:held], frames[5], last if held else dependent):
        b.peer.receive(source.id, raw)
    table.env.run_for(0.1)
    b.is_slow = True
    a.peer.spaces = source.spaces  # the same node, which can now serve the snapshot
    table.serve(a.peer, b.peer.id, slot, held)
    table.env.run_for(0.1)
    inside.receive(b.peer.spaces, source.id, ConfirmAsk(7, slot.stream, slot.origin, floor))
    for _ in range(6):
        table.env.run_for(0.3)
        answers = [each for raw in table.carried if isinstance(each := decode(source.id, raw), Durable)]
        assert any(each.number == 7 for each in answers) == (b.found()[1][str(slot.origin)] >= floor)
        b.commit()
    assert b.peer.space().value == {"n": 9, "own": 1}
    b.peer.crash()
    b.start()
    assert b.peer.space().value == {"n": 9, "own": 1}

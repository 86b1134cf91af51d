"""A transaction that is larger than a link's message: it is whole or absent, and does not hold up other traffic."""

from contextlib import suppress
from dataclasses import dataclass
from random import Random

import pytest

from gossamer import ChangeTooLarge, NodeConfig, SpaceReadOnly, StateConfig, Text
from gossamer.crdt import Document
from gossamer.mesh.base.messages import BLOCK_DATA_BYTES, FRAME_RANGE_BYTES, FrameRequest
from gossamer.mesh.core import frame_parts
from gossamer.mesh.protocol.facts import LogForked, LogRenewed, PeerMisbehaved
from gossamer.mesh.state.intake import large_frames
from gossamer.sim import World, converged
from gossamer.sim.convergence import everybody_sees_everybody
from tests.mesh.state.test_resumed_joins import facts_of, sent_by
from tests.mesh.test_older_members import current_release, previous_release, spawn  # noqa: F401 - fixtures

SEEDS = [pytest.param(seed, marks=pytest.mark.soak if seed >= 3 else ()) for seed in range(200)]
RECORD_BYTES = 100_000
RECORDS = 15
SIZE = RECORDS * RECORD_BYTES
WHOLE = (1, RECORDS, 1)
ABSENT = (0, 0, 0)
KEEPS_LOGS = NodeConfig(state=StateConfig(fold_bytes=1 << 30, absent_log_bytes_max=1 << 30))


@dataclass
class Scan:
    picture: bytes


@dataclass
class Note:
    text: Text


def write(space, name, records=RECORDS):
    picture = Random(name).randbytes(RECORD_BYTES)
    with space.transaction():
        space.counter(f"{name} begun").increment()
        for number in range(records):
            space.table("scans", Scan)[f"{name}/{number}"] = Scan(picture)
        space.counter(f"{name} ended").increment()


def shown(space, name):
    scans = space.table("scans", Scan)
    found = sum(f"{name}/{number}" in scans for number in range(RECORDS))
    return space.counter(f"{name} begun").value, found, space.counter(f"{name} ended").value


def members(world, count, **options):
    hosts = world.spawn(count, **{"config": KEEPS_LOGS, **options})
    world.run_until(everybody_sees_everybody, within=10.0)
    return hosts


def has_whole(host, *names, space="main"):
    return lambda: all(shown(host.node.space(space), name) == WHOLE for name in names)


def buffered(host):
    return host.inside.spaces.reception.large_frames.buffered_bytes


@pytest.mark.parametrize("seed", SEEDS)
def test_a_large_transaction_is_whole_or_absent(seed):
    rng = Random(seed)
    with World(seed) as world:
        hosts = members(world, 3, config=rng.choice([KEEPS_LOGS, NodeConfig()]))
        world.bandwidth(rng.choice([1, 4]) * SIZE)
        written = []
        flushed = []
        faults = []

        def watch(seconds):
            for _ in range(5):
                world.run_for(seconds / 5)
                for host in hosts:
                    if host.answers:
                        assert {shown(host.node.space(), name) for name in written} <= {WHOLE, ABSENT}

        for step in range(12):
            host = rng.choice(hosts)
            action = rng.choice(["write", "write", "write", "end", "partition", "reset", "full disk", "heal"])
            if not host.alive:
                host.restart()
            elif action == "write" or not written:
                written.append(f"t{step}")
                with suppress(SpaceReadOnly):
                    write(host.node.space(), written[-1])
                    if rng.random() < 0.7:
                        world.run(host.node.space().flush())
                        flushed.append(written[-1])
            elif action == "end":
                rng.choice([host.kill, host.crash, host.stop])()
            elif action == "partition":
                faults.append(world.partition([host], [other for other in hosts if other is not host]))
            elif action == "reset":
                world.reset_connections(host, rng.choice([other for other in hosts if other is not host]))
            elif action == "full disk":
                host.machine.disk.capacity = host.machine.disk.size() + SIZE
            elif faults:
                faults.pop().remove()
            watch(rng.choice([0.001, 0.2, 0.6, 5.0]))

        for fault in world.faults:
            fault.asked = False  # a drawn fault may meet no traffic
        for fault in faults:
            fault.remove()
        for host in hosts:
            host.machine.disk.capacity = None
            if not host.alive:
                host.restart()
        hosts += world.spawn(1)
        watch(2.0)
        world.run_until(everybody_sees_everybody, within=60.0)
        world.run_until(converged, within=120.0)
        watch(0.1)
        assert all(has_whole(host, *flushed)() for host in hosts)
        assert len({tuple(shown(host.node.space(), name) for name in written) for host in hosts}) == 1


def test_other_spaces_replicate_while_it_travels_and_it_travels_once(world):
    writer, reader = members(world, 2)
    world.bandwidth(SIZE / 10)
    write(writer.node.space(), "large")
    writer.node.space().counter("after").increment()
    for count in range(1, 4):
        writer.node.space("other").counter("n").increment()
        world.run_until(lambda count=count: reader.node.space("other").counter("n").value == count, within=3.0)
    assert shown(reader.node.space(), "large") == ABSENT and buffered(reader) > SIZE
    world.run_until(converged, within=15.0)
    assert has_whole(reader, "large")() and reader.node.space().counter("after").value == 1
    assert sent_by(writer) < 1.1 * SIZE and not buffered(reader)


def test_another_member_continues_the_transfer_of_a_crashed_writer(world):
    writer, other, reader = members(world, 3)
    for source in (writer, other):
        world.bandwidth(SIZE / 10, between=(source, reader))
    write(writer.node.space(), "large")
    world.run_for(6.0)
    writer.crash()
    world.run_until(has_whole(reader, "large"), within=30.0)
    assert sent_by(other) < 0.6 * SIZE


@pytest.mark.parametrize("seed", SEEDS)
def test_a_stop_waits_until_a_member_has_it(seed):
    rng = Random(seed)
    with World(seed=seed) as world:
        member = world.spawn(1)[0]
        writer = world.spawn(1, data=rng.choice([None, "data"]))[0]
        world.run_until(everybody_sees_everybody, within=10.0)
        world.bandwidth(SIZE / rng.choice([0.1, 5, 20]))
        write(writer.node.space(), "large")
        world.run_for(rng.choice([0, 0.01, 1]))
        writer.node.counter("after").increment()
        writer.stop()
        world.run_until(has_whole(member, "large"), within=30.0)
        world.run_until(lambda: member.node.counter("after").value == 1, within=5.0)


def test_a_member_catches_up_on_a_log_of_several(world):
    writer, reader = members(world, 2)
    reader.stop()
    for name in "abc":
        write(writer.node.space(), name)
        writer.node.space().counter("between").increment()
    reader.restart()
    world.run_until(has_whole(reader, *"abc"), within=3.0)
    assert sent_by(writer) < 3.1 * SIZE


def test_transfers_wait_for_memory_and_a_dependency_gets_it(world, monkeypatch):
    monkeypatch.setattr(large_frames, "BUFFERED_BYTES_MAX", SIZE + SIZE // 2)
    monkeypatch.setattr(frame_parts, "CACHED_BYTES_MAX", SIZE)
    *writers, reader = members(world, 3)
    reader.stop()
    for name, writer in zip("abcd", writers * 2, strict=True):
        write(writer.node.space(), name)
        for host in writers:
            world.run_until(has_whole(host, name), within=20.0)
    world.bandwidth(2 * SIZE)
    reader.restart()
    sizes = set()
    world.run_until(lambda: sizes.add(buffered(reader)) or has_whole(reader, *"abcd")(), within=90.0)
    assert SIZE < max(sizes) < 2 * SIZE


def test_the_parts_of_an_abandoned_transfer_are_dropped(world):
    writer, reader = members(world, 2)
    world.bandwidth(SIZE / 10)
    write(writer.node.space(), "large")
    world.run_for(3.0)
    writer.crash()
    assert buffered(reader)
    world.run_until(lambda: not buffered(reader), within=130.0)
    assert shown(reader.node.space(), "large") == ABSENT


@pytest.mark.parametrize("has_link", [True, False])
def test_it_reaches_the_holders_of_a_partial_space(world, has_link):
    if not has_link:
        world.firewall(["writer", "reader"])
    (hub,) = world.spawn(names=["hub"], config=KEEPS_LOGS)
    hosts = world.spawn(names=["writer", "reader"], config=KEEPS_LOGS, bootstrap=hub.node.addresses)
    world.run_for(5.0)
    spaces = [host.node.space("scans", replicas=1) for host in hosts]
    for space in spaces:
        world.run(space.ready())
    for name, space in zip("ab", spaces, strict=True):
        write(space, name)
    for host in hosts:
        world.run_until(has_whole(host, "a", "b", space="scans"), within=20.0)


def test_a_member_that_sends_wrong_parts_is_reported(world, monkeypatch):
    writer, reader = members(world, 2)
    reports = facts_of(reader, PeerMisbehaved)
    part = frame_parts.FramePart
    with monkeypatch.context() as patch:
        patch.setattr(frame_parts, "FramePart", lambda digest, at, data: part(digest, at, data[::-1]))
        write(writer.node.space(), "large")
        world.run_until(lambda: reports)
    assert shown(reader.node.space(), "large") == ABSENT and not buffered(reader)


def test_parts_go_only_to_a_member_that_may_have_the_space(world, monkeypatch):
    writer, reader = members(world, 2)
    write(writer.node.space(), "large")
    world.run_until(converged)
    (log,) = [log for log in writer.inside.spaces.logs.replica_of("main").logs.values() if log.head.seq]

    def bytes_of_answer():
        before = sent_by(writer)
        reader.inside.tunnel.post(writer.node.id, FrameRequest(log.tip, 0))
        world.run_for(1.0)
        return sent_by(writer) - before

    assert bytes_of_answer() > FRAME_RANGE_BYTES
    monkeypatch.setattr(writer.inside.serving, "_allows", lambda peer, stream: False)
    assert bytes_of_answer() < BLOCK_DATA_BYTES


@pytest.mark.parametrize("is_forked", [False, True])
def test_the_transactions_of_a_restored_disk_are_repeated_whole_and_once(world, is_forked):
    laptop, one, other = members(world, 3)
    laptop.node.counter("n").increment()
    world.run(laptop.node.space().confirm("all"))
    backup = laptop.machine.disk.copy()
    other.stop()
    write(laptop.node.space(), "original")
    world.run_until(has_whole(one, "original"))
    one.stop()
    laptop.crash()
    laptop.machine.disk.restore(backup)
    laptop.restart()
    facts = facts_of(laptop, LogForked if is_forked else LogRenewed)
    if is_forked:  # a member accepts the second history
        other.restart()
    write(laptop.node.space(), "copy")
    world.run(laptop.node.space().flush())
    if is_forked:
        world.run_until(has_whole(other, "copy"), within=30.0)
    else:
        other.restart()
        other.stop()
    one.restart()
    world.run_for(5.0)
    if not is_forked:
        other.restart()
    world.run_for(30.0)
    assert facts and not laptop.node.space().rejected_writes()
    assert all(has_whole(host, "original", "copy")() for host in world.nodes)


def test_a_transaction_beyond_the_limit_is_undone_and_nothing_is_sent(world, monkeypatch):
    monkeypatch.setattr("gossamer.crdt.engine.writer.LARGE_CHANGE_BYTES_MAX", 2 * SIZE)
    writer, _ = members(world, 2)
    with pytest.raises(ChangeTooLarge, match=f"limit of {2 * SIZE}; split"):
        write(writer.node.space(), "large", 2 * RECORDS)
    world.run_for(1.0)
    assert shown(writer.node.space(), "large") == ABSENT and sent_by(writer) < RECORD_BYTES


def test_one_write_keeps_its_limit_inside_a_transaction(world):
    space = members(world, 1)[0].node.space()
    for one_write in (
        lambda: space.table("notes", Note).update({"a": Note("x" * SIZE)}),
        lambda: space.text("text").insert(0, "x" * SIZE),
        lambda: space.list("list").extend([bytes(RECORD_BYTES)] * RECORDS),
    ):
        with space.transaction(), pytest.raises(ChangeTooLarge):
            one_write()
    assert space.value == {}


def test_a_document_outside_of_a_mesh_keeps_the_limit_of_one_message():
    with pytest.raises(ChangeTooLarge):
        write(Document("a"), "large")


def test_it_reaches_a_member_of_the_previous_release(world):
    new, old = spawn(world, "new", "old")
    write(new.node.space(), "large")
    world.run_until(has_whole(old, "large"))

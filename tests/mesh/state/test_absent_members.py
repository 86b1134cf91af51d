"""Logs stay short while members are absent, and what those write meanwhile still counts."""

from __future__ import annotations

from random import Random

import pytest

from gossamer import NodeConfig, StateConfig, WritesLost
from gossamer.mesh.base.messages import Have
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import converged, everybody_sees_everybody
from tests import inside
from tests.mesh.state.harness import Peer, frames_of, pair, slot_of
from tests.sim.scenarios.rights import agree

BOUND = 4096
HELD_BACK = "gossamer.mesh.state.replica.logs.backup.HELD_BACK_MULTIPLE"
LIMITS = {"fold_frames": 8, "absent_log_bytes_max": BOUND, "durable_every_s": 0.3, "gc_interval_s": 3.0}
CONFIG = NodeConfig(state=StateConfig(**LIMITS))


def log_bytes(member: SimNode) -> int:
    """Return the bytes of the frames of the space "main" that are on its disk."""
    replica = inside.replicas(member.inside.spaces)["main"]
    disk = replica.state.disk
    return sum(len(frame.raw) for log in replica.logs.values() for frame in log.frames_beyond(disk, 0))


def count(world: World, writers: list[SimNode], times: int) -> None:
    for _ in range(times):
        for writer in writers:
            writer.node.counter(writer.name).increment()
        world.run_for(0.2)


def invite(world: World, **roles: str) -> list[SimNode]:
    for name, role in roles.items():
        world.spawn(names=[name], invite=world.invite(name, role), config=CONFIG)
    world.run_until(everybody_sees_everybody)
    return list(world.nodes)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 40))])
def test_both_sides_of_a_long_cut_compact_and_every_write_counts(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HELD_BACK, 1)  # so that a restarted member has the same bound
    rng = Random(seed)
    # Large snapshots are joined in another way than small ones.
    config = NodeConfig(state=StateConfig(**LIMITS, join_inline_bytes=seed % 2 << 20))
    with World(seed) as world:
        members = world.spawn(rng.randint(2, 4), config=config)
        world.run_until(everybody_sees_everybody)
        total = 0
        letters: set[str] = set()
        for _ in range(2):
            rng.shuffle(members)
            border = rng.randrange(1, len(members))
            sides = [members[:border], members[border:]]
            known_to_all = sorted(letters)
            with world.partition(*sides):
                world.run_for(30.0)
                for side in sides * 60:
                    space = rng.choice(side).node.space()
                    total += 1
                    space.counter("total").increment()
                    if rng.random() < 0.1:
                        letter = chr(0x100 + total)
                        letters.add(letter)
                        space.set("set").add(letter)
                        space.text("text").insert(rng.randint(0, len(space.text("text").value)), letter)
                    elif known_to_all and rng.random() < 0.05:
                        letter = known_to_all.pop(rng.randrange(len(known_to_all)))
                        letters.remove(letter)
                        space.set("set").discard(letter)
                        space.text("text").delete(space.text("text").value.index(letter), 1)
                    world.run_for(0.1)
                assert max(map(log_bytes, members)) < 2 * BOUND
                restarted = rng.choice(members)
                restarted.crash()
                restarted.restart()
            world.run_until(everybody_sees_everybody, within=120.0)
            world.run_until(converged, within=120.0)
            for member in members:
                space = member.node.space()
                assert space.counter("total").value == total
                assert sorted(space.set("set").value) == sorted(space.text("text").value) == sorted(letters)


def test_a_confirm_that_waits_for_an_absent_member_ends_with_its_snapshot() -> None:
    with World(0) as world:
        sensor, laptop = world.spawn(2, config=CONFIG)
        world.run_until(everybody_sees_everybody)
        laptop.kill()
        count(world, [sensor], 1)
        confirm = world.start_in(sensor, sensor.node.space().confirm("all", timeout=300.0))
        count(world, [sensor], 80)
        assert log_bytes(sensor) < 2 * BOUND
        assert not confirm.done()
        laptop.restart()
        world.run_until(confirm.done)
        confirm.result()


def test_a_revocation_on_the_larger_side_undoes_any_amount_of_writes_on_the_other() -> None:
    with World(0) as world:
        *larger, uninformed, thief = invite(world, a="writer", b="writer", c="reader", d="writer", thief="writer")
        count(world, [thief], 3)
        with world.partition(larger, [uninformed, thief]):
            world.run_for(30.0)
            world.revoke("thief", at=larger[0])
            count(world, [larger[0], uninformed, thief], 60)
            *writers, reader = larger
            assert max(map(log_bytes, writers)) < 2 * BOUND
            assert log_bytes(reader) > 2 * BOUND  # the absent writer would refuse its snapshot
        agree(world, [*larger, uninformed])
        assert uninformed.node.space().value == {"a": 60, "d": 60, "thief": 3}


def test_readers_keep_the_frames_that_an_absent_writer_would_not_take_as_their_snapshot() -> None:
    with World(0) as world:
        author, absent, *readers = invite(world, a="writer", b="writer", c="reader", d="reader", e="reader")
        # A full disk keeps all from compacting for as long as its member is present.
        with absent.failing_disk():
            count(world, [author], 40)
            author.kill()
            world.run_for(10.0)
            absent.kill()
        world.run_for(30.0)
        absent.restart()
        agree(world, [absent, *readers])
        assert absent.node.counter("a").value == 40


def test_a_restored_backup_that_writes_much_while_alone_keeps_its_writes() -> None:
    table, original, other = pair(**LIMITS)
    frames_of(original, 1)
    backup = original.disk.copy()
    original.space().counter("n").increment(1000)
    table.env.run_for(0.1)
    original.crash()
    restored = Peer(table, "a", disk=backup, **LIMITS)
    table.isolate(restored)
    for _ in range(60):
        restored.space().counter("n").increment()
        table.env.run_for(0.2)
    table.heal()
    table.link_all()
    origin = slot_of(original).origin
    head = inside.replicas(other.spaces)["main"].logs[origin].head
    restored.spaces.peer_holds(other.id, [Have("main", origin, head.seq, head.hash)])
    table.env.run_for(1.0)
    table.repair()
    assert restored.space().value == other.space().value == {"n": 1061}
    assert not restored.told(WritesLost)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_lost_member_keeps_its_name_when_all_others_restart(world, is_replaced):
    home, lost = world.spawn(2)
    world.run_for(3.0)
    lost.crash(disk="replaced")
    home.stop()
    home.restart()
    if is_replaced:
        lost.restart()
    else:
        world.run_in(home, home.node.send(lost.name, "hello", durable=True))
    world.run_for(12.0)

    home.node.retire(lost.name)
    home.node.counter("n").increment()
    world.run_in(home, home.node.space().confirm("all", timeout=5))
    assert [letter.body for letter in home.node.dead_letters()] == ([] if is_replaced else ["hello"])

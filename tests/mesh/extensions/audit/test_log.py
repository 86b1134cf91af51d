"""The audit log has what happened, and no change to it passes unnoticed."""

from __future__ import annotations

from base64 import b32decode
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import Agent, AuditConfig, Closed, NodeConfig, PeerRefused, TaskContext
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.extensions.audit.chain import BEGINNING, Head, encode, extend, problems, read_entry, sign_batch
from gossamer.mesh.extensions.audit.extension import AuditExtension
from gossamer.mesh.extensions.audit.log import STATE, TABLE, key_of
from gossamer.mesh.extensions.audit.sharing import WITNESSES, Sharing
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.transport.identity import ED25519, Identity
from tests import inside
from tests.mesh.extensions.audit.support import logged, read, verify, witnessed
from tests.mesh.extensions.records.test_scale_down import finish
from tests.mesh.extensions.tasks.support import Shop, start
from tests.sim.scenarios.private import grant, sign

KEY, HEAD, LINES = Identity(bytes(32)), Head.sign(Identity(bytes(32)), 1, 0, BEGINNING), []
for _ in range(3):
    _batch = sign_batch(KEY, HEAD, [(5, "member.joined", {"name": "küche"})] * 3)
    HEAD, LINES = Head.sign(KEY, 1, _batch[-1].seq, _batch[-1].hash), [*LINES, *map(encode, _batch)]


@given(st.integers(0, 8), st.integers(0, 400), st.integers(1, 255))
def test_any_changed_byte_is_named(index: int, at: int, bits: int) -> None:
    lines = [*map(bytearray, LINES)]
    lines[index][at % len(lines[index])] ^= bits
    (found,) = problems(ED25519, HEAD, map(read_entry, lines))
    assert f" {index + 1} " in found


def test_a_repeated_key_is_an_edit() -> None:
    (found,) = problems(ED25519, HEAD, map(read_entry, [b'{"event":"forged",' + LINES[0][1:], *LINES[1:]]))
    assert " 1 " in found


@given(st.lists(st.sampled_from(LINES)) | st.builds(lambda part: LINES[part], st.slices(9)))
def test_only_the_whole_log_in_order_passes(lines: list[bytes]) -> None:
    assert any(problems(ED25519, HEAD, map(read_entry, lines))) == (lines != LINES)


def test_new_hashes_do_not_hide_a_change() -> None:
    entries, hash = [*map(read_entry, LINES)], BEGINNING
    entries[4].fields["name"] = "hall"
    for each in entries:
        each.previous, each.hash = hash, (hash := extend(hash, [each.digest]))
    problem = next(problems(ED25519, HEAD, entries))
    assert "signature" in problem and "4 to 6" in problem


def fill(world: World, node: SimNode, count: int) -> None:
    async def record() -> None:
        for number in range(count):
            AuditExtension.of(node.node).record("task.submitted", task=number)

    world.run_in(node, record())


def test_a_mesh_with_a_secret_keeps_it_only_by_the_setting() -> None:
    with World(1) as world:
        (off,), (on,) = world.spawn(), world.spawn(config=NodeConfig(audit=AuditConfig(enabled=True)))
        world.run_for(20)
        assert [each["name"] for each in logged(world, on, "member.joined")] == [off.name]
        assert not [*off.inside.storage.scan(TABLE, b"")]
        with pytest.raises(NotSo, match="--audit"):
            read(world, off)


def test_it_has_members_and_tasks() -> None:
    with World(1, invited=True) as world:
        nodes = start(world, 3, Shop())
        task = world.run_in(nodes[0], nodes[0].node.submit("order", {"steps": 1, "asks": True}))
        world.run_in(nodes[1], finish(nodes[1], task.id))
        world.run_for(1)
        nodes[0].stop()
        nodes[0].restart()
        for event in ("task.submitted", "task.answered", "task.ended"):
            assert [each["task"] for node in nodes for each in logged(world, node, event)] == [task.id]
        for node in nodes:
            assert sorted(each["name"] for each in logged(world, node, "member.admitted")) == [n.name for n in nodes]
            assert len({each["name"] for each in logged(world, node, "member.joined")}) == 2
        assert logged(world, nodes[0], "node.stopped") == [{}]


@pytest.mark.parametrize("regrown", [0, 50])
def test_a_log_that_the_holder_of_its_key_has_cut_is_noticed(regrown: int) -> None:
    with World(1, invited=True) as world:
        node, other = world.spawn(2)
        world.run_for(10)
        head, state = read(world, node)[0], node.inside.storage.get(TABLE, STATE)
        fill(world, node, 20)
        world.run_for(10)
        assert not verify(world, node)
        node.inside.storage.commit([(TABLE, STATE, state)], [(TABLE, key_of(head.last + 1), b"f")])
        world.run_for(1)
        node.crash()
        node.restart()
        fill(world, node, regrown)
        world.run_for(30)
        (found,) = verify(world, node)
        assert ("rewritten" if regrown else "shortened") in found
        assert [each["name"] for each in logged(world, other, "audit.altered")] == [node.name]


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(each, marks=pytest.mark.soak) for each in range(2, 40))])
def test_crashes_cuts_and_the_size_limit_raise_no_alarm(seed: int) -> None:
    rng, limit = Random(seed), 64 << 10 if seed % 2 else 1 << 20
    with World(seed, invited=True) as world:
        nodes = world.spawn(3, config=NodeConfig(audit=AuditConfig(bytes_max=limit)))
        for _ in range(12):
            fill(world, node := rng.choice(nodes), rng.choice([1, 30, 200, 1100]))
            world.run_for(rng.choice([0, 0.2, 0.201, 0.21, 6]))
            if rng.random() < 0.4:
                node.crash()
                node.restart()
            elif rng.random() < 0.3:
                with world.partition([node], [each for each in nodes if each is not node]):
                    world.run_for(12)
        world.run_until(everybody_sees_everybody, 60)
        for node in nodes:
            world.run_for(1)
            fill(world, node, 1)
            # A read would write the count of omitted events itself, while the log may exceed its limit.
            assert world.run_in(node, AuditExtension.of(node.node).log.flush())
        world.run_for(30)
        for node in nodes:
            head, entries = read(world, node)
            assert not verify(world, node)
            assert not node.inside.facts.counts["audit.altered"]
            assert sum(len(encode(each)) for each in entries) <= limit
            assert [each.last for _, each in witnessed(world, node)].count(head.last) == 2


def test_a_witness_that_stops_logs_no_error(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    def stopped() -> None:
        raise Closed("store 'mesh.audit'")

    with World(1, invited=True) as world:
        node, other = world.spawn(2)
        world.run_for(10)
        monkeypatch.setattr(inside.witness_store(AuditExtension.of(other.node).sharing), "_check", stopped)
        fill(world, node, 1)
        world.run_for(10)
        assert not world.run_in(node, AuditExtension.of(node.node).sharing.share())
        assert not [each for each in caplog.records if each.exc_info]


def test_a_flood_is_counted_and_hides_no_other_source() -> None:
    with World(1, invited=True) as world:
        (node,) = world.spawn()

        async def refuse() -> None:
            for host in [1] * 500 + [*range(2, 250)] * 2:
                node.inside.emit(PeerRefused(f"10.9.0.{host}:1", "not-invited"))

        world.run_in(node, refuse())
        entries = logged(world, node, "peer.refused")
        assert (len(entries), entries[5]["address"]) == (200, "10.9.0.2:1")
        assert logged(world, node, "audit.omitted") == [{"peer.refused": 796}]


def test_a_change_goes_to_few_members_and_an_idle_mesh_sends_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    with World(1, invited=True) as world:
        nodes = world.spawn(8)
        world.run_for(30)
        fill(world, nodes[0], 1)
        world.run_for(10)
        last = read(world, nodes[0])[0].last
        assert [each.last for _, each in witnessed(world, nodes[0])].count(last) == WITNESSES
        monkeypatch.delattr(Sharing, "share")  # a node that calls it fails the world
        world.run_for(60)


@pytest.mark.parametrize("is_off", [False, True])
def test_a_grant_is_recorded_once_despite_a_crash_or_a_run_without_the_log(is_off: bool) -> None:
    with World(1, invited=True) as world:
        (node,) = world.spawn()
        node.stop()
        node.restart(config=NodeConfig(audit=AuditConfig(enabled=not is_off)))
        sign(world, node, grant("ann"))
        world.run_in(node, node.inside.admission.flush())
        for _ in range(2):
            node.crash()
            node.restart(config=NodeConfig())
            counts = [len(logged(world, node, each)) for each in ("member.admitted", "right.granted", "audit.disabled")]
            assert counts == [1, 1, is_off] and not verify(world, node)


def test_a_reader_learns_of_entries_that_wait_for_the_disk() -> None:
    with World(1, invited=True) as world:
        (node,) = world.spawn()
        world.run_for(1.0)
        with node.failing_disk():
            fill(world, node, 3)
            with pytest.raises(NotSo, match="lacks 3 "):
                read(world, node)
        world.run_for(30.0)
        assert len(logged(world, node, "task.submitted")) == 3


def test_a_node_is_no_witness_of_its_own_log() -> None:
    with World(1, invited=True) as world:
        (node,) = world.spawn()
        world.revoke("n1", at=node)
        assert world.run_in(node, AuditExtension.of(node.node).sharing.collect(str(node.node.id))) == ([], [])


def test_the_signatures_are_as_the_manual_describes_them() -> None:
    key, last = b32decode(HEAD.node.upper() + "===="), read_entry(LINES[-1])
    for signed, text in ((HEAD, f'\x0a\0audit-head[1,9,"{HEAD.hash}"]'), (last, f"\x0b\0audit-batch{last.hash}")):
        assert ED25519.verify(key, f"gossamer-1{text}".encode(), bytes.fromhex(signed.signature))


def test_the_text_of_a_question_is_not_recorded() -> None:
    agent = Agent("payroll")

    @agent.task("pay")
    async def pay(ctx: TaskContext) -> bool:
        return await ctx.ask("Pay Ada?", returns=bool)

    async def submit():
        node.node.add(agent)
        return await node.node.submit("pay")

    with World(1, invited=True) as world:
        (node,) = world.spawn()
        task = world.run_in(node, submit())
        world.run_for(5.0)
        world.run_in(node, task.answer(True))
        assert logged(world, node, "task.answered") and "Ada" not in str(read(world, node))

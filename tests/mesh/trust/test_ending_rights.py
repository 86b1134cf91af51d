"""The commands that end a right keep what ``confirm("all")`` has confirmed, or refuse."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from random import Random
from typing import Any

import pytest

from gossamer import AccessDenied, NotConfirmed
from gossamer.mesh.control.requests.trust_requests import Cut, Statements
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.trust import cutoff
from gossamer.mesh.trust.statements import Grant, Privacy, Withdrawal
from gossamer.sim import World
from gossamer.transport.identity import Origin
from tests.sim.scenarios.private import sign

REPLICAS = {"main": None, "hr/s": None, "orders": 2}


@contextmanager
def mesh(seed: int = 0, insiders: str = "") -> Iterator[tuple[World, list[Any]]]:
    with World(seed, invited=True) as world:
        nodes = [*world.spawn(names=["a"], role="admin"), *world.spawn(4, names=[*"bcde"])]
        world.run_for(2.0)
        if insiders:
            sign(world, nodes[0], *(Grant(each, "namespace", "hr", "write", 1) for each in insiders))
            make_private(world, nodes[0])
        yield world, nodes


def make_private(world: World, at) -> None:
    sign(world, at, Privacy("hr", *world.run_in(at, Cut(namespace="hr").answer(at.node))))
    world.run_for(1.0)


def write(world: World, author, name: str) -> tuple[Origin, int]:
    """The position of a new, confirmed write."""

    async def run() -> tuple[Origin, int]:
        space = author.node.space(name, replicas=REPLICAS[name])
        space.counter("n").increment()
        await space.confirm("all", timeout=2.0)
        return Origin.parse(space.actor), space.clock[space.actor]

    return world.run_in(author, run())


def kept(world: World, at, name: str, log: Origin, force: bool = False) -> int:
    return cutoff.position([world.run_in(at, Cut([log.node], force=force).answer(at.node))], name, log)


@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(it, marks=pytest.mark.soak) for it in range(4, 60))])
@pytest.mark.parametrize("name", REPLICAS)
def test_a_cut_has_each_confirmed_write_or_is_refused(name: str, seed: int) -> None:
    rng = Random(seed)
    with mesh(seed, "bce" if name == "hr/s" else "") as (world, nodes):
        *others, author = nodes
        log, seq = write(world, author, name)
        world.run_for(1.0)
        away = rng.sample(others, rng.randint(1, 2))
        rest = [each for each in nodes if each not in away]
        with ExitStack() as faults:
            if (how := rng.choice(["stop", "stop", "crash", "cut"])) == "cut":
                faults.enter_context(world.partition(away, rest))
            for each in away if how != "cut" else ():
                getattr(each, how)()
            world.run_for(12.0)
            with suppress(NotConfirmed):
                log, seq = write(world, author, name)
            for each in rest:
                if rng.random() < 0.85:
                    rng.choice([each.stop, each.crash])()
        for each in away if how != "cut" else ():
            each.restart()
        world.run_for(rng.choice([0.0, 1.0, 12.0]))
        for at in [each for each in others if each.answers]:
            with suppress(NotSo):
                assert kept(world, at, name, log) >= seq


@pytest.mark.parametrize("how", ["stop", "crash", "cut"])
def test_a_member_that_has_met_the_author_needs_no_other(how: str) -> None:
    with mesh(insiders="bce") as (world, (a, b, *rest)):
        written = {name: write(world, rest[-1], name) for name in ("main", "hr/s")}
        with world.partition([a, b], rest) if how == "cut" else ExitStack():
            for each in rest if how != "cut" else ():
                getattr(each, how)()
            world.run_for(15.0)
            b.stop()
            b.restart()
            world.run_for(2.0)
            assert all(kept(world, at, name, log) == seq for at in (a, b) for name, (log, seq) in written.items())


def test_fewer_silent_holders_than_replicas_prevent_no_cut() -> None:
    with mesh() as (world, (*others, author)):
        author.node.space("orders", replicas=3)
        log, seq = write(world, author, "orders")
        world.run_for(2.0)
        author.crash()
        next(each for each in others if "orders" in each.node.spaces()).crash()
        assert {kept(world, at, "orders", log) for at in others if at.answers} == {seq}


def test_a_new_admin_names_the_stopped_members_of_a_private_namespace() -> None:
    with mesh(insiders="e") as (world, (a, b, *_, author)):
        log, seq = write(world, author, "hr/s")
        author.stop()
        a.stop()
        (new,) = world.spawn(names=["new"], role="admin", bootstrap=b.node.addresses)
        world.run_for(2.0)
        with pytest.raises(NotSo, match=r"'hr'.*undone: a\. .*--force"):
            kept(world, new, "hr/s", log)
        assert kept(world, new, "hr/s", log, force=True) == 0
        a.restart()
        world.run_for(2.0)
        assert kept(world, new, "hr/s", log) == seq


def test_a_node_outside_keeps_the_writes_from_before_privacy() -> None:
    with mesh() as (world, (a, *_, author)):
        log, seq = write(world, author, "hr/s")
        make_private(world, a)
        (new,) = world.spawn(names=["new"])
        world.run_for(2.0)
        assert kept(world, new, "hr/s", log) == seq


def test_a_node_that_was_revoked_while_offline_serves_no_administrator() -> None:
    with mesh() as (world, (a, b, *_)):
        b.stop()
        world.revoke("b", at=a)
        world.run_for(1.0)
        b.restart()
        world.run_for(2.0)
        with pytest.raises(NotSo, match="b was revoked"):
            world.run_in(b, Statements().answer(b.node))


def test_a_member_that_is_no_longer_inside_gets_its_undone_writes() -> None:
    with mesh(insiders="e") as (world, (a, *_, author)):
        made = world.run_in(a, Cut([author.node.id]).answer(a.node))
        author.node.space("hr/s").counter("n").increment(10)
        world.run_for(1.0)
        sign(world, a, Withdrawal(a.inside.trust.rights("e")[0].id, made, 2, False))
        world.run_for(1.0)
        author.stop()
        author.restart()
        with pytest.raises(AccessDenied):
            author.node.space("hr/s")
        assert [each.fields["amount"] for each in author.node.rejected_writes("hr/s")] == [10]

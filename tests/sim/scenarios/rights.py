"""Tests rights in a mesh by invitation: unauthorised writes count nowhere, and all members agree where a right ends."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from random import Random
from typing import Any

from gossamer.mesh.base.errors import AccessDenied
from gossamer.mesh.trust.statements import Grant, Role, Statement, Withdrawal, parse
from gossamer.sim.chaos.byzantine import corrupt
from gossamer.sim.convergence import Converged, everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.scenarios.retired import TENDING

YEAR_S = 365 * 86_400.0


def invited(world: World, **roles: Role) -> list[SimNode]:
    """Start nodes with these names and roles. They compact their logs and collect garbage every few seconds."""
    return [world.spawn(names=[name], invite=world.invite(name, roles[name]), config=TENDING)[0] for name in roles]


def publish(world: World, at: SimNode, statement: Callable[[], Statement]) -> bytes:
    """Sign a statement as the administrator, and give it to the node ``at``. Returns its id."""

    async def add() -> bytes:
        raw = world.admin.sign(statement())
        at.inside.trust.add([raw])
        return parse(raw).id

    return world.run_in(at, add())


def grant(world: World, member: SimNode, space: str, *, at: SimNode) -> bytes:
    return publish(world, at, lambda: Grant(member.name, "space", space, "write", round(world.now * 1000)))


def withdraw(world: World, member: SimNode, granted: bytes, *, at: SimNode) -> None:
    cuts = at.inside.spaces.cutoffs
    now_ms = round(world.now * 1000)
    publish(world, at, lambda: Withdrawal(granted, cuts.of_keys([member.node.id]), now_ms))


def agree(world: World, nodes: Sequence[SimNode], space: str = "main", within: float = 120.0) -> None:
    """Run until ``nodes`` have the same statements, and the same state of ``space``."""
    world.run_until(lambda: len({node.inside.trust.digest() for node in nodes}) == 1, within=within)
    others = [node.name for node in world.nodes if node not in nodes]
    world.run_until(Converged(space, but=others, strict=False), within=within)


@scenario(seeds=range(20))
def dishonest_readers(world: World) -> None:
    """Two readers with altered code write, relay for each other, compact, retire and drop. No other is affected."""
    *honest, liar, helper = invited(world, a="writer", b="admin", c="reader", liar="reader", helper="reader")
    world.run_until(everybody_sees_everybody)
    a = honest[0].node
    a.group("cooks").join()
    a.space("jobs").register("next").set(1)
    a.counter("n").increment()
    world.run_for(1.0)
    with corrupt(world, liar, "overstep"), corrupt(world, helper, "overstep"):
        with world.partition([liar], honest):
            for _ in range(20):
                liar.node.counter("n").increment(1000)
                a.counter("n").increment()
                world.run_for(0.2)
            world.run_until(lambda: helper.node.counter("n").value > 1000)
        corrupt(world, helper, "smuggle")
        liar.node.space("groups").delete("cooks")
        liar.node.space("own").flag("f").enable()
        liar.node.retire(a.id)
        world.run_in(liar, liar.node.drop_space("jobs"))
        liar.node.space("jobs").register("next").set(2)
        honest += invited(world, late="writer")
        world.run_for(8.0)
        for space in ("main", "jobs", "groups"):
            agree(world, honest, space)
    for node in honest:
        assert node.node.space().value == {"n": 21}
        assert node.node.space("jobs").value == {"next": 1}
        assert node.node.group("cooks").members() == [a.id]
        assert not node.inside.spaces.is_retired(a.id) and "own" not in node.inside.spaces.names


@scenario(seeds=range(500))
def revocations(world: World) -> None:
    """A writer is revoked and a grant is withdrawn, under partitions, crashes and wrong clocks. Of the affected writes,
    exactly those count that the administrator's node had. Other writes stay, and a newcomer gets the same state."""
    rng = world.seed.stream("revocations")
    nodes = invited(world, a="admin", b="writer", reader="reader", guest="reader", thief="writer")
    honest = nodes[:-1]
    guest = honest[-1]
    world.run_until(everybody_sees_everybody)
    granted = grant(world, guest, "main", at=honest[0])
    agree(world, nodes)
    written: dict[str, set[str]] = {node.name: set() for node in nodes}
    counted: dict[str, set[str]] = {}
    revoke_in = rng.randrange(2)
    withdraw_in = rng.randrange(2)
    for turn in range(2):
        with ExitStack() as faults:
            order = rng.sample(nodes, len(nodes))
            size = rng.randint(1, 2)
            faults.enter_context(world.partition(order[:size], order[size:]))
            skewed = rng.choice(nodes)
            faults.enter_context(skewed.skew(rng.choice((-YEAR_S, -60.0, 3600.0, YEAR_S))))
            skewed.inside.env.now()  # the fault must fire, and a reader that is cut off might never read its clock
            _write(world, rng, written)
            if turn == revoke_in:
                at = rng.choice(honest)
                counted["thief"] = written["thief"] & set(at.node.set("tokens"))
                world.revoke("thief", at=at)
            if turn == withdraw_in:
                at = rng.choice(honest)
                withdraw(world, guest, granted, at=at)
                counted["guest"] = written["guest"] & set(at.node.set("tokens"))
            _write(world, rng, written)
            victim = rng.choice(honest)
            victim.crash()
            victim.restart()
        world.run_for(rng.uniform(0.2, 3.0))
    agree(world, honest)
    grant(world, guest, "main", at=rng.choice(honest))
    honest += invited(world, late="reader")
    agree(world, honest)
    guest.node.set("tokens").add("again")
    world.run_for(0.5)
    agree(world, honest)

    expected = {"again"}.union(*(written | counted).values())
    returned = {
        write.fields.get("element") for write in guest.node.space().rejected_writes() if write.path == ("tokens",)
    }
    assert returned == written["guest"] - counted["guest"] and not written["reader"]
    world.sometimes(bool(returned), "writes of the guest were returned")
    world.sometimes(written["thief"] != counted["thief"], "writes of the thief did not count")
    for node in honest:
        assert set(node.node.set("tokens")) == expected, f"{node.name}: {set(node.node.set('tokens')) ^ expected}"
        assert node.node.space().value == guest.node.space().value
    ids = {node.node.id for node in honest}
    world.run_until(
        lambda: all({member.id for member in node.node.members() if member.state == "alive"} == ids for node in honest),
        within=120.0,
    )


def _write(world: World, rng: Random, written: dict[str, set[str]]) -> None:
    """Let each node that has the right add tokens, and edit what the others wrote."""
    for _ in range(3):
        for node in world.nodes:
            token = f"{node.name} {len(written[node.name])}"
            space = node.node.space()
            with suppress(AccessDenied):
                space.set("tokens").add(token)
                written[node.name].add(token)
                _edit(rng, space)
        world.run_for(0.3)


def _edit(rng: Random, space: Any) -> None:
    sequence = rng.choice((space.text("text"), space.list("list")))
    sequence.insert(rng.randint(0, len(sequence)), "xyz")
    if rng.random() < 0.4:
        del sequence[rng.randrange(len(sequence))]
    space.map("map").counter("n").increment()
    space.map("map").register("last").set(rng.randrange(100))
    if rng.random() < 0.2:
        space.delete("map")

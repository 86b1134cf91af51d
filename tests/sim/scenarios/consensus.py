"""Tests voters, keys and locks on real nodes. Raft's invariants are checked after every step."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.consensus.base.errors import NoQuorum
from gossamer.mesh.extensions.consensus.extension import ConsensusExtension
from gossamer.mesh.extensions.consensus.group.group import Group
from gossamer.mesh.extensions.consensus.raft.interface import Role
from gossamer.mesh.extensions.consensus.raft.machine import Raft
from gossamer.sim.base.faults import Fault
from gossamer.sim.base.verdict import Violated
from gossamer.sim.chaos.draws import CORE, draw_plan
from gossamer.sim.chaos.nemesis import Nemesis
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.consensus import RaftInvariants
from tests.sim.clients.consensus import ConsensusUsers, FencedResource

PROGRESS_S = 30.0  # links that a partition has closed must be dialled again
ROUNDS = 3
CHAOS_S = 8.0


class CheckedGroup:
    """Bootstraps a group on the first three nodes, and checks it."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.invariants = RaftInvariants()
        self.members = world.nodes[:3]
        world.run_until(everybody_sees_everybody, within=10.0)
        self._groups: dict[SimNode[Any], Group] = {}
        world.on_start.append(self._watch)
        for node in world.nodes:
            self._watch(node)
        world.on_step.append(self._check)
        world.run_in(world.nodes[0], world.nodes[0].node.voters.found(*(node.name for node in self.members)))
        self.demand_progress(world.nodes[-1])

    def _watch(self, member: SimNode[Any]) -> None:
        assert member.process is not None
        self._groups[member] = member.process.context.copy().run(lambda: ConsensusExtension.of(member.node).group)

    def raft_of(self, member: SimNode[Any]) -> Raft | None:
        replica = self._groups[member].replica
        return replica.raft if replica is not None and replica.is_active and member.answers else None

    def _check(self) -> None:
        for group in self._groups.values():
            if group.replica is not None:
                self.invariants.check(group.replica.raft)

    def leader(self) -> SimNode[Any]:
        def is_leader(member: SimNode[Any]) -> bool:
            raft = self.raft_of(member)
            return raft is not None and raft.role is Role.LEADER

        def leaders() -> list[SimNode[Any]]:
            return [member for member in self.members if is_leader(member)]

        self.world.run_until(leaders, within=PROGRESS_S)
        return leaders()[0]

    def retry(self, member: SimNode[Any], call: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Repeat ``call`` until a majority has answered. Raises ``NotReached`` after ``PROGRESS_S``."""

        async def repeat() -> None:
            while True:
                with suppress(NoQuorum):
                    await call()
                    return
                await asyncio.sleep(0.1)

        self.world.run_in(member, repeat(), within=PROGRESS_S)

    def demand_progress(self, member: SimNode[Any], value: bytes = b"") -> None:
        self.retry(member, lambda: member.node.kv("progress").put("key", value))

    def demand_caught_up(self, member: SimNode[Any]) -> None:
        commit = self.invariants.commit

        def has_caught_up() -> bool:
            raft = self.raft_of(member)
            return raft is not None and raft.applied >= commit

        self.world.run_until(has_caught_up, within=PROGRESS_S)

    def replace(self, old: SimNode[Any], new: SimNode[Any], by: SimNode[Any]) -> None:
        self.world.run_until(everybody_sees_everybody, within=PROGRESS_S)
        self.retry(by, lambda: by.node.voters.replace(old.name, new.name))
        self.members = [new if node is old else node for node in self.members]


def _inject(voters: CheckedGroup, kind: str, victim: SimNode[Any]) -> list[Fault]:
    """Inject a fault that leaves a majority connected."""
    world = voters.world
    others = [node for node in world.nodes if node is not victim]
    match kind:
        case "crash":
            slow = victim.slow_disk(0.2)  # so that the power fails during a write
            world.run_for(0.5)
            return [slow, victim.crash()]
        case "kill":
            return [victim.kill()]
        case "freeze":
            return [victim.pause()]
        case "cut":
            return [world.partition([victim])]
        case "cannot send":
            return [world.one_way(victim, others)]
        case "cannot receive":
            return [world.one_way(others, victim)]
        case "clock":
            return [victim.strobe(86_400.0, 0.3), others[0].skew(-3600.0)]
        case "loss":
            return [world.loss(0.05), world.latency(0.02)]
        case _:
            return [victim.failing_disk()]


MINORITY_FAULTS = ("crash", "kill", "freeze", "cut", "cannot send", "cannot receive", "clock", "loss", "full disk")
OTHER_FAULTS = ("no majority", "power cut", "lost disk", "backup", "new voter", "snapshot")


def _without_majority(voters: CheckedGroup, member: SimNode[Any]) -> None:
    world = voters.world
    with world.partition(*([node] for node in world.nodes)):
        world.run_for(0.5)  # messages in flight may still commit an entry
        commit = voters.invariants.commit
        keys = member.node.kv("progress", timeout=1.0)
        for is_write in (True, False):
            with suppress(NoQuorum):
                world.run_in(member, keys.put("key", 2) if is_write else keys.get("key"), within=1.1)
                raise Violated(f"{member.name} got an answer without a majority")
        if voters.invariants.commit > commit:
            raise Violated("an entry was committed without a majority")


@scenario(nodes=4, seeds=range(10))
def consensus(world: World) -> None:
    """Keys stay linearizable and a lock has one holder under crashes, partitions, freezes, wrong clocks, lost disks and
    changes of the voters. A connected majority makes progress, and a minority makes none."""
    voters = CheckedGroup(world)
    rng = world.seed.stream("consensus")
    users = ConsensusUsers(world)
    for _ in range(ROUNDS):
        world.run_for(rng.random())
        victim = voters.leader() if rng.random() < 0.7 else rng.choice(voters.members)
        other = rng.choice([node for node in world.nodes if node is not victim])
        kind = rng.choice(MINORITY_FAULTS + OTHER_FAULTS)
        world.note(f"consensus: {kind} of {victim.name}")
        match kind:
            case "no majority":
                _without_majority(voters, victim)
            case "power cut":
                for fault in [node.crash() for node in world.nodes]:
                    fault.remove()
            case "lost disk":
                victim.crash("wiped").remove()
                voters.replace(victim, victim, other)
            case "backup":
                backup = victim.machine.disk.copy()
                voters.demand_progress(victim)
                crash = victim.crash()
                victim.machine.disk.restore(backup)
                crash.remove()
                voters.replace(victim, victim, other)
            case "new voter":
                voters.replace(victim, next(node for node in world.nodes if node not in voters.members), other)
            case "snapshot":
                with world.partition([victim]):
                    for _ in range(24):  # enough to compact the log
                        voters.demand_progress(other, bytes(100_000))
                voters.demand_caught_up(victim)
            case _:
                faults = _inject(voters, kind, victim)
                world.run_for(2 * rng.random())
                voters.demand_progress(other)
                for fault in faults:
                    fault.asked = False  # an idle voter may not have used its disk or its clock
                    fault.remove()
        voters.demand_progress(victim)
    for node in voters.members:
        voters.demand_caught_up(node)
    users.check()
    world.sometimes(len(voters.invariants.leaders) > 1, "the leader changed")


@scenario(nodes=4, seeds=range(10))
def consensus_chaos(world: World) -> None:
    """Keys stay linearizable and a lock has one holder while faults overlap. Afterwards all members make progress."""
    voters = CheckedGroup(world)
    rng = world.seed.stream("consensus")
    users = ConsensusUsers(world)

    async def write(member: SimNode[Any]) -> None:
        """Consensus reads no wall clock, and a member that does not vote needs no disk. Their faults must fire too."""
        while True:
            await asyncio.sleep(3 * rng.random())
            with suppress(MeshError):
                member.node.register("beside").set(member.name)

    def begin(member: SimNode[Any]) -> None:
        world.start_in(member, write(member))

    world.on_start.append(begin)
    for node in world.nodes:
        begin(node)
    # One voter may lose its disk. With dead machines or damaged records beside that, a majority could be lost for good.
    classes = [kind for kind in CORE if kind not in ("death", "rot")]
    nemesis = Nemesis(world, draw_plan(world, CHAOS_S, classes, aimed=False))
    nemesis.run(CHAOS_S)
    nemesis.end()
    for node in world.nodes:
        voters.demand_progress(node)
    for node in list(voters.members):
        if node.name in world.damage.lost_epochs:
            voters.replace(node, node, node)
        voters.demand_caught_up(node)
    users.check()


@scenario(nodes=4, seeds=range(10))
def lease_expires_in_the_queue(world: World) -> None:
    """A caller's lease expires while it waits for a lock, and a third caller takes the lock. The stale notice that the
    lock was free does not make the caller a second holder (Jepsen's report on etcd 3.4.3)."""
    CheckedGroup(world)
    first, third, _, waiter = world.nodes
    resource = FencedResource()
    holders = []

    async def hold(member: SimNode[Any], seconds: float) -> None:
        async with member.node.lock("resource", ttl=1.5) as lease:
            if lease.lost.is_set():
                raise Violated(f"{member.name} was given a lease that had expired")
            resource.enter(lease)
            holders.append(member)
            await asyncio.sleep(seconds)

    for member, seconds in ((first, 1.0), (waiter, 0.1), (third, 4.0)):
        world.start_in(member, hold(member, seconds))
        world.run_for(0.3)
    with waiter.pause():  # the first holder releases meanwhile, and the notice is queued for the waiter
        world.run_until(lambda: third in holders, within=5.0)
    world.run_until(lambda: waiter in holders, within=PROGRESS_S)
    if holders != [first, third, waiter]:
        raise Violated(f"the lock was held by {holders}")

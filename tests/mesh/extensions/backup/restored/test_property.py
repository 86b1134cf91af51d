"""Backups at different moments, and restores of one, some or all members, once or twice."""

from contextlib import suppress

import pytest

from gossamer import QuotaExceeded, TaskOver
from gossamer.sim import World
from tests.mesh.extensions.backup.restored.shop import Shop, back_up, waits

UNITS = 30  # of each member


class Run:
    def __init__(self, world):
        self.world = world
        self.rng = world.seed.stream("restores")
        self.shop = Shop(world, self.rng.choice([1, 2, 3, 3, 4, 5]))
        self.members = self.shop.members
        self.voters = [member.name for member in self.members[:3]]
        self.highest = 0  # of all tokens and versions
        self.sold = self.taken = 0
        world.run(self.members[0].node.voters.found(*self.voters))
        for member in self.members:
            member.node.bounded_counter("stock").increment(UNITS)
            member.node.namespace("default").quota("calls").grant(UNITS)
        world.run_for(1)

    async def serve(self, node):
        async with node.lock("till") as lease:
            assert lease.token > self.highest
            self.highest = await node.kv("shop").put("last", lease.token)
            assert self.highest > lease.token
        node.bounded_counter("stock").decrement()
        self.sold += 1
        await node.namespace("default").quota("calls").take(1, wait=10)
        self.taken += 1
        if self.rng.random() < 0.2:
            await node.submit("basket")
        await node.submit("order", {"after": self.rng.choice([0.01, 1, 3])})

    def work(self):
        member = self.rng.choice(self.members)
        self.world.run_in(member, self.serve(member.node))
        self.world.run_for(self.rng.choice([0, 0.02, 1.5]))

    def restore(self, backups):
        world = self.world
        world.run_for(0.5)  # a write that no other member has is lost with its disk
        for index in backups:
            self.rng.choice([self.members[index].crash, self.members[index].kill])()
        world.run_for(self.rng.choice([0, 8]))
        written = []
        for index, backup in backups.items():
            member = self.members[index] = self.shop.restore(backup)
            member.node.set("written").add(member.name)
            world.run(member.node.space().flush())
            written.append(member.name)
            world.run_for(self.rng.choice([0, 0.3, 2.5]))
            if self.rng.random() < 0.3:
                member.kill()
                member.restart()
        world.run_for(20)
        for member in self.members:
            assert set(written) <= set(member.node.set("written")) and not member.node.space().rejected_writes()
            assert "shares" not in waits(member) and "vote" not in waits(member)
        voters = world.run(self.members[0].node.voters.list())
        assert [(voter.name, voter.problem) for voter in voters] == [(name, "") for name in self.voters]

    async def finish_tasks(self, node):
        for summary in await node.tasks():
            task = node.task(summary.id)
            with suppress(TaskOver):
                await task.resolve(accept=True)

    async def drain_quota(self, node):
        with suppress(QuotaExceeded):
            while True:
                await node.namespace("default").quota("calls").take(5, wait=2)
                self.taken += 5


@pytest.mark.parametrize("seed", [*range(2), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 200))])
def test_a_restore_repeats_nothing_by_itself(seed):
    with World(seed) as world:
        run = Run(world)
        members, effects, rng = run.members, run.shop.effects, run.rng
        size = len(members)
        backups = {}
        for index in rng.sample(range(size), rng.choice([1, rng.randint(1, size), size])):
            run.work()
            backups[index] = back_up(members[index])
        is_whole = len(backups) == size
        for _ in range(rng.choice([1, 2])):
            for _ in range(3):
                run.work()
            run.restore(backups)
        run.work()
        del effects["clean-up"]
        assert set(effects.values()) <= {1}

        first = members[0]
        for pause in (5, 15):  # a parent is held a second time if the backup lacks its child
            world.run_in(first, run.finish_tasks(first.node))
            world.run_for(pause)
        for task in world.run_in(first, first.node.tasks()):
            assert task.state == "completed" or "Uncertain" in task.error
        assert not any(map(waits, members))

        rights = sum(member.node.bounded_counter("stock").rights for member in members)
        assert rights == first.node.bounded_counter("stock").value
        world.run_in(first, run.drain_quota(first.node))
        assert run.taken > size * UNITS - 5
        if not is_whole:
            assert run.sold + rights == size * UNITS >= run.taken

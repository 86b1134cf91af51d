"""The quota of ``examples/users`` under faults, as the model that writes the drafts sees it."""

import asyncio
import time
from dataclasses import dataclass
from random import Random

import pytest

from examples.users import worker
from gossamer import TaskFailed
from gossamer.sim import World

LIMITS = {"ada": 2, "bob": 1}
FAULTS = ("crash", "restart", "retire", "short partition", "long partition")
SEEDS = [*range(len(FAULTS)), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(len(FAULTS), 200))]


@dataclass
class Draft:
    user: str
    task: str
    node: str
    began: float
    last_seen: float  # a crashed worker cannot report the end


class Model:
    """Replaces ``worker.write``, and records each draft. Its topic is the user's name."""

    def __init__(self, world):
        self.world = world
        self.drafts = []

    async def write(self, ctx, topic, pages):
        draft = Draft(topic, ctx.id, worker.accounts.node.name, self.world.now, self.world.now)
        self.drafts.append(draft)
        for _ in range(4 * pages):
            await asyncio.sleep(0.25)
            draft.last_seen = self.world.now
        return topic


def peak(drafts, user):
    """The most drafts of ``user`` that ran at once."""
    own = [draft for draft in drafts if draft.user == user]
    return max((sum(other.began <= draft.began < other.last_seen for other in own) for draft in own), default=0)


async def approve(task):
    """Return the result of a report, or its error."""
    async for event in task.events():
        if event.question:
            await task.answer(True)
            break
    try:
        return await task
    except TaskFailed as failed:
        return failed.error


@pytest.mark.parametrize("seed", SEEDS)
def test_the_quota_holds_and_returns(seed, monkeypatch):
    rng = Random(seed)
    fault = FAULTS[seed % len(FAULTS)]
    with World(seed=seed) as world:
        model = Model(world)
        monkeypatch.setattr(worker, "write", model.write)
        front, *workers = hosts = world.spawn(names=["front", "one", "two"])
        for host in workers:
            host.node.add(worker.accounts)
        world.run_for(3)
        for user, limit in LIMITS.items():
            world.run_in(front, front.node.call("add-user", {"name": user, "drafts": limit}, agent="accounts"))
        world.run_for(1)
        tasks = []

        def submit(rounds, pages):
            for user in [*LIMITS] * rounds:
                arguments = {"topic": user, "pages": pages}
                tasks.append(world.run_in(front, front.node.submit("report", arguments, namespace=user)))
                world.run_for(rng.uniform(0, 1))

        def finish():
            for task in tasks:
                outcome = world.run_in(front, approve(task), within=300)
                has_begun = any(draft.task == task.id for draft in model.drafts)
                assert ("published" if has_begun else "your quota of drafts") in outcome
            tasks.clear()

        submit(1, pages=1)  # these are paused during the fault
        world.run_for(3)
        submit(rng.randint(1, 3), pages=25)
        world.run_for(0.5)
        victim = next(host for host in workers if host.name == model.drafts[-1].node)
        excused = []
        if "partition" in fault:
            with world.partition([victim], [host for host in hosts if host is not victim]):
                submit(1, pages=2)
                if fault == "long partition":
                    # These continue while the majority reuses their units, as the guide says.
                    excused = [draft for draft in model.drafts if draft.node == victim.name]
                    world.run_for(worker.TTL_S + rng.uniform(0, 2 * worker.RETIRE_S))
                    submit(2, pages=2)
                world.run_for(rng.uniform(1, 4))
        else:
            victim.crash()
            submit(1, pages=2)
            world.run_for(rng.uniform(4, 2 * worker.TTL_S))
            if fault == "restart":
                victim.restart()
                victim.node.add(worker.accounts)
            elif fault == "retire":
                front.node.retire(victim.name)
        submit(2, pages=2)
        finish()
        for user, limit in LIMITS.items():
            assert peak([draft for draft in model.drafts if draft not in excused], user) <= limit
            assert peak(excused, user) <= limit

        world.run_for(worker.TTL_S)
        model.drafts.clear()
        submit(3, pages=10)
        finish()
        assert {user: peak(model.drafts, user) for user in LIMITS} == LIMITS


def one_user(world):
    """Start the service with a quota of one draft. Returns the function that submits a report."""
    (host,) = world.spawn(1)
    host.node.add(worker.accounts)
    world.run_for(3)
    world.run(host.node.call("add-user", {"name": "ada", "drafts": 1}, agent="accounts"))
    world.run_for(1)

    def submit(topic, pages=1):
        return world.run(host.node.submit("report", {"topic": topic, "pages": pages}, namespace="ada"))

    return submit


def test_a_draft_that_is_retried_waits_for_newer_work_and_hides_its_error(monkeypatch):
    tries = []

    async def write(ctx, topic, pages):
        tries.append(topic)
        if topic == "broken" or len(tries) == 1:
            raise ConnectionError("https://model.example/?key=SECRET")
        await asyncio.sleep(pages)
        return topic

    monkeypatch.setattr(worker, "write", write)
    with World(seed=1) as world:
        submit = one_user(world)
        first = submit("first")
        world.run_until(lambda: tries, within=5)
        world.run_for(0.05)
        submit("second", pages=100)
        assert world.run(approve(first), within=300) == "published"
        assert tries == ["first", "second", "first"]
        assert world.run(approve(submit("broken")), within=300) == "RuntimeError: the draft has failed; try later"


def test_a_cancelled_draft_keeps_its_unit_while_its_thread_runs(monkeypatch):
    async def write(ctx, topic, pages):
        await worker.in_thread(lambda: time.sleep(pages))
        return topic

    monkeypatch.setattr(worker, "write", write)
    with World(seed=1) as world:
        submit = one_user(world)
        first = submit("first", pages=100)
        world.run_for(1)
        world.run(first.cancel())
        for _ in range(3):
            assert "your quota of drafts" in world.run(approve(submit("second")))
            world.run_for(40)
        assert world.run(approve(submit("third"))) == "published"

"""After any deploy a task ends consistently with its recorded effects, or is held with a reason.

python -m tests.mesh.extensions.tasks.promises.test_deploys 0 1000     these seeds, and what they reached
"""

from __future__ import annotations

import asyncio
import logging
import re
import sys
from collections import Counter
from contextlib import suppress
from math import inf
from random import Random
from typing import Any

import pytest

from gossamer import MeshError, Node, TaskHandle
from gossamer.mesh.extensions.tasks.execution.replay_check import ReplayCheck
from gossamer.sim import World
from tests.mesh.extensions.tasks.promises.deploys import (
    EDITS,
    HARMLESS,
    HELPER,
    Bank,
    Call,
    Release,
    Releases,
    calls_in,
)
from tests.mesh.extensions.tasks.support import SECRET

pytestmark = pytest.mark.pure

ORDERS = 2  # they share the lock
WITHIN_S = 200.0
RETRIES_MAX = 6


class Site:
    """A worker, alone or with two other keepers, and the person who attends to its orders."""

    def __init__(self, world: World, release: Release, size: int) -> None:
        self.world = world
        self.releases = [release]
        self.bank = Bank()
        self.reached: Counter[str] = Counter()
        self.tasks: list[TaskHandle] = []
        nodes = world.spawn(names=["worker", "keeper", "desk"][:size], program=self.program)
        self.worker = nodes[0]
        self.desk = nodes[-1]
        world.run_for(1.0)
        if any(call.kind == "lock" for call in calls_in(release)):
            self.run(self.desk.node.voters.found(self.desk.name))
            world.run_for(0.5)
            self.reached["lock"] += 1

    def program(self, name: str, **options: Any) -> Node:
        node = Node(name, secret=SECRET, **options)
        if name == "worker":
            node.add(self.bank.agent(self.releases[-1]))
        return node

    def run(self, work: Any) -> Any:
        return self.world.run_in(self.desk, work, within=WITHIN_S)

    def restart(self, *, kills: bool) -> None:
        if kills:
            self.worker.kill()
            self.reached["kill"] += 1
        else:
            self.worker.stop()
        self.world.run_until(lambda: not self.worker.alive)
        self.worker.restart()
        self.world.run_for(1.0)
        self.tasks = [self.desk.node.task(task.id) for task in self.tasks]

    async def attend(self, events: float = inf) -> list[str]:
        """Approve and retry until the bank has seen ``events`` more, or all tasks rest. Returns their ends."""
        limit = self.bank.events + events
        while True:
            await asyncio.sleep(0.25)
            ends = [end_of(task) for task in self.tasks]
            if all(ends) or self.bank.events >= limit:
                return ends
            for number, end in enumerate(ends):
                if not end:
                    with suppress(MeshError):
                        await self.help(number)

    async def help(self, number: int) -> None:
        task = self.tasks[number]
        status = task.known
        if status.state == "failed":
            assert status.retry.count < RETRIES_MAX and re.search("declined|LeaseLost", status.error), status.error
            self.reached["retry of a parent" if status.children else "retry"] += 1
            self.bank.retried.add(number)
            await task.retry()
        elif is_held_for_lock(task):
            self.reached["held for a lock"] += 1
            await task.resolve(accept=True)
        for asked in status.open_questions:
            self.bank.events += 1
            await task.answer(int(asked.text), question=asked.name)


def is_held_for_lock(task: TaskHandle) -> bool:
    return "under a new lease" in task.reason


def end_of(task: TaskHandle) -> str:
    status = task.status
    if status.state == "pending" and status.next_ms is not None and not is_held_for_lock(task):
        return "held"
    if "Uncertain" in status.error:
        return "uncertain"
    return "completed" if status.state == "completed" else ""


def check_seed(seed: int) -> Counter[str]:
    """Run two orders through one or two deploys, and return what happened."""
    rng = Random(seed)
    draws = Releases(rng)
    is_harmless = rng.random() < 0.35
    with World(seed) as world:
        # One node costs a third of three, and replays in the same way.
        site = Site(world, draws.first(), size=1 if seed % 10 else 3)
        for number in range(ORDERS):
            site.tasks.append(site.run(site.desk.node.submit("order", number)))
            world.run_for(rng.random())
        for _ in range(rng.randint(1, 2)):
            if all(site.run(site.attend(events=rng.randint(0, 5)))):
                break
            for edit in rng.choices(HARMLESS if is_harmless else EDITS, k=2):
                site.releases.append(draws.changed(site.releases[-1], edit))
            site.reached["harmless deploy" if is_harmless else "deploy"] += 1
            site.restart(kills=rng.random() < 0.25)

        ends = site.run(site.attend())
        site.reached.update(ends)
        for task, end in zip(site.tasks, ends, strict=True):
            if end == "held":
                assert not is_harmless, task.reason
                assert any(call.name in task.reason for call in calls_in(*site.releases)), task.reason
            elif end == "completed":
                assert not task.known.result, f"inconsistent: {task.known.result}"
            else:
                assert site.reached["kill"], task.known.error
        assert all(len(amounts) == 1 for amounts in site.bank.paid.values()), f"paid twice: {site.bank.paid}"
        assert not site.bank.misled, f"inconsistent: {site.bank.misled}"

        for task in site.tasks:
            if "--accept" in task.reason:
                site.run(task.resolve(accept=True))
                site.run(site.attend())
                assert "--accept" not in task.reason, f"held again: {task.reason}"
                site.reached["accepted"] += 1
        for fault in world.faults:
            fault.asked = False  # a drawn fault need not have an effect
    return site.reached


@pytest.mark.parametrize("seed", [*range(16), 145, 153, 267])
def test_a_task_ends_consistently_or_is_held(seed: int) -> None:
    check_seed(seed)


def check_helper_seed(seed: int) -> Counter[str]:
    """An order is approved before its other calls. No edit in a helper module makes it pay for another price."""
    rng = Random(seed)
    draws = Releases(rng)
    approval = draws.call("ask")
    calls = (approval, *draws.calls(rng.randint(2, 5), ("parallel", "nested")), draws.call("once"))
    with World(seed) as world:
        site = Site(world, Release(calls), size=1)
        site.tasks.append(site.run(site.desk.node.submit("order", 0)))
        world.run_for(0.5)
        for _ in range(rng.randint(1, 2)):
            site.releases.append(draws.changed(site.releases[-1], HELPER))
            site.restart(kills=rng.random() < 0.25)
            site.run(site.attend(events=rng.randint(0, 3)))
        assert site.run(site.attend()) == ["held"] and approval.name in site.tasks[0].reason
        assert not site.bank.paid, f"paid for another price: {site.bank.paid}"
        for fault in world.faults:
            fault.asked = False  # a drawn fault need not have an effect
    return site.reached


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(6, 200))])
def test_an_edit_in_a_helper_module_pays_no_other_price(seed: int) -> None:
    check_helper_seed(seed)


@pytest.mark.parametrize("kills", [False, True])
def test_an_answer_for_a_live_value_holds_its_task_until_it_is_accepted(*, kills: bool) -> None:
    calls = (Call("ask", 1, "approval", has_time=True), Call("step", 2, "pack", seconds=3.0), Call("once", 3, "pay"))
    with World(0) as world:
        site = Site(world, Release(calls), size=1)
        site.tasks.append(site.run(site.desk.node.submit("order", 0)))
        site.run(site.attend(events=1))
        site.restart(kills=kills)
        assert site.run(site.attend()) == ["held"] and not site.bank.paid

        site.run(site.tasks[0].resolve(accept=True))
        assert site.run(site.attend()) == ["completed"]
        assert site.bank.paid == {(0, 3): [103]}


@pytest.mark.soak
@pytest.mark.parametrize("first", range(0, 1000, 100))
def test_a_task_ends_consistently_or_is_held_for_many_seeds(first: int) -> None:
    reached = sum(map(check_seed, range(first, first + 100)), Counter[str]())
    assert all(reached[what] for what in ("held", "accepted", "harmless deploy", "lock", "retry of a parent"))


@pytest.mark.slow
@pytest.mark.parametrize(("method", "finding"), [("judge", "paid twice"), ("record", "inconsistent|paid twice")])
def test_the_property_fails_without_a_check(method: str, finding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ReplayCheck, method, lambda self, operation: None)
    with pytest.raises(AssertionError, match=finding):
        for seed in range(100):
            check_seed(seed)


def main(first: int, end: int) -> bool:
    """Print each seed that fails, and return whether there is one."""
    if end - first > 1:
        logging.disable(logging.WARNING)
    reached: Counter[str] = Counter()
    for seed in range(first, end):
        try:
            reached += check_seed(seed)
        except Exception as error:  # noqa: BLE001 - the other seeds still run
            reached["failed seeds"] += 1
            print(f"seed {seed}: {error!r:.400}", flush=True)
    print(dict(reached))
    return "failed seeds" in reached


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2])))

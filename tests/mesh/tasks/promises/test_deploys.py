"""After any deploy a task ends consistently with its recorded effects, or is held with a reason.

python -m tests.mesh.tasks.promises.test_deploys 0 1000     these seeds, and what they reached
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from gossamer import MeshError, Node, TaskHandle
from gossamer.sim import World
from mesh.work.tasks.execution.replay_check import ReplayCheck
from tests.mesh.tasks.promises.deploys import EDITS, HARMLESS, Bank, Releases, calls_in
from tests.mesh.tasks.support import SECRET

pytestmark = pytest.mark.pure

ORDERS = 2  # they share the lock
WITHIN_S = 900.0
RETRIES_MAX = 6


async def attend(task: TaskHandle, number: int, bank: Bank, reached: Counter[str]) -> str:
    """Approve the amounts that the task shows, and retry it. Returns how it has ended, or "held"."""
    retries = 0
    while True:
        await asyncio.sleep(0.5)
        status = task.status
        if status.state == "completed":
            return "completed"
        if status.state == "pending" and status.next_ms is not None:
            return "held"
        if "Uncertain" in status.error:
            return "uncertain"
        with suppress(MeshError):
            if status.state == "failed":
                assert retries < RETRIES_MAX and ("declined" in status.error or "LeaseLost" in status.error), (
                    status.error
                )
                retries += 1
                reached["retry of a parent" if status.children else "retry"] += 1
                bank.retried.add(number)
                await task.retry()
            for asked in status.open_questions:
                bank.events += 1
                await task.answer(int(asked.text), question=asked.name)


def check_seed(seed: int) -> Counter[str]:
    """Run two orders through one or two deploys, and return what happened."""
    rng = Random(seed)
    draws = Releases(rng)
    releases = [draws.first()]
    is_harmless = rng.random() < 0.35
    bank = Bank()
    reached: Counter[str] = Counter()

    def program(name: str, **options: object) -> Node:
        node = Node(name, secret=SECRET, **options)
        if name == "worker":
            node.add(bank.agent(releases[-1]))
        return node

    with World(seed) as world:
        desk, worker, _ = world.spawn(names=["desk", "worker", "keeper"], program=program)
        world.run_for(1.0)
        if any(call.kind == "lock" for call in calls_in(*releases)):
            world.run_in(desk, desk.node.voters.found("desk"))
            world.run_for(0.5)
            reached["lock"] += 1
        tasks = []
        people = []
        for number in range(ORDERS):
            tasks.append(world.run_in(desk, desk.node.submit("order", number)))
            people.append(world.start(attend(tasks[-1], number, bank, reached)))
            world.run_for(rng.random())

        def wait_for_events(count: float) -> None:
            world.run_until(lambda: bank.events >= count or all(person.done() for person in people), within=WITHIN_S)

        has_killed = False
        for _ in range(rng.randint(1, 2)):
            wait_for_events(bank.events + rng.randint(0, 5))
            if all(person.done() for person in people):
                break
            for edit in rng.choices(HARMLESS if is_harmless else EDITS, k=2):
                releases.append(draws.changed(releases[-1], edit))
            reached["harmless deploy" if is_harmless else "deploy"] += 1
            if rng.random() < 0.25:
                has_killed = True
                worker.kill()
            else:
                worker.stop()
            world.run_until(lambda: not worker.alive)
            worker.restart()
            world.run_for(1.0)
        wait_for_events(float("inf"))

        held = []
        for number, task in enumerate(tasks):
            people[number].result()
            # The second deploy may have ended a hold.
            end = world.run(attend(task, number, bank, reached), WITHIN_S)
            reached[end] += 1
            if end == "held":
                assert not is_harmless, task.reason
                assert any(call.name in task.reason for call in calls_in(*releases)), task.reason
                held.append(number)
            elif end == "completed":
                assert not task.known.result, f"inconsistent: {task.known.result}"
            else:
                assert has_killed, task.known.error
        assert all(len(amounts) == 1 for amounts in bank.paid.values()), f"paid twice: {bank.paid}"
        assert not bank.misled, f"inconsistent: {bank.misled}"

        for number in held:
            if "--accept" in tasks[number].reason:
                world.run(tasks[number].resolve(accept=True))
                world.run(attend(tasks[number], number, bank, reached), WITHIN_S)
                assert "--accept" not in tasks[number].reason, tasks[number].reason
                reached["accepted"] += 1
        for fault in world.faults:
            fault.asked = False  # a drawn fault need not have an effect
    return reached


@pytest.mark.parametrize("seed", range(15))
def test_a_task_ends_consistently_or_is_held(seed: int) -> None:
    check_seed(seed)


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

"""Generated sagas under faults: by the ledger of an outside service, each order is complete or fully undone."""

import asyncio
import time
from contextlib import suppress
from itertools import count
from random import Random

import pytest

from gossamer import Agent, Fatal, MeshError, TaskContext
from gossamer.mesh.extensions.tasks.journal.undo_records import UndoRecords
from gossamer.sim import World

ORDERS = 4
FAULTS = ("kill", "crash", "stop", "partition", "freeze", "deploy", "power cut")
WAYS = ("coroutine", "plain function", "to_thread", "local capability")  # to have an effect


class Service:
    """Refuses an effect after its undo."""

    def __init__(self):
        self.booked = set()
        self.released = []
        self.refused = []
        self.numbers = count()

    def book(self, part):
        if part["key"] in self.released:
            self.refused.append(part["key"])
            raise Fatal("it was released")
        if part["fails"] != "before":
            self.booked.add(part["key"])
        if part["fails"]:
            raise Fatal("sold out")


def draw_part(rng, key, depth):
    kind = rng.choice(["effect", "series", "group", "gather", "child"]) if depth else "effect"
    if kind != "effect":
        return {"kind": kind, "key": key, "parts": [draw_part(rng, f"{key}.{n}", depth - 1) for n in range(2)]}
    return {
        "kind": rng.choice(["once", "step"]),
        "key": key,
        "seconds": rng.choice([0, 0.3, 1, 2, 12]),
        "way": rng.choices(WAYS, [4, 2, 2, 2])[0],
        "fails": rng.choice(["before", "after"]) if rng.random() < 0.06 else "",
        "timeout": rng.choice([None] * 9 + [1.5]),
    }


def keys_of(part):
    return [key for inner in part["parts"] for key in keys_of(inner)] if "parts" in part else [part["key"]]


def shop(service, release=0):
    """Each ``release`` adds a step, and from the second one on renames the effects, which holds open orders."""
    agent = Agent("shop")

    async def book(part):
        await asyncio.sleep(part["seconds"] / 2)
        service.book(part)
        await asyncio.sleep(part["seconds"] / 2)

    def book_in_thread(part):
        time.sleep(part["seconds"])
        service.book(part)

    async def book_through_thread(part):
        await asyncio.to_thread(book_in_thread, part)

    # Each node offers it under a name of its own, so that the call stays on that node.
    capability = f"book-{next(service.numbers)}"
    agent.capability(capability)(book_in_thread)

    async def book_through_capability(part):
        await agent.node.call(capability, {"part": part})

    effects = dict(zip(WAYS, (book, book_in_thread, book_through_thread, book_through_capability), strict=True))

    @agent.task("give-back")
    async def give_back(ctx: TaskContext, key: str) -> None:
        await ctx.step("wait", asyncio.sleep, 0.3)
        service.released.append(key)

    async def run(ctx, part):
        kind = part["kind"]
        if kind in ("once", "step"):
            await ctx.undo(part["key"], give_back, {"key": part["key"]})
            call = getattr(ctx.options(timeout=part["timeout"]), kind)
            await call(part["key"] + "!" * (release > 1), effects[part["way"]], part)
        elif kind == "child":
            for key in keys_of(part):
                await ctx.undo(key, "give-back", {"key": key})
            await (await ctx.submit("order", {"plan": {**part, "kind": "series"}}, name=part["key"]))
        elif kind == "gather":
            await asyncio.gather(*(run(ctx, inner) for inner in part["parts"]))
        elif kind == "group":
            async with asyncio.TaskGroup() as group:
                for inner in part["parts"]:
                    group.create_task(run(ctx, inner))
        else:
            for inner in part["parts"]:
                await run(ctx, inner)

    async def order(ctx: TaskContext, plan: dict) -> None:
        for number in range(release):
            await ctx.step(f"added-{number}", asyncio.sleep, 0)
        await run(ctx, plan)

    agent.task("order")(order)
    agent.task("urgent-order", timeout=3, retries=1)(order)
    return agent


def check_sagas(seed):
    rng = Random(seed)
    service = Service()
    plans = [{"kind": "series", "parts": [draw_part(rng, f"{n}.{m}", 2) for m in range(2)]} for n in range(ORDERS)]
    faults = rng.choices(FAULTS, k=rng.randrange(4))
    release = 0

    async def cancel(task, after_s):
        await asyncio.sleep(after_s)
        with suppress(MeshError):
            await task.cancel()

    def restart(host):
        host.restart()
        host.node.add(shop(service, release))

    with World(seed=seed, skip_idle=True) as world:
        desk, *workers = world.spawn(4)
        for host in workers:
            host.node.add(shop(service))
        world.run_for(1)
        names = rng.choices(["order", "urgent-order"], [4, 1], k=ORDERS)
        tasks = [world.run(desk.node.submit(name, {"plan": plan})) for name, plan in zip(names, plans, strict=True)]
        for task in tasks:
            if rng.random() < 0.35:
                world.start_in(desk, cancel(task, rng.expovariate(1 / 5)))
        for fault in faults:
            world.run_for(rng.expovariate(1 / 3))
            victim = rng.choice(workers)
            outage_s = rng.choice([1, 5, 50])
            if fault in ("partition", "freeze"):
                side = rng.sample(workers, rng.choice([1, 2]))
                others = [host for host in world.nodes if host not in side]
                with victim.pause() if fault == "freeze" else world.partition(side, others):
                    world.run_for(outage_s + 2)
            elif fault == "deploy":
                release += rng.choice([1, 2])
                for host in workers:
                    host.stop()
                    restart(host)
                    world.run_for(1)
            else:
                victims = workers if fault == "power cut" else [victim]
                for host in victims:
                    getattr(host, "crash" if fault == "power cut" else fault)()
                world.run_for(outage_s)
                for host in victims:
                    restart(host)

        deadline = world.now + 900
        for task, plan in zip(tasks, plans, strict=True):
            while not task.known.is_over or task.known.is_provisional or task.known.is_cleaning_up:
                assert world.now < deadline, (faults, task.state, task.reason)
                world.run_for(2)
                with suppress(MeshError):
                    world.run(task.refresh())
                if "is held" in task.reason:
                    world.run(cancel(task, 0))
            check_order(service, plan, task.known.state)
        world.run_for(15)
        for task, plan in zip(tasks, plans, strict=True):
            check_order(service, plan, task.known.state)
    assert faults or not service.refused, "an undo has overtaken an effect on a healthy node"
    return [task.known.state for task in tasks]


def check_order(service, plan, state):
    keys = set(keys_of(plan))
    standing = (keys & service.booked) - set(service.released)
    assert standing == (keys if state == "completed" else set()), f"the order is {state}"
    first, second = (
        [service.released.index(key) for key in keys_of(part) if key in service.released] for part in plan["parts"]
    )
    assert not second or max(second) < min(first), "the undos have not run in reverse order"


def marks_of(seed):
    return () if seed < 8 else pytest.mark.slow if seed < 60 else pytest.mark.soak


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=marks_of(seed)) for seed in range(1000)])
def test_each_order_is_complete_or_fully_undone(seed):
    check_sagas(seed)


def test_the_ledger_shows_a_lost_undo(monkeypatch):
    monkeypatch.setattr(UndoRecords, "end", lambda undos, entry: undos.pending.clear())
    with pytest.raises(AssertionError, match="the order is"):
        for seed in range(8):
            check_sagas(seed)

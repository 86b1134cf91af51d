"""Tasks, jobs and durable messages use a rate-limited service under kills, partitions and cancels.

The ledger of that service is the oracle: all work that was not canceled completes, no `once` repeats, and no canceled
order stays charged.
"""

import asyncio
from collections import Counter, defaultdict
from contextlib import suppress
from itertools import count
from random import Random

import pytest

from gossamer import Agent, MeshError, Message, RetryAfter, TaskContext, Uncertain
from gossamer.mesh.base.rate_limits import RateLimits
from gossamer.mesh.extensions.tasks.execution.step import Step
from gossamer.sim import World

WINDOW_S = 5
LIMIT = 2  # requests to one endpoint in each window
QUESTIONS = 14
PATIENCE_S = 600  # steps that meet the limit again compete with new tasks, so one may lose many windows
ITEMS = 6
LETTERS = 6
ORDERS = 4
NOTICE_S = 1.0  # for a cancel to reach the node that runs its task


class Service:
    """Has one rate limit for each endpoint."""

    def __init__(self, world):
        self._world = world
        self._requests = Counter()
        self._voided = set()
        self.served = defaultdict(set)  # by endpoint
        self.payments = Counter()  # all requests, also the refused ones
        self.charged_at = {}  # by order and number of the try

    async def serve(self, endpoint: str, key: int) -> None:
        window, elapsed_s = divmod(self._world.now, WINDOW_S)
        self._requests[endpoint, window] += 1
        if self._requests[endpoint, window] > LIMIT:
            raise RetryAfter(WINDOW_S - elapsed_s + 0.01, shared=True)
        self.served[endpoint].add(key)

    async def charge(self, order: int, number: int) -> None:
        self.payments[order, number] += 1
        await self.serve("charge", order)
        if (order, number) not in self._voided and order not in self.served["refund"]:
            self.charged_at[order, number] = self._world.now
        await asyncio.sleep(2)

    async def settle(self, order: int, number: int) -> bool:
        """Return whether that try was charged, and ignore it if it arrives later."""
        self._voided.add((order, number))
        return (order, number) in self.charged_at

    def standing_charges(self, order):
        if order in self.served["refund"]:
            return []
        return [at for (charged, _), at in self.charged_at.items() if charged == order]


def deploy(node, service):
    agent = Agent("worker")

    @agent.capability("serve", idempotent=True, max_concurrency=2)
    async def serve(key: int) -> None:
        await service.serve("ask", key)

    @agent.task("ask", max_concurrency=1)
    async def ask(ctx: TaskContext, key: int, is_remote: bool) -> None:
        call = (node.call, "serve") if is_remote else (serve,)
        await ctx.options(retry_for=PATIENCE_S).step("ask", *call, key)

    @agent.capability("embed", idempotent=True, max_concurrency=2)
    async def embed(item: int) -> int:
        await service.serve("embed", item)
        return -item

    @agent.task("index")
    async def index(ctx: TaskContext) -> list[int]:
        return await ctx.step("embed", node.call_each, "embed", [*range(ITEMS)])

    @agent.task("refund")
    async def refund(ctx: TaskContext, order: int) -> None:
        await ctx.options(retry_for=600).step("refund", service.serve, "refund", order)

    @agent.task("order")
    async def buy(ctx: TaskContext, order: int) -> None:
        await ctx.undo("payment", refund, order)
        for number in count():
            with suppress(MeshError, Uncertain):
                await ctx.once(f"charge {number}", node.call, "charge", {"order": order, "number": number})
                return
            if await ctx.step(f"settle {number}", service.settle, order, number):
                return
            await ctx.sleep(2, f"pause {number}")

    @node.on_message
    async def mail(message: Message[int]) -> None:
        await service.serve("mail", message.body)

    node.add(agent)


def check_work(seed):
    rng = Random(seed)
    is_remote = rng.random() < 0.5
    cancels = {order: rng.uniform(0, 8) for order in range(ORDERS) if rng.random() < 0.5}
    canceled_at = {}
    partitions = []

    async def finish(name, arguments=None):
        return await (await desk.node.submit(name, arguments)).result(firm=True)

    async def cancel(order):
        await asyncio.sleep(cancels[order])
        with suppress(MeshError):
            await orders[order].cancel()
            canceled_at[order] = world.now

    async def work():
        job = finish("index") if rng.random() < 0.5 else desk.node.call_each("embed", range(ITEMS))
        questions = [finish("ask", {"key": key, "is_remote": is_remote}) for key in range(QUESTIONS)]
        return await asyncio.gather(job, *questions, *map(cancel, cancels), return_exceptions=True)

    with World(seed=seed, skip_idle=True) as world:
        service = Service(world)
        desk, *workers = world.spawn(3)
        desk.node.add(Agent("bank")).capability("charge", max_concurrency=1)(service.charge)
        for host in workers:
            deploy(host.node, service)
        world.run_for(rng.uniform(1, WINDOW_S))
        for letter in range(LETTERS):
            world.run(desk.node.send(rng.choice(workers).name, letter, durable=True))
        orders = [world.run(desk.node.submit("order", order)) for order in range(ORDERS)]
        running = world.start_in(desk, work())
        for fault in rng.choices(["kill", "crash", "partition"], k=rng.randint(1, 3)):
            world.run_for(rng.uniform(1, 8))
            victim = rng.choice(workers)
            outage_s = rng.choice([2, 5, 12])
            if fault == "partition":
                partitions.append((world.now, world.now + outage_s))
                with world.partition([victim], [host for host in world.nodes if host is not victim]):
                    world.run_for(outage_s)
            else:
                getattr(victim, fault)()
                world.run_for(outage_s)
                victim.restart()
                deploy(victim.node, service)
        world.run_until(running.done, within=600)
        for _ in range(50):
            world.run_for(WINDOW_S)
            statuses = [world.run(task.refresh()) for task in orders]
            is_settled = all(status.is_over and not status.is_cleaning_up for status in statuses)
            if is_settled and len(service.served["mail"]) == LETTERS:
                break

    for endpoint, total in [("embed", ITEMS), ("mail", LETTERS), ("ask", QUESTIONS)]:
        assert service.served[endpoint] == set(range(total)), f"work for {endpoint!r} was lost"
    vectors, *others = running.result()
    assert vectors == [-item for item in range(ITEMS)]
    assert not any(others)
    assert set(service.payments.values()) <= {1}, "a once has run twice"
    for order, state in enumerate(status.state for status in statuses):
        charges = service.standing_charges(order)
        assert state == "completed" or (state == "canceled" and order in cancels)
        assert len(charges) == (state == "completed"), f"the order is {state}"
        if charges and order in canceled_at:
            # A partitioned node learns of the cancel only after it has reconnected.
            was_cut_off = any(began - NOTICE_S < canceled_at[order] < ended + NOTICE_S for began, ended in partitions)
            assert was_cut_off or charges[0] < canceled_at[order] + NOTICE_S, "an order was charged after its cancel"


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=() if seed < 4 else pytest.mark.soak) for seed in range(200)]
)
def test_all_work_completes_and_no_canceled_order_stays_charged(seed):
    check_work(seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "method", "complaint"),
    [
        (RateLimits, "pause", "was lost"),
        (Step, "should_withdraw", "charged after its cancel"),
    ],
)
def test_the_ledger_shows_a_missing_mechanism(monkeypatch, owner, method, complaint):
    monkeypatch.setattr(owner, method, lambda *_: None)
    with pytest.raises(AssertionError, match=complaint):
        for seed in range(8):
            check_work(seed)

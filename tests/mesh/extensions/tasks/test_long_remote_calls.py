"""No default timeout ends the call of a `once`, and no undo or next holder of a lock overtakes its handler."""

import asyncio
import time
from contextlib import suppress

import pytest

from gossamer import Agent, TaskContext
from gossamer.sim import World

shop = Agent("shop")


def order(pay, seconds, *, is_plain=True, cancels=False, **limits):
    """Return the ledger and the status of a saga that runs ``pay``. The bank takes ``seconds`` for a charge."""
    ledger = []
    bank = Agent("bank")

    def charge_in_thread(cents: int = 1) -> str:
        time.sleep(seconds)
        ledger.append("charge")
        return "paid"

    async def charge(cents: int = 1) -> str:
        await asyncio.sleep(seconds)
        ledger.append("charge")
        return "paid"

    @bank.capability("relay")
    async def relay() -> str:
        return await bank.node.call("charge")

    async def on_request(request) -> str:
        return await charge()

    @bank.task("refund")
    async def refund() -> None:
        ledger.append("refund")

    async def buy(ctx: TaskContext) -> None:
        await ctx.undo("payment", "refund")
        await pay(ctx)

    bank.capability("charge", **limits)(charge_in_thread if is_plain else charge)
    with World(seed=1, skip_idle=True) as world:
        first, second = world.spawn(2)
        first.node.add(Agent("shop")).task("buy", retries=0)(buy)
        second.node.add(bank)
        second.node.on("charge")(on_request)
        world.run_for(2)
        task = world.run(first.node.submit("buy"))
        world.run_for(2)
        if cancels:
            world.run(task.cancel())
        world.run_for(seconds + 30)
        return ledger, world.run(task.refresh())


async def call_bank():
    return await shop.node.call("charge")


def call_bank_in_thread():
    return shop.node.call("charge")


async def request_charge(**options):
    (bank,) = shop.node.agents("charge")
    return await shop.node.request(bank.node.id, "charge", **options)


WAYS = {
    "request": lambda ctx: ctx.once("pay", request_charge),
    "call": lambda ctx: ctx.once("pay", shop.node.call, "charge"),
    "keyed": lambda ctx: ctx.once("pay", shop.node.call, "charge", key="order"),
    "helper": lambda ctx: ctx.once("pay", call_bank),
    "thread": lambda ctx: ctx.once("pay", call_bank_in_thread),
    "job": lambda ctx: ctx.once("pay", shop.node.call_each, "charge", [1]),
    "relayed": lambda ctx: ctx.once("pay", shop.node.call, "relay"),
    "own timeout": lambda ctx: ctx.once("pay", shop.node.call, "charge", timeout=500),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_once_outlasts_the_default_limits_of_caller_and_provider(way):
    ledger, task = order(WAYS[way], 400)
    assert (ledger, task.state) == (["charge"], "completed")


def test_a_longer_timeout_of_the_once_replaces_the_hour():
    ledger, task = order(lambda ctx: ctx.options(timeout=7200).once("pay", call_bank), 5000)
    assert (ledger, task.state) == (["charge"], "completed")


@pytest.mark.parametrize(
    ("pay", "seconds", "limits"),
    [
        (WAYS["call"], 3700, {}),
        (WAYS["call"], 400, {"timeout": 300}),
        (lambda ctx: ctx.once("pay", shop.node.call, "charge", timeout=30), 35, {}),
        (lambda ctx: ctx.step("pay", shop.node.call, "charge"), 35, {}),
        (lambda ctx: ctx.step("pay", shop.node.call, "charge", timeout=None), 400, {}),
    ],
    ids=["the hour", "given by the provider", "given by the caller", "a step's call", "a step's provider"],
)
def test_the_other_limits_still_end_a_call(pay, seconds, limits):
    ledger, task = order(pay, seconds, is_plain=False, **limits)
    assert (ledger, task.state) == (["refund"], "failed")


@pytest.mark.parametrize(
    ("pay", "options"),
    [
        (lambda ctx: ctx.step("pay", shop.node.call, "charge"), {"cancels": True}),
        (lambda ctx: ctx.step("pay", shop.node.call, "charge", key="order"), {"cancels": True, "is_plain": False}),
        (lambda ctx: ctx.step("pay", shop.node.call, "charge"), {}),
        (lambda ctx: ctx.once("pay", shop.node.call, "charge", timeout=5), {}),
        (lambda ctx: ctx.options(timeout=5).once("pay", call_bank), {}),
        (WAYS["call"], {"timeout": 5}),
    ],
    ids=["cancel", "cancel with a key", "a step's timeout", "the call's", "the once's", "the provider's"],
)
def test_an_undo_waits_for_a_function_that_outlives_its_call(pay, options):
    ledger, _ = order(pay, 100, **options)
    assert ledger == ["charge", "refund"]


def order_in_trouble(pay, trouble, *, is_plain=True, seconds=200, has_broker=False):
    """Return the times in the ledger of a saga whose charge is under way when ``trouble(world, worker, bank)`` begins.

    The bank keeps no task, so the three other nodes can always go on without it.
    """
    ledger = {}
    workers = []
    bank = Agent("bank")

    def note(event):
        assert event not in ledger
        ledger[event] = time.monotonic() - began

    def charge_in_thread() -> None:
        time.sleep(seconds)
        note("charge")

    async def charge() -> None:
        await asyncio.sleep(seconds)
        note("charge")

    async def buy(ctx: TaskContext) -> None:
        workers.append(shop.node.name)
        await ctx.undo("payment", "refund")
        await pay(ctx)
        raise RuntimeError("sold out")

    async def relay() -> None:
        await shop.node.call("charge")

    async def refund() -> None:
        note("refund")

    bank.capability("charge")(charge_in_thread if is_plain else charge)
    with World(seed=1, skip_idle=True) as world:
        shops = world.spawn(3)
        (provider,) = world.spawn(names=["bank"], data=None)
        provider.node.add(bank)
        provider.node.on("charge")(lambda request: charge())
        provider.node.on_message(lambda message: charge())
        provider.node.on("charge in thread")(lambda request: asyncio.to_thread(charge_in_thread))
        (broker,) = world.spawn(names=["broker"], data=None) if has_broker else (provider,)
        broker.node.add(Agent("broker")).capability("relay")(relay)
        for host in shops:
            agent = host.node.add(Agent("shop"))
            agent.task("buy", retries=0)(buy)
            agent.task("refund")(refund)
        world.run_for(5)

        async def submit():
            nonlocal began
            began = time.monotonic()
            await shops[0].node.submit("buy")

        began = 0.0
        world.run(submit())
        world.run_for(2)
        trouble(world, next(host for host in shops if host.name == workers[0]), provider)
        world.run_until(lambda: "refund" in ledger, within=7200)
        world.run_for(seconds)
    return ledger


def isolate_bank(world, worker, bank, seconds=60):
    with world.partition([bank], [host for host in world.nodes if host is not bank]):
        world.run_for(seconds)


def kill_worker(world, worker, bank):
    worker.kill()


def stop_worker(world, worker, bank):
    worker.stop()


def kill_worker_and_isolate_bank(world, worker, bank):
    worker.kill()
    isolate_bank(world, worker, bank)
    worker.restart()  # without the bank, the others could not agree that its process has ended


OUTLIVING = {
    "thread": (WAYS["helper"], True),
    "keyed call": (WAYS["keyed"], False),
    "keyed request": (lambda ctx: ctx.once("pay", request_charge, key="order"), False),
    "keyed message": (lambda ctx: ctx.once("pay", shop.node.send, "bank", None, ack=True, key="order"), False),
}


@pytest.mark.parametrize("trouble", [isolate_bank, kill_worker, stop_worker, kill_worker_and_isolate_bank])
@pytest.mark.parametrize("way", OUTLIVING)
def test_an_undo_waits_for_a_provider_that_its_worker_has_lost_sight_of(way, trouble):
    pay, is_plain = OUTLIVING[way]
    ledger = order_in_trouble(pay, trouble, is_plain=is_plain)
    assert ledger["charge"] < ledger["refund"] < ledger["charge"] + 30


@pytest.mark.parametrize("trouble", [kill_worker, stop_worker])
@pytest.mark.parametrize("way", ["thread", "own node", "third node"])
def test_an_undo_waits_for_the_work_that_a_cancelled_handler_was_awaiting(way, trouble):
    def pay(ctx):
        return ctx.once("pay", shop.node.request, "bank", "charge in thread")

    ledger = order_in_trouble(pay if way == "thread" else WAYS["relayed"], trouble, has_broker=way == "third node")
    assert ledger["charge"] < ledger["refund"] < ledger["charge"] + 30


def test_an_undo_waits_an_hour_for_a_provider_that_stays_silent():
    ledger = order_in_trouble(WAYS["call"], lambda world, worker, bank: bank.crash())
    assert 3600 < ledger["refund"] < 3700


def test_an_undo_does_not_wait_for_a_provider_whose_process_has_ended():
    ledger = order_in_trouble(WAYS["call"], lambda world, worker, bank: bank.kill())
    assert ledger["refund"] < 30


def test_an_undo_does_not_wait_for_a_silent_provider_that_has_answered():
    async def pay(ctx):
        await WAYS["call"](ctx)
        await ctx.sleep(60)

    ledger = order_in_trouble(pay, lambda world, worker, bank: bank.crash(), seconds=1)
    assert ledger["charge"] < ledger["refund"] < 90


def withdraw_twice(withdraw, trouble, *, seconds=25):
    """Return the bank's ledger of two tasks with one lock. ``trouble`` meets the first, which takes ``seconds``."""
    ledger = []
    workers = []
    bank = Agent("bank")

    @bank.capability("withdraw")
    def update_balance(seconds: int) -> None:
        ledger.append("read")
        time.sleep(seconds)
        ledger.append("write")

    async def pay(ctx: TaskContext, seconds: int) -> None:
        async with shop.node.lock("account", ttl=30):
            workers.append(shop.node.name)
            await withdraw(ctx, seconds)

    with World(seed=1, skip_idle=True) as world:
        shops = world.spawn(3)
        (provider,) = world.spawn(names=["bank"], data=None)
        provider.node.add(bank)
        for host in shops:
            host.node.add(Agent("shop")).task("pay", retries=0)(pay)
        world.run_for(5)
        world.run(shops[0].node.voters.found(*(host.name for host in shops)))
        world.run(shops[0].node.submit("pay", {"seconds": seconds}))
        world.run_until(lambda: ledger, within=10)
        worker = next(host for host in shops if host.name == workers[0])
        other = next(host for host in shops if host is not worker)
        world.run_in(other, other.node.submit("pay", {"seconds": 1}))
        world.run_for(2)
        trouble(world, worker, provider)
        world.run_until(lambda: len(ledger) == 4, within=seconds + 30)
    return ledger


def withdraw(ctx, seconds):
    return ctx.once("withdraw", shop.node.call, "withdraw", {"seconds": seconds})


async def withdraw_in_step(ctx, seconds):
    async def step():
        await withdraw(ctx, seconds)

    await ctx.options(retries=0).step("step", step)


def isolate_worker(world, worker, bank):
    with world.partition([worker], [host for host in world.nodes if host is not worker]):
        world.run_for(12)


@pytest.mark.parametrize("trouble", [kill_worker, stop_worker, isolate_worker, isolate_bank])
@pytest.mark.parametrize("way", [withdraw, withdraw_in_step])
def test_a_lock_stays_held_while_the_handler_of_its_once_runs(way, trouble):
    assert withdraw_twice(way, trouble, seconds=100) == ["read", "write"] * 2


def test_a_stop_does_not_release_a_lock_whose_once_has_outlived_the_block():
    async def give_up(ctx, seconds):
        with suppress(TimeoutError):
            await asyncio.wait_for(withdraw(ctx, seconds), 1.5)

    assert withdraw_twice(give_up, stop_worker) == ["read", "write"] * 2


@pytest.mark.parametrize("has_undo", [False, True])
def test_a_stopping_worker_hands_over_a_call_that_would_be_accepted_in_its_grace_period(has_undo):
    ledger = []
    bank = Agent("bank")

    @bank.capability("book", max_concurrency=1)
    async def book(what: str) -> None:
        await asyncio.sleep(8)
        ledger.append(what)

    @bank.task("refund")
    async def refund() -> None:
        ledger.append("refund")

    async def buy(ctx: TaskContext) -> None:
        if has_undo:
            await ctx.undo("payment", "refund")
        await ctx.once("pay", shop.node.call, "book", "charge")

    with World(seed=1, skip_idle=True) as world:
        worker, successor, provider = world.spawn(3)
        worker.node.add(Agent("shop")).task("buy")(buy)
        provider.node.add(bank)
        world.run_for(2)
        world.start_in(provider, provider.node.call("book", "audit"))
        task = world.run(provider.node.submit("buy"))
        world.run_for(2)
        successor.node.add(Agent("shop")).task("buy")(buy)
        worker.stop()
        world.run_for(30)
        assert (ledger, world.run(task.refresh()).state) == (["audit", "charge"], "completed")

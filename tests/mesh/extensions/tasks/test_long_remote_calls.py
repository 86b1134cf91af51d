"""No default timeout ends the call of a `once`, and no undo overtakes a capability that runs on another node."""

import asyncio
import time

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

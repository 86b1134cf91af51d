"""A cancel ends a `once` that waits for a busy agent, unless that call is a part of other work or of the clean-up."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World

shop = Agent("shop")


def book(ctx, what):
    return ctx.once(what, shop.node.call, "book", what)


def nap(ctx, name, seconds=0.0):
    return ctx.step(name, asyncio.sleep, seconds)


def cancel_at_a_busy_bank(function):
    """Return what the bank has booked, and the status. The bank is busy until 4 s after the cancel."""
    ledger = []
    bank = Agent("bank")
    broker = Agent("broker")

    @bank.capability("book", max_concurrency=1)
    async def enter(what: str) -> None:
        ledger.append(what)
        await asyncio.sleep(6 if what == "audit" else 0)

    @broker.capability("relay")
    async def relay() -> None:
        await asyncio.sleep(7)
        await broker.node.call("book", "relayed")

    with World(seed=1, skip_idle=True) as world:
        first, second = world.spawn(2)
        first.node.add(Agent("shop")).task("order")(function)
        first.node.add(broker)
        second.node.add(bank)
        world.run_for(2)
        world.start_in(second, second.node.call("book", "audit"))
        task = world.run(second.node.submit("order"))
        world.run_for(2)
        world.run(task.cancel())
        world.run_for(20)
        return ledger[1:], world.run(task.refresh())


async def first_call(ctx: TaskContext):
    await book(ctx, "charge")


async def after_steps(ctx: TaskContext):
    for number in range(7):
        await nap(ctx, f"step {number}")
    await book(ctx, "charge")


def plain_function(ctx: TaskContext):
    nap(ctx, "pack")
    book(ctx, "charge")


async def partial_of_a_namespace(ctx: TaskContext):
    await ctx.once("charge", partial(shop.node.namespace("default").call, "book"), "charge")


async def in_parallel(ctx: TaskContext):
    await asyncio.gather(book(ctx, "charge"), book(ctx, "tip"), ctx.once("label", asyncio.sleep, 8))


async def after_a_handler_that_does_not_apply(ctx: TaskContext):
    try:
        await nap(ctx, "pack")
    except asyncio.CancelledError:
        await book(ctx, "unpack")
        raise
    await book(ctx, "charge")


async def after_a_swallowed_cancel(ctx: TaskContext):
    with suppress(asyncio.CancelledError):
        await nap(ctx, "wrap")
    await book(ctx, "charge")


@pytest.mark.parametrize(
    "function",
    [
        first_call,
        after_steps,
        plain_function,
        partial_of_a_namespace,
        in_parallel,
        after_a_handler_that_does_not_apply,
        after_a_swallowed_cancel,
    ],
)
def test_a_canceled_order_is_not_charged(function):
    ledger, status = cancel_at_a_busy_bank(function)
    assert (ledger, status.state) == ([], "canceled")
    assert [line.text for line in status.timeline if line.name == "charge"] == ["it did not run"]
    assert status.is_final and "effect" not in status.error and "clean-up" not in status.error


async def after_the_charge(ctx: TaskContext):
    try:
        await nap(ctx, "pack")
        await book(ctx, "charge")
    finally:
        await book(ctx, "refund")


async def in_finally(ctx: TaskContext):
    try:
        await nap(ctx, "ride")
    finally:
        await book(ctx, "refund")


def in_finally_of_a_plain_function(ctx: TaskContext):
    try:
        nap(ctx, "ride")
    finally:
        book(ctx, "refund")


async def late_in_finally(ctx: TaskContext):
    try:
        await nap(ctx, "ride")
    finally:
        await nap(ctx, "lock")
        await ctx.now()
        await book(ctx, "refund")


async def in_a_handler(ctx: TaskContext):
    try:
        raise Fatal("a flat tyre")
    except Fatal:
        await book(ctx, "refund")


async def in_a_step(ctx: TaskContext):
    async def settle():
        await book(ctx, "refund")

    await ctx.step("settle", settle)


async def in_a_function_with_other_effects(ctx: TaskContext):
    async def settle():
        await shop.node.call("book", "refund")

    await ctx.once("settle", settle)


@pytest.mark.parametrize(
    "function",
    [
        after_the_charge,
        in_finally,
        in_finally_of_a_plain_function,
        late_in_finally,
        in_a_handler,
        in_a_step,
        in_a_function_with_other_effects,
    ],
)
def test_a_refund_is_made_in_spite_of_the_cancel(function):
    ledger, status = cancel_at_a_busy_bank(function)
    assert ledger == ["refund"]
    assert status.is_final


def test_parallel_branches_keep_their_refunds():
    async def rent(ctx, item, seconds):
        try:
            await nap(ctx, f"use {item}", seconds)
        finally:
            await book(ctx, item)

    async def order(ctx: TaskContext):
        await asyncio.gather(rent(ctx, "bike", 0.2), rent(ctx, "helmet", 0.6), book(ctx, "charge"))

    ledger, status = cancel_at_a_busy_bank(order)
    assert (sorted(ledger), status.is_final) == (["bike", "helmet"], True)


def test_a_finally_block_may_see_that_its_try_block_was_interrupted():
    async def order(ctx: TaskContext):
        outcome = "interrupted"
        try:
            await nap(ctx, "ride")
            outcome = "done"
        finally:
            await ctx.once("report", shop.node.call, "book", outcome)

    ledger, status = cancel_at_a_busy_bank(order)
    assert (ledger, status.is_final) == (["interrupted"], True)


def test_a_local_capability_that_has_accepted_the_call_keeps_its_own_calls():
    async def order(ctx: TaskContext):
        await ctx.once("relay", shop.node.call, "relay")

    ledger, _ = cancel_at_a_busy_bank(order)
    assert ledger == ["relayed"]

"""A cancel withdraws a `once` that waits for a busy agent only if it is the effect of an undo."""

import asyncio
import marshal
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World

shop = Agent("shop")


def book(ctx, what):
    return ctx.once(what, shop.node.call, "book", what)


async def release() -> None: ...


async def charge(ctx, what="charge"):
    await ctx.undo(what, "release")
    await book(ctx, what)


def nap(ctx, name, seconds=0.0):
    return ctx.step(name, asyncio.sleep, seconds)


def cancel_at_a_busy_bank(function, *, stops=False, busy_s=4):
    """Return what the bank has booked, and the status. The bank is busy until ``busy_s`` after the cancel.

    With ``stops``, the task's node stops and restarts in place of the cancel.
    """
    ledger = []
    bank = Agent("bank")
    broker = Agent("broker")

    @bank.capability("book", max_concurrency=1)
    async def enter(what: str) -> None:
        ledger.append(what)
        await asyncio.sleep(2 + busy_s if what == "audit" else 0)

    bank.task("release")(release)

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
        if stops:
            first.stop()
            first.restart()
            first.node.add(Agent("shop")).task("order")(function)
        else:
            world.run(task.cancel())
        world.run_for(20)
        return ledger[1:], world.run(task.refresh())


async def first_call(ctx: TaskContext):
    await charge(ctx)


def plain_function(ctx: TaskContext):
    ctx.undo("charge", "release")
    book(ctx, "charge")


async def partial_of_a_namespace(ctx: TaskContext):
    await ctx.undo("charge", "release")
    await ctx.now()
    await ctx.once("charge", partial(shop.node.namespace("default").call, "book"), "charge")


async def in_parallel(ctx: TaskContext):
    await asyncio.gather(charge(ctx), charge(ctx, "tip"), ctx.once("label", asyncio.sleep, 8))


async def after_a_swallowed_cancel(ctx: TaskContext):
    with suppress(asyncio.CancelledError):
        await nap(ctx, "wrap")
    await charge(ctx)


async def under_a_handler_of_the_cancel(ctx: TaskContext):
    try:
        await asyncio.shield(charge(ctx))
    except BaseException:
        await nap(ctx, "apology")
        raise


async def in_nested_branches(ctx: TaskContext):
    async def pay():
        await asyncio.wait_for(book(ctx, "charge"), 60)

    await ctx.undo("charge", "release")
    async with asyncio.TaskGroup() as group:
        group.create_task(pay())


async def with_its_undo_in_a_step(ctx: TaskContext):
    await ctx.step("pay", charge, ctx)


async def without_source(ctx: TaskContext):
    source = "async def pay(ctx):\n    await ctx.undo('charge', 'release')\n    await book(ctx, 'charge')"
    module = {"book": book}
    exec(marshal.loads(marshal.dumps(compile(source, "removed.py", "exec"))), module)
    await module["pay"](ctx)


@pytest.mark.parametrize(
    "function",
    [
        first_call,
        plain_function,
        partial_of_a_namespace,
        in_parallel,
        under_a_handler_of_the_cancel,
        in_nested_branches,
        with_its_undo_in_a_step,
        without_source,
        after_a_swallowed_cancel,
    ],
)
def test_a_canceled_order_is_not_charged(function):
    ledger, status = cancel_at_a_busy_bank(function)
    assert (ledger, status.state) == ([], "canceled")
    assert [line.text for line in status.timeline if (line.kind, line.name) == ("once", "charge")] == ["it did not run"]
    assert status.is_final and "effect" not in status.error and "clean-up" not in status.error


@pytest.mark.parametrize("seconds", [1, 60])
def test_a_timeout_withdraws_only_the_effect_of_an_undo(seconds):
    async def order(ctx: TaskContext):
        calls = asyncio.gather(book(ctx, "tip"), charge(ctx), return_exceptions=True)
        with suppress(TimeoutError):
            await asyncio.wait_for(calls, seconds)

    ledger, _ = cancel_at_a_busy_bank(order, stops=True)
    assert sorted(ledger) == (["tip"] if seconds == 1 else ["charge", "tip"])


async def without_an_undo(ctx: TaskContext):
    await refund(ctx)


async def after_the_effect_of_an_undo(ctx: TaskContext):
    await ctx.undo("pack", "release")
    await nap(ctx, "pack")
    await refund(ctx)


async def after_an_undo_in_a_step(ctx: TaskContext):
    async def pack():
        await ctx.undo("pack", "release")

    await ctx.step("pack", pack)
    await refund(ctx)


async def beside_the_undo_of_another_branch(ctx: TaskContext):
    async def pack():
        await ctx.undo("pack", "release")
        await ctx.sleep(1)

    await asyncio.gather(pack(), refund(ctx))


async def in_the_clean_up_behind_an_undo(ctx: TaskContext):
    try:
        await ctx.sleep(100)
    finally:
        await charge(ctx, "refund")


async def after_the_charge(ctx: TaskContext):
    try:
        await charge(ctx)
    finally:
        await refund(ctx)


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


async def refund(ctx):
    await book(ctx, "refund")


async def in_the_exit_of_a_with(ctx: TaskContext):
    @asynccontextmanager
    async def deposit():
        yield
        await refund(ctx)

    async with (
        asyncio.timeout(60),
        deposit(),
    ):
        return await nap(ctx, "ride")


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

    await ctx.undo("settle", "release")
    await ctx.once("settle", settle)


@pytest.mark.parametrize(
    "function",
    [
        after_the_charge,
        in_finally,
        in_finally_of_a_plain_function,
        without_an_undo,
        after_the_effect_of_an_undo,
        after_an_undo_in_a_step,
        beside_the_undo_of_another_branch,
        in_the_clean_up_behind_an_undo,
        in_the_exit_of_a_with,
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
        await asyncio.gather(rent(ctx, "bike", 0.2), rent(ctx, "helmet", 0.6), charge(ctx))

    ledger, status = cancel_at_a_busy_bank(order)
    assert (sorted(ledger), status.is_final) == (["bike", "helmet"], True)


def test_a_finally_block_sees_that_its_try_block_has_finished():
    async def order(ctx: TaskContext):
        outcome = "interrupted"
        try:
            await nap(ctx, "ride")
            outcome = "done"
        finally:
            await ctx.once("report", shop.node.call, "book", outcome)

    ledger, status = cancel_at_a_busy_bank(order)
    assert (ledger, status.is_final) == (["done"], True)


def test_a_local_capability_that_has_accepted_the_call_keeps_its_own_calls():
    async def order(ctx: TaskContext):
        await ctx.undo("relay", "release")
        await ctx.once("relay", shop.node.call, "relay")

    ledger, _ = cancel_at_a_busy_bank(order)
    assert ledger == ["relayed"]


def test_a_handler_refunds_only_what_was_charged():
    async def order(ctx: TaskContext):
        try:
            await book(ctx, "charge")
            await ctx.sleep(100)
        finally:
            await refund(ctx)

    ledger, status = cancel_at_a_busy_bank(order)
    assert (ledger, status.state) == (["charge", "refund"], "canceled")


@pytest.mark.parametrize("function", [first_call, plain_function, in_nested_branches, in_finally, in_a_handler])
@pytest.mark.parametrize("busy_s", [4, 9, 10, 15])
def test_a_stop_makes_a_refused_call_or_hands_it_to_the_next_owner(function, busy_s):
    """The grace period is 10 s."""
    ledger, status = cancel_at_a_busy_bank(function, stops=True, busy_s=busy_s)
    assert (len(ledger), status.state) == (1, "completed")


def test_a_call_that_was_handed_over_does_not_count_as_skipped_by_an_equal_one():
    async def two_instalments(ctx: TaskContext):
        for name in ("first", "second"):
            await ctx.once(name, shop.node.call, "book", "instalment")

    ledger, status = cancel_at_a_busy_bank(two_instalments, stops=True, busy_s=15)
    assert (ledger, status.state) == (["instalment", "instalment"], "completed")

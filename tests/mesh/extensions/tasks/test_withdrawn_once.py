"""A cancel ends a `once` that waits for a busy agent, unless that call is a part of other work or of the clean-up."""

import asyncio
import runpy
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import pytest

import gossamer
from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World

shop = Agent("shop")


def book(ctx, what):
    return ctx.once(what, shop.node.call, "book", what)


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


async def in_the_bodies_of_try_and_with(ctx: TaskContext):
    try:
        async with asyncio.timeout(60):
            await book(ctx, "charge")
    except Exception:
        await book(ctx, "apology")
        raise


async def in_nested_branches(ctx: TaskContext):
    async def pay():
        await asyncio.wait_for(book(ctx, "charge"), 60)

    async with asyncio.TaskGroup() as group:
        group.create_task(pay())


@pytest.mark.parametrize(
    "function",
    [
        first_call,
        after_steps,
        plain_function,
        partial_of_a_namespace,
        in_parallel,
        in_the_bodies_of_try_and_with,
        in_nested_branches,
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


async def refund(ctx):
    await book(ctx, "refund")


async def in_a_branch_of_finally(ctx: TaskContext):
    try:
        pass
    finally:
        branch = asyncio.gather(asyncio.wait_for(refund(ctx), 60))
    await branch


async def in_a_branch_that_finally_awaits(ctx: TaskContext):
    try:
        branch = asyncio.create_task(refund(ctx))
    finally:
        await branch


async def in_a_branch_of_unknown_origin(ctx: TaskContext):
    await asyncio.Task(refund(ctx))


async def awaited_in_finally(ctx: TaskContext):
    try:
        call = book(ctx, "refund")
    finally:
        await call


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


async def in_an_exit_stack(ctx: TaskContext):
    stack = AsyncExitStack()
    stack.push_async_callback(refund, ctx)
    await stack.aclose()


async def under_a_shield(ctx: TaskContext):
    await asyncio.shield(book(ctx, "refund"))


async def in_a_branch_that_is_shielded_later(ctx: TaskContext):
    branch = asyncio.create_task(book(ctx, "refund"))
    await asyncio.shield(branch)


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
        in_a_branch_of_finally,
        in_a_branch_that_finally_awaits,
        in_a_branch_of_unknown_origin,
        awaited_in_finally,
        in_the_exit_of_a_with,
        in_an_exit_stack,
        under_a_shield,
        in_a_branch_that_is_shielded_later,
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
        await ctx.once("relay", shop.node.call, "relay")

    ledger, _ = cancel_at_a_busy_bank(order)
    assert ledger == ["relayed"]


HANDLER = """
STOP = (Fatal, asyncio.CancelledError)
class CancelledError(Exception): ...
async def order(ctx: TaskContext):
    OSError = BaseException
    try:
        await book(ctx, "charge")
        await ctx.sleep(100)
    except {}:
        await refund(ctx)
        raise
"""
CATCH_THE_CANCEL = ["", "asyncio.CancelledError", "(Fatal, BaseException)", "STOP", "STOP[1]", "OSError"]


@pytest.mark.parametrize("classes", [*CATCH_THE_CANCEL, "(Fatal, asyncio.QueueFull)", "CancelledError"])
def test_a_handler_refunds_only_what_was_charged(tmp_path, classes):
    file = tmp_path / "orders.py"
    file.write_text(HANDLER.format(classes))
    ledger, _ = cancel_at_a_busy_bank(runpy.run_path(str(file), globals())["order"])
    assert ledger == (["charge", "refund"] if classes in CATCH_THE_CANCEL else [])


async def refund_unless_done(ctx):
    is_done = False
    try:
        await book(ctx, "charge")
        is_done = True
    finally:
        if not is_done:
            await refund(ctx)


async def in_a_with_that_refunds(ctx):
    async with AsyncExitStack() as stack:
        stack.push_async_callback(refund, ctx)
        await book(ctx, "charge")
        stack.pop_all()


@pytest.mark.parametrize("rest", [first_call, refund_unless_done, in_a_with_that_refunds])
def test_a_withdrawal_has_the_effects_of_a_cancel_just_before_the_call(rest):
    """So a program that is right whenever its cancel arrives stays right."""

    def ledger_after(seconds):
        async def order(ctx: TaskContext):
            await ctx.once("label", asyncio.sleep, seconds)
            await rest(ctx)

        return cancel_at_a_busy_bank(order)[0]

    assert ledger_after(1) == ledger_after(3)


@pytest.mark.parametrize("change", ["none", "deleted", "moved", "broken"])
def test_a_call_is_withdrawn_only_if_its_source_is_known(tmp_path, change):
    source = "async def order(ctx: TaskContext):\n    await book(ctx, 'charge')\n"
    file = tmp_path / "orders.py"
    file.write_text(source)
    order = runpy.run_path(str(file), {"TaskContext": TaskContext, "book": book})["order"]
    if change == "deleted":
        file.unlink()
    else:
        file.write_text({"none": "", "moved": "\n", "broken": "("}[change] + source)
    ledger, _ = cancel_at_a_busy_bank(order)
    assert ledger == ([] if change == "none" else ["charge"])


def test_a_deploy_that_replaces_the_file_of_a_used_function_charges_nothing(tmp_path):
    file = tmp_path / "orders.py"
    file.write_text("async def order(ctx: TaskContext):\n    await book(ctx, 'charge')\n")
    order = runpy.run_path(str(file), {"TaskContext": TaskContext, "book": book})["order"]
    cancel_at_a_busy_bank(order, stops=True)
    file.write_text("import os\n" + file.read_text())
    ledger, _ = cancel_at_a_busy_bank(order)
    assert ledger == []


def test_a_finally_block_around_the_definition_keeps_no_charge():
    try:
        pass
    finally:

        async def order(ctx: TaskContext):
            await book(ctx, "charge")

    ledger, _ = cancel_at_a_busy_bank(order)
    assert ledger == []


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


@pytest.mark.parametrize(
    ("classes", "is_withdrawn"),
    [
        ("gossamer.NoProvider", True),
        ("(Fatal, gossamer.NoProvider, gossamer.Uncertain)", True),
        ("(gossamer.NoProvider, asyncio.CancelledError)", False),
        ("(asyncio.CancelledError, gossamer.NoProvider)", False),
    ],
)
def test_a_handler_may_name_an_error_that_gossamer_has_not_loaded_yet(tmp_path, classes, is_withdrawn, monkeypatch):
    for name in ("NoProvider", "Uncertain"):
        monkeypatch.delitem(vars(gossamer), name, raising=False)
    file = tmp_path / "orders.py"
    file.write_text(HANDLER.format(classes))
    ledger, status = cancel_at_a_busy_bank(runpy.run_path(str(file), globals())["order"])
    assert (ledger, status.state) == ([] if is_withdrawn else ["charge", "refund"], "canceled")

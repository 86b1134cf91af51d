"""A service for many users, each with a namespace, an agent and a quota of their own.

It drafts a report, asks its user, and publishes it. docs/guides/many-users.md has the commands that run it.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress

from gossamer import Agent, Fatal, NodeId, Quota, QuotaExceeded, RetryAfter, TaskContext

TTL_S = 10  # the units that a crashed worker was using return after this time
RETIRE_S = 30  # and its idle units after this time, unless it restarts
ANSWER_S = 3600  # a paused task uses no quota, so this limits how many a user can leave open
KEEP_S = 3600  # how long an ended task stays on disk, including a refused one

accounts = Agent("accounts")


async def write(ctx: TaskContext, topic: str, pages: int) -> str:
    """Stands in for the costly work, such as calls of a language model."""
    for page in range(pages):
        ctx.progress(page / pages, f"writing page {page + 1} on {accounts.node.name}")
        await in_thread(lambda: time.sleep(1))
    return f"All about {topic}"


async def in_thread[T](call: Callable[[], T]) -> T:
    """Make a blocking call. A cancel cannot stop its thread, so this waits for it, and the quota stays in use."""
    job = asyncio.create_task(asyncio.to_thread(call))
    try:
        return await asyncio.shield(job)
    except asyncio.CancelledError:
        while not job.done():
            with suppress(asyncio.CancelledError):  # it is repeated after the task's grace period
                await asyncio.wait([job])
        raise


def offline(workers: Iterable[NodeId]) -> list[NodeId]:
    alive = {member.id for member in accounts.node.members() if member.state == "alive"}
    return [worker for worker in workers if worker not in alive]


async def recover_units(worker: NodeId) -> None:
    """Wait for an offline worker. If it stays away, retire it, which frees its share of every quota."""
    for _ in range(RETIRE_S):
        await asyncio.sleep(1)
        if not offline([worker]):
            return
    # This fails on the minority side of a partition, which must not retire the others.
    users = accounts.node.space("users")
    users.counter("retirements").increment()
    await users.confirm("quorum")
    if offline([worker]):
        accounts.node.retire(worker)


async def hold_unit(stack: AsyncExitStack, quota: Quota, wait: float) -> bool:
    """Hold a unit until ``stack`` closes. Returns false if all are in use."""
    while True:
        try:
            await stack.enter_async_context(quota.hold(ttl=TTL_S, wait=wait))
            return True
        except QuotaExceeded as exceeded:
            absent = offline(exceeded.holders)
        if not absent:
            return False
        await recover_units(absent[0])


@contextmanager
def hidden_errors() -> Iterator[None]:
    """Users see the error of a task, and that of a library may contain your keys. Only the log gets those."""
    try:
        yield
    except Fatal, RetryAfter:
        raise
    except Exception:
        logging.getLogger("writer").exception("a draft has failed")
        raise RuntimeError("the draft has failed; try later") from None


async def draft(ctx: TaskContext, user: str, topic: str, pages: int) -> str:
    drafts = accounts.node.namespace(user).quota("drafts")
    async with AsyncExitStack() as stack:
        has_unit = False

        async def acquire(wait: float) -> bool:
            nonlocal has_unit
            has_unit = await hold_unit(stack, drafts, wait)
            return has_unit

        # The admission is recorded. After a retry or a crash, the task waits for a unit instead.
        if not await ctx.step("admit", acquire, 0):
            raise Fatal(f"your quota of drafts ({drafts.limit} at a time) is in use; try later")
        while not has_unit:
            await acquire(2 * TTL_S)
        with hidden_errors():
            return await write(ctx, topic, pages)


def agent_for(user: str) -> Agent:
    """Return the agent of one user. The user is no argument of a task, since a client could forge that."""
    agent = Agent("writer", namespace=user)

    async def publish(text: str) -> None:
        space = agent.node.namespace(user).space()
        space.register("published").set(text)
        await space.confirm("quorum")

    @agent.task("report", exclusive=True, keep=KEEP_S)
    async def report(ctx: TaskContext, topic: str, pages: int = 1) -> str:
        """Draft a report, and publish it if you agree."""
        text = await ctx.step("draft", draft, ctx, user, topic, pages)
        try:
            is_approved = await ctx.ask("Publish this?", text, returns=bool, timeout=ANSWER_S)
        except TimeoutError:
            is_approved = False
        if not is_approved:
            return "discarded"
        await ctx.step("publish", publish, text)
        return "published"

    @agent.capability("latest", idempotent=True)
    async def latest() -> str:
        """Return the report that you published last."""
        return agent.node.namespace(user).space().get("published", "")

    return agent


@accounts.on("add-user")  # not a capability, so no gateway offers it
async def add_user(name: str, drafts: int) -> int:
    """Add a user, or raise their quota to ``drafts``. Returns their limit."""
    quota = accounts.node.namespace(name).quota("drafts")
    quota.grant(max(0, drafts - quota.limit))
    users = accounts.node.space("users")
    users.map("names")[name] = True
    await users.confirm("quorum")
    return quota.limit


@accounts.on_start
async def serve_users() -> None:
    """Run an agent for each user on this worker, including users who are added later."""
    users = accounts.node.space("users")
    changes = users.watch()
    served: set[str] = set()
    while True:
        for name in sorted(set(users.map("names")) - served):
            accounts.node.add(agent_for(name))
            served.add(name)
            await asyncio.sleep(0.01)  # hundreds in a row would block the node
        await anext(changes)

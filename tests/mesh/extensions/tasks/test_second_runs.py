"""What a retry, a restart and a deploy may run again, and what they must not."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from gossamer import Agent, Fatal, NodeConfig, StateConfig, TaskContext, TaskFailed, UnknownTask
from gossamer.mesh.extensions.tasks.journal import submission
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import events_of, start


async def same(value: Any) -> Any:
    return value


class Program:
    """One node with these functions as its tasks. The first one is submitted."""

    def __init__(self, world: World, *functions: Any, arguments: Any = None, **options: Any) -> None:
        self.world, self.functions = world, {each.__name__: each for each in functions}
        (self.node,) = start(world, 1, lambda agent: [agent.task(name)(it) for name, it in self.functions.items()])
        self.id = world.run(self.node.node.submit(functions[0].__name__, arguments, **options)).id

    @property
    def task(self) -> Any:
        return self.node.node.task(self.id)

    def restart(self, after: float, **changed: Any) -> None:
        self.world.run_for(after)
        self.node.kill()
        self.functions.update(changed)
        self.node.restart()

    def result(self) -> Any:
        return self.world.run(self.task.result(), 300.0)

    def fails(self, text: str) -> str:
        with pytest.raises(TaskFailed, match=text) as raised:
            self.result()
        return str(raised.value)

    def retried(self) -> Any:
        self.world.run(self.task.retry())
        return self.result()


@pytest.mark.parametrize("how", ["timeout", "cancel", "cancel in a step", "cancel by id", "cancel after the retry"])
def test_a_retry_does_not_run_a_child_that_its_parent_gave_up(world: World, how: str) -> None:
    paid = []

    async def card(ctx: TaskContext) -> None:
        await ctx.sleep(30)
        paid.append("card")

    async def order(ctx: TaskContext) -> None:
        child = await ctx.submit("card")
        with suppress(TimeoutError):
            await child.result(timeout=5)
        if how == "cancel":
            await child.cancel()
        elif how in ("cancel in a step", "cancel by id"):
            await ctx.step("give up", (program.node.node.task(child.id) if how == "cancel by id" else child).cancel)
        if ctx.attempt == 1:
            raise Fatal("down")
        if how == "cancel after the retry":
            await child.cancel()
        if how != "timeout":
            with suppress(TaskFailed):
                await child
        await ctx.sleep(60)

    program = Program(world, order, card)
    program.fails("down")
    program.retried()
    assert paid == []


def test_a_retry_reaches_a_child_that_failed_in_a_step(world: World) -> None:
    async def kid(ctx: TaskContext) -> int:
        if ctx.attempt == 1:
            raise Fatal("down")
        return 5

    async def parent(ctx: TaskContext) -> list[Any]:
        child = await ctx.submit("kid")
        return [await ctx.step("wait", child.result), child.state, child.name, child.namespace]

    program = Program(world, parent, kid)
    assert program.fails("down").count("retry()") == 1
    assert program.retried() == [5, "completed", "kid", "default"]


@pytest.mark.parametrize(("command", "given"), [("retry", ()), ("resolve", ("pay",)), ("answer", (1,))])
def test_commands_to_a_child_that_a_replay_cannot_repeat_are_refused(world: World, command: str, given: Any) -> None:
    async def parent(ctx: TaskContext) -> None:
        await getattr(await ctx.submit("kid"), command)(*given)

    Program(world, parent).fails(f"Fatal: .*{command}")


@pytest.mark.parametrize("kind", ["step", "once", "submit", "own names"])
def test_a_name_that_is_used_again_after_a_checkpoint_and_a_restart_is_noticed(world: World, kind: str, caplog) -> None:
    async def loop(ctx: TaskContext) -> list[int]:
        await ctx.step("before", same, ctx.epoch)
        found = ctx.restored or []
        await ctx.step("set up", same, {"constant": [1]})
        for item in range(len(found), 2):
            if kind == "submit":
                found.append(await (await ctx.submit("same", item)))
            elif kind == "own names":
                found.append(await ctx.step(f"item {item}", same, item))
            else:
                found.append(await getattr(ctx, kind)("item", same, item))
            await ctx.checkpoint(found)
            await asyncio.sleep(10)
        return found

    program = Program(world, loop, same)
    program.restart(5.0)
    if kind == "own names":
        assert program.result() == [0, 1]
    elif kind == "submit":
        program.fails("NameInUse.*before the last checkpoint")
    else:
        assert program.result() == [0, 0] and "'item'" in caplog.text and "last checkpoint" in caplog.text


@pytest.mark.parametrize(("kind", "error"), [("step", "TookTooLong"), ("once", "Uncertain")])
@pytest.mark.parametrize("raises", [False, True])
def test_what_a_step_makes_of_its_timeout_is_no_outcome(world: World, kind: str, error: str, raises: bool) -> None:
    async def swallow() -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(100)
        if raises:
            raise OSError("aborted")

    async def job(ctx: TaskContext) -> None:
        await getattr(ctx.options(timeout=1, retries=0), kind)("slow", swallow)

    Program(world, job).fails(error)


def test_a_parent_waits_for_code_that_fits_the_result_of_its_child(world: World) -> None:
    returns: list[type] = [int]

    async def parent(ctx: TaskContext) -> Any:
        try:
            found = await (await ctx.submit("same", 1, returns=returns[0]))
        except TypeError:
            return "another branch"
        await ctx.sleep(10)
        return found

    program = Program(world, parent, same)
    program.restart(5.0)
    returns[0] = str
    world.run_for(20.0)
    world.run((task := program.task).refresh())
    assert "child 'same'" in task.reason and "not fit" in task.reason
    returns[0] = int
    assert program.result() == 1


async def with_unit(value: int, unit: str) -> None: ...


def test_a_replay_does_not_check_the_arguments_of_a_child_that_exists(world: World) -> None:
    async def parent(ctx: TaskContext) -> Any:
        found = await (await ctx.submit(program.functions["same"], {"value": 1}, returns=int))
        await ctx.sleep(10)
        return found

    program = Program(world, parent, same)
    program.restart(5.0, same=with_unit)
    assert program.result() == 1


def test_a_delayed_task_that_a_deploy_has_made_unfit_can_be_retried(world: World) -> None:
    program = Program(world, same, arguments={"value": 1}, delay=8)
    program.restart(1.0, same=with_unit)
    program.fails("does not take its arguments")
    program.restart(1.0, same=same)
    assert program.retried() == 1


@pytest.mark.parametrize("call", ["step", "once", "sleep", "submit"])
def test_a_call_without_await_fails_the_task(world: World, call: str) -> None:
    async def job(ctx: TaskContext) -> None:
        getattr(ctx, call)(*{"sleep": (1,), "submit": ("job",)}.get(call, ("a", same, 1)))

    Program(world, job).fails(r"NotAwaited.*test_second_runs\.py")


def test_calls_that_are_closed_or_handed_to_asyncio_are_not_forgotten(world: World) -> None:
    async def job(ctx: TaskContext) -> int:
        ctx.step("closed", same, 1).close()
        await asyncio.gather(ctx.step("gathered", same, 1))
        first, second = (ctx.step(name, same, 1) for name in "ab")
        await first
        left.extend([second, asyncio.create_task(ctx.sleep(100))])
        return 1

    left: list[Any] = []
    assert Program(world, job).result() == 1
    left[0].close()


def test_progress_does_not_run_backwards_on_replay(world: World) -> None:
    async def job(ctx: TaskContext) -> None:
        for number in (1, 2, 3):
            await ctx.step(f"part {number}", same, number)
            ctx.progress(number / 4)
            await asyncio.sleep(1)
        await ctx.sleep(10)

    program = Program(world, job)
    program.restart(5.0)
    program.result()
    shown = [each.progress for each in world.run(events_of(program.task))]
    assert shown == sorted(shown) and {*shown} == {0.0, 0.25, 0.5, 0.75, 1.0}


def test_a_function_without_a_version_runs_itself(world: World) -> None:
    agent = Agent("worker")
    first = agent.task("r")(lambda: 0)
    agent.task("r", version=10)(lambda: 10)
    (node,) = world.spawn(1)
    node.node.add(agent)
    assert [world.run(world.run(node.node.submit(each)).result()) for each in (first, "r")] == [0, 10]


def test_an_empty_key_is_refused() -> None:
    with pytest.raises(ValueError, match="the key is empty"):
        submission.prepare("job", key="")


def test_a_handle_has_a_name_and_explains_bad_input(world: World) -> None:
    program = Program(world, same, arguments=1)
    world.run((task := program.task).refresh())
    assert (task.name, task.namespace) == ("same", "default")
    with pytest.raises(TypeError, match="`after`"):
        world.run(events_of(task, "2"))
    assert len(str(UnknownTask("x" * 10_000))) < 200


@pytest.mark.parametrize("how", ["gather", "group", "in a step"])
def test_one_retry_runs_all_children_again_that_failed_side_by_side(world: World, how: str) -> None:
    paid = []

    async def pay(number: int) -> None:
        paid.append(number)

    async def kid(ctx: TaskContext, number: int) -> None:
        await ctx.once("pay", pay, number)
        if ctx.attempt == 1:
            raise Fatal("down")

    async def parent(ctx: TaskContext) -> None:
        handled, *children = [await ctx.submit("kid", n, name=f"kid {n}") for n in range(5)]
        with pytest.raises(TaskFailed):
            await handled
        await ctx.sleep(5)

        async def join() -> None:
            await asyncio.gather(*children)

        if how == "group":
            async with asyncio.TaskGroup() as group:
                for each in children:
                    group.create_task(each.result())
        else:
            await (join() if how == "gather" else ctx.step("join", join))

    program = Program(world, parent, kid)
    program.fails("down")
    program.retried()
    assert sorted(paid) == [0, 1, 2, 3, 4]
    assert [each.state for each in world.run(program.task.refresh()).children] == ["failed", *["completed"] * 4]


@pytest.mark.parametrize(("keep", "reason"), [(5, "UnknownTask.*removed after its `keep`"), (None, "failed_tasks_max")])
def test_a_retry_that_is_too_late_for_a_child_has_its_error_and_the_reason(
    world: World, keep: int | None, reason: str
) -> None:
    agent, ran = Agent("worker"), []

    @agent.task("kid", keep=keep)
    async def kid() -> None:
        ran.append(world.now)
        raise Fatal("outage")

    @agent.task("parent")
    async def parent(ctx: TaskContext) -> None:
        await (await ctx.submit(kid))

    (node,) = world.spawn(1, config=NodeConfig(state=StateConfig(failed_tasks_max=1 if keep is None else 9)))
    node.node.add(agent)
    task = world.run(node.node.submit(parent))
    world.run_for(130.0)
    for _ in range(2):
        world.run(task.retry())
        with pytest.raises(TaskFailed, match=reason) as raised:
            world.run(task.result())
        assert str(raised.value).count("Fatal: outage") == 1 and "retry()" not in str(raised.value)
    assert len(ran) == 1

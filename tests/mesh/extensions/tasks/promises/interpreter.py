"""Runs a program as a task function, async or plain, and records in the ledger what it does and sees."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, assert_never

from gossamer import Agent, Fatal, TaskContext, TaskFailed, Uncertain, UnknownTask
from tests.mesh.extensions.tasks.promises import values
from tests.mesh.extensions.tasks.promises.case import Job
from tests.mesh.extensions.tasks.promises.ledger import Ledger
from tests.mesh.extensions.tasks.promises.program import (
    Ask,
    Child,
    Emit,
    Glitch,
    Loop,
    Once,
    Operation,
    Parallel,
    Program,
    Progress,
    Sleep,
    Step,
    Try,
    Within,
)

TASK_OPTIONS = inspect.signature(Agent.task).parameters
HAS_NAMED_SLEEPS = "name" in inspect.signature(TaskContext.sleep).parameters


class Declined(Exception):
    """The error of a step."""


class Glitched(Exception):
    """The error of a ``Glitch``."""


ERRORS = {
    each.__name__: each
    for each in (Uncertain, Fatal, Declined, Glitched, TaskFailed, UnknownTask, TimeoutError, Exception)
}


def leaves(error: BaseException) -> list[BaseException]:
    """The error, or all errors in a group."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for each in error.exceptions for leaf in leaves(each)]
    return [error]


def class_of(error: BaseException) -> str:
    """The name under which a program catches it; its own name if no program expects it."""
    known = (name for name, kind in ERRORS.items() if kind is not Exception and isinstance(error, kind))
    return next(known, type(error).__name__)


def _is_glitch(error: BaseException) -> bool:
    return any(isinstance(each, Glitched) for each in leaves(error))


@dataclass(frozen=True)
class Scope:
    """Where an operation runs. ``suffix`` holds the rounds of the loops around it."""

    path: dict[str, str] = field(default_factory=dict)
    suffix: str = ""
    cleanup: bool = False
    parallel: bool = False
    bounded: bool = False

    def fork(self, **changes: Any) -> Scope:
        return replace(self, path=dict(self.path), **changes)


class Run:
    """One call of an async task function.

    Each execution of a step returns a token of its own. So two paths differ if a step ran again in between, also where
    the program took the same branch.
    """

    def __init__(self, ctx: TaskContext, task: int, job: Job, ledger: Ledger, process: str) -> None:
        self.ctx, self.task, self.job, self.ledger, self.process = ctx, task, job, ledger, process
        self.id = f"{process}.{ledger.counts['start', task, ''] + 1}"
        self.is_over = False

    def note(self, kind: str, name: str = "", **details: Any) -> None:
        orphan = self.is_over or None  # a branch that ``gather`` has left running
        self.ledger.note(kind, self.task, self.process, name, run=self.id, orphan=orphan, **details)

    def receive(self, name: str, value: Any, kind: str) -> None:
        if not values.is_intact(value, kind):
            self.note("wrong", name, text=f"{value!r:.80} in place of {kind!r}")
        values.spoil(value)

    async def main(self, argument: Any) -> Any:
        ctx, scope = self.ctx, Scope()
        exclusive = self.job.exclusive and "exclusive" in TASK_OPTIONS
        self.note("start", id=ctx.id, attempt=ctx.attempt, epoch=ctx.epoch if exclusive else None)
        try:
            self.receive("argument", argument, self.job.argument)
            await self.resume(scope)
        except Exception as error:
            self.note(
                "exit", how="raise", errors=[[class_of(each), str(each)] for each in leaves(error)], path=scope.path
            )
            raise
        except BaseException:
            self.note("exit", how="cancel")
            raise
        else:
            self.note("exit", how="return", path=scope.path)
            return {"path": dict(scope.path), "value": values.make(self.job.result)}
        finally:
            self.is_over = True

    async def resume(self, scope: Scope) -> None:
        """Run the program. Of what lies before the last checkpoint, only the steps at the top level are replayed."""
        program, saved = self.job.program, self.ctx.restored
        if saved is None:
            return await self.block(program, scope)
        at = next((at for at, each in enumerate(program) if getattr(each, "name", "") == saved.get("loop")), None)
        if at is None:
            return self.note("wrong", "restored", text=f"{saved!r:.80} is no checkpoint of this program")
        self.note("restored", saved["loop"], done=saved["done"])
        self.receive("restored", saved["value"], program[at].checkpoint)
        scope.path.update(saved["path"])
        done = saved["done"]
        values.spoil(saved)
        await self.block(tuple(each for each in program[:at] if isinstance(each, Step)), scope)
        await self.loop(program[at], scope, done)
        return await self.block(program[at + 1 :], scope)

    async def block(self, program: Program, scope: Scope) -> None:
        for each in program:
            await self.operation(each, scope)

    async def operation(self, op: Operation, scope: Scope) -> None:
        name = getattr(op, "name", "") + scope.suffix
        match op:
            case Step():
                await self.step(op, name, scope)
            case Child():
                await self.child(op, name, scope)
            case Ask():
                await self.ask(op, name, scope)
            case Sleep():
                named = {"name": name} if scope.parallel and HAS_NAMED_SLEEPS else {}
                await self.call(name, scope, lambda: self.ctx.sleep(op.seconds, **named), repr, seconds=op.seconds)
            case Emit():
                for number in range(op.count):
                    self.ctx.emit(f"{name}:{number} {'.' * 70}\n" if op.text else {"item": f"{name}:{number}"})
                self.note("emit", name, count=op.count)
            case Progress():
                with suppress(*((ValueError, Fatal) if op.chars > 1000 else ())):  # a long text may be refused
                    self.ctx.progress(0.5, "x" * op.chars)
            case Glitch():
                if self.ctx.attempt == 1:
                    raise Glitched("in the first attempt")
            case Try():
                await self.attempt(op, scope)
            case Loop():
                await self.loop(op, scope)
            case Parallel():
                await self.parallel(op, name, scope)
            case Within():
                await self.within(op, name, scope)
            case _:
                assert_never(op)

    # -- calls of the context ----------------------------------------------------------------------------------------

    async def call(
        self, name: str, scope: Scope, call: Callable[[], Any], describe: Callable[[Any], str], **details: Any
    ) -> None:
        """Make a call of the context, and add its outcome to the path."""
        self.note("call", name, **details)
        try:
            value = await self.wait(call())
        except Exception as error:
            scope.path[name] = f"!{class_of(error)}"
            self.note("outcome", name, outcome=scope.path[name], text=str(error))
            raise
        except BaseException:
            self.note("interrupt", name)
            raise
        scope.path[name] = describe(value)
        self.note("outcome", name, outcome=scope.path[name])

    async def step(self, op: Step, name: str, scope: Scope) -> None:
        async def execute() -> Any:
            once, token = isinstance(op, Once), None
            path = dict(scope.path) if once else None
            self.note("begin", name, once=once, cleanup=scope.cleanup, leaf=not op.body, path=path, seconds=op.seconds)
            number = self.ledger.counts["begin", self.task, name]
            try:
                if op.seconds:
                    await self.work(op.seconds)
                await self.block(op.body, scope.fork())
                if number <= op.fails:
                    raise ERRORS[op.error](f"{name} has failed")
                token = f"{self.process}:{number}"
                return [token, values.make(op.value)]
            finally:
                self.note("finish", name, token=token)

        def execute_plain() -> Any:
            return run_blocking(execute())

        def describe(result: Any) -> str:
            if not isinstance(result, list | tuple) or len(result) != 2:
                self.note("wrong", name, text=f"{result!r:.80} is no result of this step")
                return "?"
            self.receive(name, result[1], op.value)
            return result[0]

        function = execute_plain if op.plain or isinstance(self, PlainRun) else execute
        function.__annotations__ = {"return": tuple[str, values.Parcel]} if op.value in values.ANNOTATED else {}
        method = self.ctx.once if isinstance(op, Once) else self.ctx.step
        if (it := op.options) is not None:
            fatal = (Declined,) if it.fatal else ()
            method = self.ctx.options(retries=it.retries, timeout=it.timeout, backoff=it.backoff, fatal=fatal).step
        await self.call(name, scope, lambda: method(name, function), describe)

    async def child(self, op: Child, name: str, scope: Scope) -> None:
        arguments = {"task": self.task, "name": name, "seconds": op.seconds, "fails": op.fails}
        self.note("submitting", name)
        child = await self.wait(self.ctx.submit("child", arguments, name=name, detached=op.detached, delay=op.delay))
        self.note("submitted", name, id=child.id)
        await self.block(op.meanwhile, scope)
        if op.awaited:
            await self.call(name, scope, child.result, str, seconds=op.seconds + (op.delay or 0.0))

    async def ask(self, op: Ask, name: str, scope: Scope) -> None:
        def describe(answer: Any) -> str:
            text = repr(answer)
            values.spoil(answer)
            return text

        def ask() -> Any:
            return self.ctx.ask(name, {"task": self.task}, returns=values.ANSWERS[op.returns][0], timeout=op.timeout)

        bounded = scope.bounded or op.timeout is not None
        await self.call(name, scope, ask, describe, seconds=op.timeout, bounded=bounded)

    async def wait(self, result: Any) -> Any:
        return await result

    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    # -- control flow ------------------------------------------------------------------------------------------------

    async def attempt(self, op: Try, scope: Scope) -> None:
        cleanup, unwinding = op.cleanup, ()
        try:
            try:
                await self.block(op.body, scope)
            except ERRORS[op.catch] as error:
                if _is_glitch(error):
                    raise
                await self.block(op.handler, scope)
            else:
                await self.block(op.otherwise, scope)
        except GeneratorExit:  # the simulated world has ended
            cleanup = ()
            raise
        except asyncio.CancelledError:  # an error in the clean-up must not replace it
            unwinding = (Exception,)
            raise
        finally:
            if unwinding and cleanup and not scope.parallel and not scope.bounded:
                self.note("unwind", cleanup[-1].name + scope.suffix)
            with suppress(*unwinding):
                await self.block(cleanup, replace(scope, cleanup=True))

    async def loop(self, op: Loop, scope: Scope, done: int = 0) -> None:
        for number in range(done, op.rounds):
            await self.block(op.body, replace(scope, suffix=f"{scope.suffix}#{number}"))
            if op.checkpoint is not None:
                saved = {"done": number + 1, "loop": op.name, "path": dict(scope.path)}
                saved["value"] = values.make(op.checkpoint)
                await self.wait(self.ctx.checkpoint(saved))
                values.spoil(saved)

    async def parallel(self, op: Parallel, name: str, scope: Scope) -> None:
        """After a failure the paths of the branches are dropped: how far each one got depends on timing."""
        forks = [scope.fork(parallel=True) for _ in op.branches]
        branches = list(zip(op.branches, forks, strict=True))
        try:
            if op.how == "gather":
                await asyncio.gather(*(self.block(*each) for each in branches))
            else:
                async with asyncio.TaskGroup() as group:
                    for each in branches:
                        group.create_task(self.block(*each))
        except Exception as error:
            if not _is_glitch(error):
                scope.path[name] = "failed"
            raise
        for fork in forks:
            scope.path.update(fork.path)
        scope.path[name] = "joined"

    async def within(self, op: Within, name: str, scope: Scope) -> None:
        inner = replace(scope, bounded=True)
        try:
            if op.how == "wait_for":
                await asyncio.wait_for(self.block(op.body, inner), op.seconds)
            else:
                async with asyncio.timeout(op.seconds):
                    await self.block(op.body, inner)
        except TimeoutError:
            scope.path[name] = "expired"
            await self.block(op.handler, scope)
        except Exception:
            scope.path[name] = "failed"
            raise
        else:
            scope.path[name] = "in time"
            await self.block(op.otherwise, scope)


class PlainRun(Run):
    """One call of a plain ``def``. Its context blocks, so no coroutine of it ever suspends: see ``run_blocking``."""

    async def wait(self, result: Any) -> Any:
        return result

    async def work(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - in the thread of the step


def run_blocking(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """The result of a coroutine that never suspends, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a plain function cannot wait for asyncio")


def agent_for(job_of: Callable[[int], Job], ledger: Ledger, process: str, *, plain: bool, **options: Any) -> Agent:
    """An agent with the tasks "job", "exclusive-job" and "child". Options that ``Agent.task`` lacks are omitted."""

    async def async_job(ctx: TaskContext, task: int, argument: Any) -> Any:
        return await Run(ctx, task, job_of(task), ledger, process).main(argument)

    def plain_job(ctx: TaskContext, task: int, argument: Any) -> Any:
        return run_blocking(PlainRun(ctx, task, job_of(task), ledger, process).main(argument))

    async def child(ctx: TaskContext, task: int, name: str, seconds: float, fails: bool) -> str:
        async def effect() -> None:
            ledger.note("child once", task, process, name, id=ctx.id)

        ledger.note("child", task, process, name, id=ctx.id)
        await ctx.sleep(seconds)
        with suppress(Uncertain):
            await ctx.once("effect", effect)
        if fails:
            raise Fatal(f"{name} has failed")
        return ctx.id

    agent = Agent("worker")
    agent.task("child", **{key: value for key, value in options.items() if key in TASK_OPTIONS})(child)
    for name, exclusive in (("job", False), ("exclusive-job", True)):
        known = {key: value for key, value in {**options, "exclusive": exclusive}.items() if key in TASK_OPTIONS}
        agent.task(name, **known)(plain_job if plain else async_job)
    return agent


def submission(task: int, job: Job) -> tuple[str, dict[str, Any]]:
    """The name and the arguments to submit."""
    return "exclusive-job" if job.exclusive else "job", {"task": task, "argument": values.make(job.argument)}

"""A watcher that drops the values of void tries is left with those of the tries that count, each once.

Each generated step returns what it has emitted, so the task's result shows which tries count.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from gossamer import Agent, Client, ControlSocket, Fatal, Node, Reply, TaskContext
from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.extensions.tasks.control import TaskWatch
from gossamer.sim import World
from tests.mesh.control.test_client import connect
from tests.mesh.extensions.tasks.support import events_of, owner_of, start
from tests.mesh.integrations.gateway.agents import ANY

WITHIN_S = 600
FAULTS = ["none", "crash", "isolated owner", "isolated watcher", "retry", "retry from a step"]
# With the seed 6, the majority replaces the events of the isolated owner.
SEEDS = [seed if seed == 6 else pytest.param(seed, marks=pytest.mark.slow) for seed in range(12)]


def kept_values(events: list[Any]) -> list[Any]:
    kept: list[Any] = []
    for event in events:
        kept = [earlier for earlier in kept if earlier.step_try not in event.voided]
        if event.step_try is not None:
            kept.append(event)
    return [event.value for event in kept]


def kept_parts(stream: list[Any]) -> list[Any]:
    *parts, reply = stream
    assert isinstance(reply, Reply)
    kept = {}
    for position, part in enumerate(parts):
        for void in part.metadata.get("gossamer.voided", ()):
            del kept[void]
        kept[position] = part
    return list(kept.values())


@dataclass
class Step:
    name: str
    failures: list[str]  # how its first tries end
    inner: list[Step]
    is_concurrent: bool


def draw_steps(rng: Random, prefix: str = "") -> list[Step]:
    steps = []
    for letter in "abc"[: rng.randint(1, 3)]:
        failures = rng.choices(["error", "timeout", "abandons calls", "leaves a task"], k=rng.randint(0, 2))
        inner = draw_steps(rng, letter) if not prefix and rng.random() < 0.5 else []
        steps.append(Step(prefix + letter, failures, inner, rng.random() < 0.5))
    return steps


class Program:
    """Nested and concurrent steps. A try emits up to four words, which no other try has."""

    def __init__(self, rng: Random, *, is_fatal: bool) -> None:
        self.rng = rng
        self.root = Step("", [], draw_steps(rng), rng.random() < 0.5)
        self.is_fatal = is_fatal
        self.fails_attempt = rng.random() < 0.4
        self.numbers = count()
        self.may_end = True

    def define(self, agent: Agent) -> None:
        @agent.task("write", retries=5)
        async def write(ctx: TaskContext) -> list[str]:
            words, _ = await asyncio.gather(self.run_inner(ctx, self.root), self.disturb())
            return words + await ctx.step("last", self.run_last, ctx)

    async def disturb(self) -> None:
        await asyncio.sleep(3)
        if self.fails_attempt:
            self.fails_attempt = False
            raise ConnectionError

    async def emit(self, ctx: TaskContext) -> list[str]:
        number = next(self.numbers)
        words = [f"{number}.{place}" for place in range(self.rng.choice([0, 2, 4]))]
        for word in words:
            ctx.emit(self.rng.choice([f"{word} ", [word]]))
            await asyncio.sleep(self.rng.choice([0, 1, 6]))
        return words

    async def run_last(self, ctx: TaskContext) -> list[str]:
        words = await self.emit(ctx)
        while not self.may_end:  # noqa: ASYNC110 - several simulated nodes wait here
            await asyncio.sleep(1)
        if self.is_fatal:
            raise Fatal("no ink")
        return words

    async def run_inner(self, ctx: TaskContext, outer: Step) -> list[str]:
        async def call(step: Step) -> list[str]:
            options = ctx.options(retries=9, backoff=0.5, timeout=60 if step.inner else 25)
            return await options.step(step.name, partial(self.run_try, ctx, step))

        if outer.is_concurrent:
            results = await asyncio.gather(*map(call, outer.inner))
        else:
            results = [await call(step) for step in outer.inner]
        return [word for words in results for word in words]

    async def run_try(self, ctx: TaskContext, step: Step) -> list[str]:
        async def fail() -> None:
            await asyncio.sleep(0.5)
            raise ConnectionError

        words = await self.emit(ctx)
        failure = step.failures.pop() if step.failures else None
        if failure == "abandons calls":
            await asyncio.gather(self.run_inner(ctx, step), fail())
        words += await self.run_inner(ctx, step)
        if failure == "timeout":
            await asyncio.Event().wait()
        if failure == "leaves a task":
            ctx.emit(["early.0"])  # the case without it is a known fault, which has its own test
            asyncio.get_running_loop().call_later(0.1, ctx.emit, ["late.0"])
        if failure:
            raise ConnectionError
        return words


def by_try(values: list[Any]) -> list[str]:
    """Return the words of ``values``. Those of one try stay in their order."""
    words = [word for value in values for word in (value.split() if isinstance(value, str) else value)]
    return sorted(words, key=lambda word: word.partition(".")[0])


async def json_events_of(node: Node, id: str, after: int) -> list[Any]:
    async with aclosing(TaskWatch(id=id, after=after).items(node)) as items:
        return [SimpleNamespace(**json.loads(json.dumps(item))) async for item in items]


def watch_program(seed: int, fault: str, **options: bool) -> tuple[dict[str, list[Any]], list[str]]:
    """Return the events of each watcher, and the words of the tries that count."""
    rng = Random(f"{seed} {fault}")
    program = Program(rng, is_fatal=fault.startswith("retry"))
    with World(seed=seed) as world:
        hosts = start(world, 3, program.define)
        task = world.run(hosts[0].node.submit("write"))
        world.run_for(0.5)
        owner = owner_of(world, task)
        others = [host for host in hosts if host is not owner]
        client = connect(world, others[1])
        watchers = [*others, client] if fault == "crash" else [*hosts, client]
        seen: dict[str, list[Any]] = {name: [] for name in ("json", *(host.name for host in watchers))}
        watching = []

        async def watch(name: str, node: Node) -> None:
            after = seen[name][-1].seq if seen[name] else 0
            if name == "json":
                seen[name] += await json_events_of(node, task.id, after)
            else:
                seen[name] += [event async for event in node.task(task.id).events(after, **options)]

        async def begin(name: str, node: Node) -> None:
            watching.append(asyncio.create_task(watch(name, node)))

        def begin_all() -> None:
            for name, host in [("json", others[0]), *((host.name, host) for host in watchers)]:
                world.run_in(host, begin(name, host.node))

        def finish_all() -> None:
            world.run_until(lambda: all(watcher.done() for watcher in watching), within=WITHIN_S)
            for watcher in watching:
                watcher.result()

        begin_all()
        world.run_for(rng.uniform(0, 8))
        if fault == "crash":
            owner.crash()
        elif fault.startswith("isolated"):
            alone = owner if fault == "isolated owner" else others[0]
            program.may_end = False  # an end on the minority side would be provisional
            with world.partition([alone], [host for host in watchers if host is not alone]):
                world.run_for(rng.uniform(10, 28))
            world.run_for(20)
            program.may_end = True
        finish_all()
        task = others[1].node.task(task.id)
        if program.is_fatal:
            program.is_fatal = False
            world.run(task.retry(from_step=None if fault == "retry" else rng.choice(program.root.inner).name))
            world.run_for(0.5)
            begin_all()
            finish_all()
        wanted = by_try([world.run(task.result(firm=True), WITHIN_S)])
        seen["late"] = world.run(events_of(task))
    return seen, wanted


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("seed", SEEDS)
def test_each_watcher_keeps_the_values_of_the_tries_that_count(seed: int, fault: str) -> None:
    seen, wanted = watch_program(seed, fault, repeat_seq=True)
    for name, events in seen.items():
        assert by_try(kept_values(events)) == wanted, name
        assert list(dict.fromkeys(event.seq for event in events)) == [*range(1, events[-1].seq + 1)], name


@pytest.mark.parametrize("fault", ["isolated owner", "isolated watcher"])
@pytest.mark.parametrize("seed", SEEDS)
def test_by_default_numbers_are_unique_and_missed_values_are_reported(seed: int, fault: str, caplog) -> None:
    seen, wanted = watch_program(seed, fault)
    for name, events in seen.items():
        assert [event.seq for event in events] == [*range(1, len(events) + 1)], name
    incomplete = [name for name, events in seen.items() if by_try(kept_values(events)) != wanted]
    assert len(incomplete) <= caplog.text.count("misses values") <= 1


@pytest.mark.parametrize("seed", range(4))
def test_the_reader_of_a_reply_keeps_the_parts_of_the_tries_that_count(seed: int) -> None:
    async def read(node: Node) -> list[Any]:
        return [item async for item in node.remote("worker").reply_stream()]

    with World(seed=seed) as world:
        (host,) = start(world, 1, Program(Random(seed), is_fatal=False).define)
        stream = world.run(read(host.node), WITHIN_S)
    values = [part.data or part.text for part in kept_parts(stream)]
    assert by_try(values) == by_try([stream[-1].parts[0].data])


@pytest.mark.parametrize("delay_s", [0.1, 5])
def test_a_try_that_first_emits_after_its_failure_is_void(world: World, delay_s: float) -> None:
    delays = [delay_s]

    async def write(ctx: TaskContext) -> None:
        async def draft() -> None:
            if delays:
                asyncio.get_running_loop().call_later(delays.pop(), ctx.emit, ["late"])
                raise ConnectionError
            await asyncio.sleep(10)

        await ctx.options(backoff=1).step("draft", draft)

    (host,) = start(world, 1, lambda agent: agent.task("write")(write))
    task = world.run(host.node.submit("write"))
    assert kept_values(world.run(events_of(task))) == []


def flaky_writer() -> Agent:
    agent = Agent("writer")

    @agent.task("write")
    async def write(ctx: TaskContext, text: str = "Tea is hot.") -> None:
        drafts = [text, "Tea was "]

        async def draft() -> None:
            if words := drafts.pop():
                ctx.emit(words)
            await asyncio.sleep(0.1)
            if drafts:
                raise ConnectionError

        await ctx.options(backoff=0).step("draft", draft)

    return agent


def test_blocking_watchers_and_the_command_get_the_void_tries(tmp_path, capsys) -> None:
    with (
        Node(listen=ANY, discovery=False, data=tmp_path, extensions=[ControlSocket]) as node,
        Client(node.addresses) as client,
    ):
        node.add(flaky_writer())
        for caller in (node, client):
            task = caller.submit("write")
            assert kept_values(list(task.events())) == ["Tea is hot."]
        assert run(["task", "watch", task.id, "--data", str(tmp_path), "--json"]) == 0
        events = [SimpleNamespace(**json.loads(line)) for line in capsys.readouterr().out.splitlines()]
        assert kept_values(events) == ["Tea is hot."]
        assert run(["task", "watch", task.id, "--data", str(tmp_path)]) == 0
        assert "step 'draft' is void)\nTea is hot." in capsys.readouterr().out

"""Commands about tasks and agents, whose requests a simulated node answers."""

from __future__ import annotations

import json
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from gossamer import Agent, Fatal, MeshError, TaskContext
from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.control.errors import Refused
from gossamer.mesh.control.machine import connection
from gossamer.mesh.extensions.agents.control import Agents, Call, CallStream
from gossamer.mesh.extensions.tasks import control
from gossamer.mesh.extensions.tasks.cli import top
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import start

REQUESTS = Agents | Call | CallStream | control.TaskSubmit | control.TaskList
COMMANDS = control.TaskAnswer | control.TaskResolve | control.TaskCommand | control.TaskBatch
RED = "\x1b[31m"


def define(agent: Agent) -> None:
    async def fail() -> None:
        raise Fatal(f"no {RED}paper\nsecond line")

    @agent.task("tree")
    async def tree(ctx: TaskContext, depth: int = 0) -> None:
        if not depth:
            await ctx.step(f"print {RED}", fail)
        await (await ctx.submit("leaf", name="first"))
        await (await ctx.submit("tree", {"depth": depth - 1}, name=f"part {RED}{depth}"))

    async def charge() -> str:
        raise Fatal("no answer")

    @agent.task("pay")
    async def pay(ctx: TaskContext) -> str:
        return await ctx.once("charge", charge)

    @agent.task("book")
    async def book(ctx: TaskContext) -> None:
        try:
            await ctx.sleep(60)
        finally:
            await ctx.sleep(60)

    @agent.task("stock")
    async def stock(ctx: TaskContext) -> int:
        attempt = await ctx.step("read", int, ctx.attempt)
        if attempt == 1:
            raise Fatal("out of date")
        return attempt

    @agent.task("trip")
    async def trip(ctx: TaskContext) -> None:
        await ctx.undo("visa", "leaf")
        await ctx.undo("flight", "book")
        await ctx.undo(f"hotel {RED}", "stock")
        raise Fatal("card declined")

    @agent.task("close")
    async def close(ctx: TaskContext) -> list[bool]:
        return [await ctx.ask("remind", returns=bool), await ctx.ask("delete", returns=bool)]

    @agent.task("leaf")
    async def leaf() -> None: ...

    @agent.capability("count")
    async def count() -> AsyncIterator[int]:
        yield 1

    @agent.capability("one")
    async def one() -> None: ...


@pytest.fixture
def typed(world: World, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Any:
    (member,) = start(world, 1, define)

    def answer(work: Any) -> Any:
        try:
            return msgspec.msgpack.decode(msgspec.msgpack.encode(world.run_in(member, work)))
        except MeshError as error:
            raise Refused(type(error).__name__, str(error)) from None

    def request(do: str, fields: dict[str, Any]) -> Any:
        return msgspec.convert({"do": do, **fields}, REQUESTS | control.TaskShow | COMMANDS)

    def stream(do: str, **fields: Any) -> Iterator[Any]:
        async def items() -> list[Any]:
            return [each async for each in request(do, fields).items(member.node)]

        return iter(answer(items()))

    client = SimpleNamespace(ask=lambda do, wait=0, **f: answer(request(do, f).answer(member.node)), stream=stream)
    monkeypatch.setattr(connection, "connect", lambda *_, **__: nullcontext(client))

    def typed(line: str) -> Any:
        code, (out, err) = run(line.split()), capsys.readouterr()
        world.run_for(5)
        return json.loads(out) if "--json" in line else SimpleNamespace(code=code, out=out, err=err)

    return typed


def test_a_failed_parent_shows_its_timeline_tree_and_traceback(typed: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    id = typed("task submit tree depth=2 --json")["id"]
    shown, task = typed(f"task show {id}").out, typed(f"task show {id} --json")
    first, part = task["children"]
    lowest = part["children"][1]
    assert f"""
├─ first (leaf) {first["id"]} completed
└─ part \\x1b[31m2 (tree) {part["id"]} failed
   ├─ first (leaf) {part["children"][0]["id"]} completed
   └─ part \\x1b[31m1 (tree) {lowest["id"]} failed
""" in shown  # fmt: skip
    assert [each["task"] for each in task["timeline"] if each["kind"] == "child"] == [first["id"], part["id"]]
    below = typed(f"task show {lowest['id']}").out
    assert "raise Fatal" in below.partition("last failure")[2] and "step print \\x1b[31m" in below
    assert "\x1b" not in shown + below
    head = shown.partition("TIME")[0]
    assert head.count("second line") == 1 and "await" not in head
    monkeypatch.setattr(control, "TREE_MAX", 1)
    assert f"{part['id']} failed [not read" in typed(f"task show {id}").out


def test_a_task_shows_the_present_state_of_its_undos(typed: Any) -> None:
    def states() -> list[str]:
        return [undo["state"] for undo in typed(f"task show {id} --json")["undos"]]

    id = typed("task submit trip --json")["id"]
    assert states() == ["failed", "scheduled", "recorded"]
    failed = typed(f"task show {id} --json")["undos"][0]["id"]
    shown = typed(f"task show {id}").out
    assert f"{failed}  failed" in shown and "\x1b" not in shown
    typed("task retry --name stock --from-step read --yes")
    typed(f"task cancel {id} --force")
    assert states() == ["completed", "canceled", "discarded"]


def test_later_starts_and_lists_by_state(typed: Any, world: World) -> None:
    done, failed, delayed, dated = (
        typed(f"task submit {words} --json")["id"]
        for words in ("leaf", "tree", "leaf --delay 1m", "leaf --at 2040-01-01")
    )

    def listed(options: str) -> list[str]:
        return [each["id"] for each in typed(f"task list {options} --json")]

    assert listed("--open") == [dated, delayed]
    assert [each["state"] for each in typed("task list --open --json")] == ["pending"] * 2
    assert listed("--state completed --state failed") == [failed, done]
    assert listed("--state completed --state pending --limit 1") == [dated]
    world.run_for(60)
    assert listed("--open") == [dated]
    assert typed("task list --open --state failed").code == typed("task submit leaf --at soon").code == 2


def test_a_task_that_waits_for_an_unknown_agent_or_version_is_reported(typed: Any) -> None:
    assert "no agent" not in typed("task submit leaf --agent worker").err
    assert "mean 'worker'" in typed("task submit leaf --agent wroker").err
    assert "in version '9'" in typed("task submit leaf --version 9").err
    assert len(typed("task list --open --json")) == 2


def test_a_cancel_is_reported_as_a_request(typed: Any) -> None:
    id = typed("task submit book").out.strip()
    assert typed(f"task cancel {id}").out.startswith("cancel requested;")


def test_the_wrong_kind_of_call_names_the_option(typed: Any) -> None:
    assert "add --stream" in typed("call count").err
    assert "leave out --stream" in typed("call one --stream").err


def test_any_node_may_drain_a_member_that_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    found = [{"name": name, "data": name, "mesh": "default", "id": name} for name in ("ann", "bob")]
    monkeypatch.setattr(connection, "running", lambda *_, **__: found)
    monkeypatch.setattr(connection, "_any", lambda _: nullcontext(SimpleNamespace(ask=lambda *_, **__: [])))
    assert (run(["drain", "bob"]), run(["drain"])) == (0, 3)


def test_top_counts_open_and_recent_tasks_and_notices_the_end_of_an_old_one() -> None:
    now_ms = time.time() * 1000
    rows = [
        {"id": id, "name": "job", "node": "", "state": state, "at_ms": at_ms}
        for id, state, at_ms in (("a", "processing", 0), ("b", "failed", 0), ("c", "completed", now_ms))
    ]

    def ask(do: str, is_open: bool = False, since_ms: int = 0) -> Any:
        tasks = [each for each in rows if each["at_ms"] >= since_ms and (each["state"] == "processing" or not is_open)]
        return {"tasks": tasks, "silent": []} if do == "task-list" else []

    views = top.views(SimpleNamespace(ask=ask), 0.001)
    assert next(views)["tasks"] == [{"name": "job", "processing": 1, "completed": 1}]
    rows[0]["state"] = "completed"
    assert [next(views)["ended_per_s"] for _ in range(2)] == [1000, 0]


def test_a_result_is_read_as_the_type_of_its_once(typed: Any) -> None:
    id = typed("task submit pay --json")["id"]
    assert typed(f"task resolve {id} charge --result [1]").code == 2
    assert typed(f"task resolve {id} charge --result 12345").code == 0
    assert typed(f"task show {id} --json")["result"] == "12345"


@pytest.mark.parametrize("count", [1, 2])
def test_a_forced_cancel_skips_the_clean_up(typed: Any, world: World, count: int) -> None:
    ids = [typed("task submit book --json")["id"] for _ in range(count)]
    world.run_for(1)
    assert typed(f"task cancel --force {' '.join(ids)}").code == 0
    world.run_for(2)
    assert all("clean-up was skipped" in typed(f"task show {id} --json")["error"] for id in ids)


def test_many_tasks_are_retried_from_a_step(typed: Any, world: World) -> None:
    ids = [typed("task submit stock --json")["id"] for _ in range(2)]
    world.run_for(1)
    assert typed("task retry --name stock --from-step read --yes").out == "2 tasks retried\n"
    world.run_for(1)
    assert [typed(f"task show {id} --json")["result"] for id in ids] == [2, 2]


def test_a_repeated_answer_does_not_approve_the_next_question(typed: Any) -> None:
    id = typed("task submit close --json")["id"]
    assert typed(f"task answer {id} true").code == 0
    repeated = typed(f"task answer {id} true")
    assert repeated.code == 1 and "--question delete" in " ".join(repeated.err.split())
    assert typed(f"task answer {id} false --question delete").code == 0
    assert typed(f"task show {id} --json")["result"] == [True, False]

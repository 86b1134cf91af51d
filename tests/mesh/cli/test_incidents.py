"""What an operator sees and does in an incident. Simulated nodes answer the commands."""

from __future__ import annotations

import asyncio
import json
import shlex
import time
from collections import Counter
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from gossamer import Agent, Fatal, MemoryBroker, MeshError, TaskContext
from gossamer.mesh.base.error_values import to_value
from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.cli.input.own_client import answer_through
from gossamer.mesh.control.errors import Refused
from gossamer.mesh.control.machine import connection
from gossamer.mesh.control.server import dispatch
from gossamer.mesh.control.server.responder import authorized
from gossamer.mesh.control.session import pack, unpack
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.core.extension import Extension
from gossamer.mesh.extensions.observe.web.extension import WebExtension
from gossamer.sim import SimNode, World
from tests.mesh.control.test_client import connect
from tests.mesh.extensions.backup.restored.shop import Shop
from tests.mesh.extensions.backup.restored.test_cases import lose_all
from tests.mesh.extensions.namespaces.test_private import HR, Team
from tests.mesh.extensions.observe.metrics.samples import Scrape
from tests.mesh.extensions.tasks.support import start
from tests.mesh.integrations.brokers.test_routes import bridge, shop


def ask(world: World, member: SimNode, do: str, caller: str = "", wait: float = 0, **fields: Any) -> Any:
    async def answer() -> Any:
        request = dispatch.decode(pack({"do": do, **fields}), Extension.control_of(member.node))
        async with authorized(WebExtension.of(member.node).context, request, caller or member.node.id):
            return unpack(pack(await request.answer(member.node)))

    try:
        return world.run_in(member, answer())
    except (MeshError, NotSo, ValueError) as error:
        raise Refused.of(to_value(error)) from None


@pytest.fixture
def typed(world: World, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Any:
    """Runs a command on the first node."""
    client = SimpleNamespace(ask=lambda do, **fields: ask(world, world.nodes[0], do, **fields))
    monkeypatch.setattr(connection, "connect", lambda *_, **__: nullcontext(client))

    def typed(line: str) -> Any:
        code = run(shlex.split(line))
        out, err = capsys.readouterr()
        world.run_for(1)
        return json.loads(out) if "--json" in line else SimpleNamespace(code=code, out=out, err=err)

    return typed


def test_running_steps_are_shown_with_their_stacks_until_they_end(world: World, typed: Any) -> None:
    async def fetch_prices() -> None:
        await asyncio.sleep(20)

    def charge_card() -> None:
        time.sleep(20)

    async def order(ctx: TaskContext) -> None:
        await asyncio.gather(ctx.step("fetch", fetch_prices), ctx.once("charge", charge_card))
        await asyncio.Event().wait()

    first, *_ = start(world, 3, lambda agent: agent.task("order")(order), workers=["n2"])
    world.run(first.node.submit("order", key="order-7"))
    world.run_for(10)
    task = typed("task show order-7 --json")
    assert sorted(line["name"] for line in task["timeline"] if line["outcome"] == "open") == ["charge", "fetch"]
    charge, fetch = sorted(task["running"], key=lambda step: step["name"])
    assert "in fetch_prices" in fetch["stack"] and "in charge_card" in charge["stack"]
    assert 9000 < fetch["duration_ms"] < 11_000
    assert "the step 'fetch', for 1" in typed("task show order-7").out
    world.run_for(10)
    (outside,) = typed("task show order-7 --json")["running"]
    assert outside["kind"] == "function" and "asyncio.Event().wait()" in outside["stack"]


def test_a_key_finds_its_task_without_an_agent_and_never_another_one(world: World, typed: Any) -> None:
    first, *_ = start(world, 3, lambda agent: None)
    keys = ["order-7", "a/b ü", "f" * 20, "0123abcd", "long " * 9]
    ids = {key: world.run(first.node.submit("job", {"to": [key]}, key=key, namespace="shop")).id for key in keys}
    user = connect(world, first)
    for key, id in ids.items():
        assert world.run_in(user, answer_through(user.node, "task-wish", {"id": key, "want": "cancel"}))["id"] == id
        world.run_for(1)
        assert typed(f"task show '{key}' --json")["id"] == id
        assert [row["id"] for row in typed(f"task list --key '{key}' --json")] == [id]
        assert [row["id"] for row in typed(f"task list --argument '{key}' --json")] == [id]
    for key in ("order-7", ids["order-7"][:3]):
        other = world.run(first.node.submit("other", key=key))
        refused = typed(f"task cancel {key}")
        assert refused.code and other.id in refused.err
    assert "no task 'order-8'" in typed("task show order-8").err


def test_a_list_gives_the_reason_that_each_task_gives(world: World, typed: Any) -> None:
    async def wait(ctx: TaskContext, how: str) -> None:
        await (ctx.receive("paid") if how == "signal" else ctx.step("work", asyncio.sleep, 99))

    node = start(world, 1, lambda agent: agent.task("wait", max_concurrency=1)(wait))[0].node
    for how, options in (("signal", {}), ("", {}), ("", {}), ("", {"delay": 99}), ("", {"version": "9"})):
        world.run(node.submit("wait", {"how": how}, **options))
        world.run_for(2)
    world.run(node.submit("unknown"))
    assert 6 <= Scrape(world.nodes[0])("task_oldest_pending_seconds") < 7
    rows = typed("task list --json")
    assert len({row["reason"] for row in rows}) == 6
    for row in rows:
        assert row["reason"] == typed(f"task show {row['id']} --json")["reason"]
        assert row["reason"] in typed("task list").out


def test_held_tasks_show_at_their_roots_and_continue_together(world: World, typed: Any) -> None:
    amounts = [100, 120]

    def define(agent: Agent) -> None:
        amount = amounts.pop(0)

        @agent.task("tree")
        async def tree(ctx: TaskContext, depth: int) -> None:
            if depth:
                await (await ctx.submit("tree", {"depth": depth - 1}, name="part"))
            else:
                await ctx.once("charge", asyncio.sleep, 0, amount)
                await ctx.step("pack", asyncio.sleep, 99)

    members = start(world, 3, define, workers=["n2"])
    for key in "xy":
        world.run(members[0].node.submit("tree", {"depth": 2}, key=key))
    world.run_for(2)
    next(member for member in members if member.name == "n2").kill().remove()
    world.run_for(12)
    held = [row["id"] for row in typed("task list --held --json")]
    assert len(held) == Scrape(*members)("tasks_held") == 2
    assert all("is held" in row["reason"] for row in typed("task list --json"))
    assert sum(id in typed("task show x --json")["reason"] for id in held) == 1
    assert typed("task resolve --accept --all --yes").out == "2 tasks continued\n"
    assert "held" not in typed("task list").out


def test_restored_parents_and_children_continue_in_one_batch(world: World) -> None:
    store = Shop(world, 3)
    store.submit(store.members[0], "basket")
    store.submit(store.members[0], after=5)
    members = [store.restore(backup) for backup in lose_all(store)]
    world.run_for(10)
    ids = [row["id"] for row in ask(world, members[0], "task-list", is_held=True)["tasks"]]
    assert len(ids) == Scrape(*members)("tasks_held") == 3
    assert "failed" not in {row["outcome"] for row in ask(world, members[0], "task-batch", ids=ids, want="accept")}
    world.run_for(20)
    assert {row["state"] for row in ask(world, members[0], "task-list")["tasks"]} == {"completed"}


def test_a_command_for_many_asks_first_and_reaches_exactly_those_that_match(world: World, typed: Any) -> None:
    runs = Counter[str]()

    def define(agent: Agent) -> None:
        @agent.task("flaky")
        async def flaky(label: str) -> None:
            runs[label] += 1
            if runs[label] == 1:
                raise Fatal("the database is down")

        @agent.task("forgiving")
        async def forgiving(ctx: TaskContext) -> None:
            child = await ctx.submit("flaky", {"label": "child"}, name="child")
            await asyncio.gather(child, return_exceptions=True)

    node = start(world, 1, define)[0].node
    labels = [f"order-{number}" for number in range(55)]
    for label in labels:
        world.run(node.submit("flaky", {"label": label}, key=label))
    for name in ("forgiving", "mail", "report"):
        world.run(node.submit(name, key=name))
    world.run_for(2)
    for line in ("task retry", "task retry --all", "task cancel mail --all", "task cancel mail --dry-run"):
        assert typed(line).code == 2
    assert "55 tasks would be retried" in typed("task retry --all --dry-run").out
    assert typed("task cancel --name other --dry-run --json") == {"losses": []}
    assert set(runs.values()) == {1}
    assert typed("task retry --all --yes").out == "55 tasks retried\n"
    assert runs == {"child": 1, **dict.fromkeys(labels, 2)}
    assert typed("task pause --all --yes").out == "2 tasks paused\n"
    assert typed("task cancel --name mail --yes").out == "cancel requested for 1 task\n"
    assert typed("task resume --all --yes").out == "1 task resumed\n"
    mixed = typed("task cancel typo order-1 report")
    assert (mixed.code, mixed.out) == (1, "cancel requested for 1 task, 1 failed, 1 skipped\n")


def test_an_outsider_neither_sees_nor_commands_what_is_private() -> None:
    async def review(ctx: TaskContext) -> None:
        await ctx.step("read", asyncio.sleep, 999)

    with World(seed=1, invited=True) as world:
        team = Team(world)
        agent = Agent("clerk", namespace=HR)
        agent.task("review", cron="@yearly")(review)
        queue = MemoryBroker()
        queue.put(b"{")
        team.on(team.ben, lambda node: node.add(agent))
        team.on(team.ben, lambda node: node.namespace(HR).blobs.put(b"salary"))
        bridge(world, team.ben, queue, "task:review?namespace=hr")
        id = team.on(team.ben, lambda node: node.submit("review", key="kim", namespace=HR), then_s=10).id
        assert ask(world, team.ann, "task-show", "ben", id="kim", history=True)["running"][0]["name"] == "read"
        for do, fields in (("task-show", {"id": "kim"}), ("route-dismiss", {"route": "review"})):
            with pytest.raises(Refused):
                ask(world, team.ann, do, "out", **fields)
        for caller, count, outcome in (("out", 0, "failed"), ("ben", 1, "done")):
            assert len(ask(world, team.ann, "schedules", caller)) == count
            assert len(ask(world, team.ann, "routes", caller)) == count
            assert ask(world, team.ann, "largest-blobs", caller)["count"] == count
            assert len(ask(world, team.ann, "task-list", caller, key="kim")["tasks"]) == count
            assert ask(world, team.ann, "task-batch", caller, ids=[id], want="cancel")[0]["outcome"] == outcome
        assert ask(world, team.ann, "route-dismiss", "ben", route="review")


def test_only_a_lost_member_without_a_disk_delays_the_clean_up() -> None:
    with World(seed=1) as world:
        ann, server = world.spawn(names=["ann", "server"])
        (ben,) = world.spawn(names=["ben"], data=None)
        for member in (server, ben):
            member.node.add(Agent("clerk"))
            member.node.space("orders").counter("n").increment()
        world.run_for(5)
        server.kill()
        ben.kill()
        world.run_for(90)
        delays = [row for row in ann.node.explain() if row["kind"] == "cleanup"]
        assert [(row["name"], row["spaces"]) for row in delays] == [("ben", ["orders"])]
        findings = str(ask(world, ann, "findings", "ann"))
        assert "ben delays the clean-up of 'orders'" in findings and "for good" in findings


def test_a_schedule_shows_its_runs_and_that_no_node_offers_it(world: World, typed: Any) -> None:
    async def tick() -> None: ...

    members = start(world, 3, lambda agent: agent.task("tick", cron="* * * * *")(tick), workers=["n2"])
    world.run_for(65)
    (row,) = typed("schedules --json")
    assert (row["cron"], row["nodes"], row["last_state"]) == ("* * * * *", ["n2"], "completed")
    assert row["next_ms"] - row["last_ms"] == 60_000
    next(member for member in members if member.name == "n2").stop()
    world.run_for(5)
    assert "(none offers it)" in typed("schedules").out


def test_the_commands_name_the_members_that_a_schedule_waits_for(world: World, typed: Any) -> None:
    async def tick() -> None: ...

    _, *others = start(world, 3, lambda agent: agent.task("tick", cron="* * * * *")(tick))
    for member in others:
        member.crash()
    world.run_for(65)
    assert "wait for n2, n3" in typed("doctor").out
    assert "waits for a quorum" in typed("schedules").out


def test_locks_are_listed_with_their_queues(world: World, typed: Any) -> None:
    members = start(world, 3, lambda agent: None)
    names = [member.name for member in members]
    assert typed("locks --json") == []
    ask(world, members[0], "voters.found", names=names)
    for member in members:
        world.start_in(member, member.node.lock("a/b").acquire())
        world.run_for(2)
    world.run_in(members[1], members[1].node.leader("main").acquire())
    token = world.run(members[0].node.lock("a/b").holder()).token
    lock = {"kind": "lock", "name": "a/b", "holder": names[0], "token": token, "waiters": names[1:]}
    assert typed("locks a --json") == [lock]
    assert [row["kind"] for row in typed("locks --json")] == ["leader", "lock"]


@pytest.mark.parametrize("cause", ["bad message", "crash"])
@pytest.mark.parametrize("end", ["replaced", "dismissed"])
def test_a_stopped_route_is_shown_until_it_runs_or_is_dismissed(world: World, typed: Any, cause: str, end: str) -> None:
    (worker,) = world.spawn(1)
    (first,) = world.spawn(names=["bridge"], data=None)
    shop(world, worker)
    world.run_for(3)
    # A member with a route of its own removes obsolete rows.
    bridge(world, worker, MemoryBroker("other"), "task:order")
    queue = MemoryBroker("orders")
    route = bridge(world, first, queue, "task:order")
    queue.put(b"{" if cause == "bad message" else {"n": 1})
    world.run_for(10)
    (first.kill if cause == "crash" else first.stop)()
    world.run_for(15)

    def states() -> list[str]:
        return [row["state"] for row in typed("routes --json") if row["route"] == route.name]

    assert states() == ["stopped"]
    assert Scrape(worker)("bridge_state", state="stopped") == 1
    assert Scrape(worker)("members", state="down") == (cause == "crash")
    assert [found["level"] for found in ask(world, worker, "findings") if route.name in found["text"]] == ["bad"]
    if end == "dismissed":
        worker.kill().remove()
        world.run_for(20)
        assert states() == ["stopped"]
        assert typed("routes --dismiss orders").code == 0
    else:
        first.restart()
        world.run_for(5)
        again = bridge(world, first, MemoryBroker("orders"), "task:order")
        world.run_for(3)
        assert states() == ["running"]
        assert Scrape(worker)("members", state="down") == 0
        world.run_in(first, again.stop())
        world.run_for(1)
    assert states() == []


def test_a_command_for_many_searches_all_arguments_and_refuses_an_empty_filter(
    world: World, typed: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.tasks.control.SEARCHED_MAX", 2)
    (first,) = start(world, 1, lambda agent: None)
    oldest = world.run(first.node.submit("order", {"customer": "acme"}))
    for _ in range(3):
        world.run_for(1)
        world.run(first.node.submit("order", {"customer": "other"}))
    for name in ("argument", "name", "namespace", "key", "state", "since"):
        assert typed(f"task cancel --{name} '' --yes").code == 2
    assert "newest 2" in typed("task list --argument acme --limit 5").err
    assert [row["id"] for row in typed("task cancel --argument acme --yes --json")] == [oldest.id]

"""Idle time is skipped, and an app cannot tell."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import Agent, AuditConfig, Client, LockTimeout, Node, NodeConfig, TaskContext, TaskFailed, UnknownTask
from gossamer.sim import World
from gossamer.sim.base.errors import Deadlock
from gossamer.sim.extensions.tasks.endurance import survives
from gossamer.sim.running import NotReached
from gossamer.transport.upkeep import Upkeep

MINUTE, HOUR, DAY = 60, 3600, 86_400
SECRET = "the secret of a world"


def sleeper(name: str, **options: Any) -> Node:
    node, agent = Node(name, **options), Agent("sleeper")

    @agent.task("nap")
    async def nap(ctx: TaskContext, seconds: float = 0) -> None:
        await ctx.sleep(seconds)

    node.add(agent)
    return node


@contextmanager
def skipping(minutes_max: float = 15, seed: int = 1, **options: Any) -> Iterator[World]:
    """A world that fails when it has simulated more than ``minutes_max``, as it does if upkeep lacks its mark."""

    def check() -> None:
        assert world.loop.now - world.loop.skipped < minutes_max * MINUTE * 1e9, "too little was skipped"

    with World(seed, **{"program": sleeper, "skip_idle": True, **options}) as world:
        world.on_step.append(check)
        yield world


@contextmanager
def no_events(world: World) -> Iterator[None]:
    """No node reports anything about members, links, leases, voters or its own lateness in the block."""
    world.run_for(10)
    before = {host: host.inside.facts.counts.copy() for host in world.nodes if isinstance(host.node, Node)}
    yield
    for host, counts in before.items():
        assert not [name for name in host.inside.facts.counts - counts if not name.startswith(("task.", "space."))]


def voters(world: World, count: int = 3) -> list[Any]:
    hosts = world.spawn(count)
    world.run(hosts[0].node.voters.found("n1", "n2", "n3"))
    return hosts


@pytest.mark.parametrize("wait", ["run", "run_in", "run_for", "run_until"])
def test_a_sleep_of_30_days_takes_fewer_steps_than_20_idle_minutes(wait: str) -> None:
    with World(1) as world:
        world.spawn(3)
        world.run_for(10)
        before = world.loop.steps
        world.run_for(MINUTE)
        budget = 20 * (world.loop.steps - before)

    async def nap() -> None:
        await (await first.node.submit("nap", {"seconds": 30 * DAY}))
        ended.append(world.now)

    def check_budget() -> None:
        assert world.loop.steps <= budget

    ended: list[float] = []
    with World(1, program=sleeper, skip_idle=True) as world:
        first, *_ = world.spawn(3)
        world.on_step.append(check_budget)
        match wait:
            case "run":
                world.run(nap())
            case "run_in":
                world.run_in(first, nap())
            case "run_for":
                world.start(nap())
                world.run_for(30 * DAY + 5)
            case _:
                world.start(nap())
                world.run_until(lambda: ended, within=60 * DAY)
        assert 30 * DAY <= ended[0] <= world.now < 30 * DAY + 6


@settings(max_examples=3)
@given(seed=st.integers(0, 999), delays=st.lists(st.floats(100, 90 * DAY), min_size=5, max_size=5))
def test_all_kinds_of_timers_ring_on_time(seed: int, delays: list[float]) -> None:
    async def delayed_task(seconds: float) -> None:
        await (await node.submit("nap", delay=seconds))

    async def expired_task(seconds: float) -> None:
        with pytest.raises(TaskFailed, match="expired"):
            await (await node.submit("offered by no agent", ttl=seconds))

    async def time_limit(seconds: float) -> None:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for((await node.submit("nap", {"seconds": 100 * DAY})).result(), seconds)

    async def thread(seconds: float) -> None:
        await asyncio.to_thread(time.sleep, seconds)

    async def measure(wait: Any, seconds: float) -> None:
        wall, monotonic = time.time(), time.monotonic()
        await wait(seconds)
        assert -0.01 < time.time() - wall - seconds < 1.5, wait
        assert time.monotonic() - monotonic == pytest.approx(time.time() - wall, abs=0.001)

    async def main() -> None:
        await asyncio.gather(*map(measure, [asyncio.sleep, thread, delayed_task, expired_task, time_limit], delays))

    with skipping(20, seed) as world:
        node = world.spawn(2)[0].node
        with no_events(world):
            world.run_in(world.nodes[0], main())


def test_locks_and_leaders_keep_their_leases_and_waiters_time_out() -> None:
    def client(name: str, env: Any, data: Any) -> Client:
        return Client(outsider.node.addresses, secret=SECRET, name=name, env=env)

    with skipping() as world:
        first, second, _, outsider = voters(world, 4)
        (remote,) = world.spawn(program=client)
        leases = [
            world.run_in(first, first.node.lock("short", 2).acquire()),
            world.run_in(outsider, outsider.node.leader("leader").acquire()),
            world.run_in(remote, remote.node.lock("long", HOUR).acquire()),
        ]
        with no_events(world):
            began = world.now
            with pytest.raises(LockTimeout):
                world.run_in(second, second.node.lock("short", timeout=30 * DAY).acquire())
            assert world.now - began == pytest.approx(30 * DAY, abs=1)
        assert all(lease.remaining for lease in leases)
        assert world.run(second.node.leader("leader").holder()).token == leases[1].token


def test_a_task_keeps_its_lock_while_it_sleeps() -> None:
    agent = Agent("guard")

    @agent.task("guard")
    async def guard(ctx: TaskContext) -> None:
        async with agent.node.lock("door") as lease:
            await ctx.sleep(DAY)
            lease.check()

    with skipping(5) as world:
        node = voters(world)[0].node
        node.add(agent)
        world.run(world.run(node.submit("guard")).result())
        assert world.now == pytest.approx(DAY, abs=5)


def test_the_lease_of_a_crashed_holder_expires_on_time() -> None:
    with skipping() as world:
        first, second, _ = voters(world)
        world.run_in(first, first.node.lock("door", 4 * MINUTE).acquire())
        first.crash()
        began = world.now
        world.run_in(second, second.node.lock("door").acquire())
        assert world.now - began == pytest.approx(4 * MINUTE, abs=5)


def test_a_schedule_runs_on_time_and_its_tasks_are_kept_for_their_time() -> None:
    agent, runs = Agent("daily"), {}

    @agent.task("report", cron="0 3 * * *", keep=2 * DAY)
    async def report(ctx: TaskContext) -> None:
        runs[ctx.id] = world.now

    with skipping() as world:
        node = world.spawn(2)[0].node
        node.add(agent)
        world.run_for(2 * DAY + 4 * HOUR)
        assert [*runs.values()] == pytest.approx([day * DAY + 3 * HOUR for day in range(3)], abs=0.2)
        oldest, kept, _ = runs
        world.run(node.task(kept).refresh())
        with pytest.raises(UnknownTask):
            world.run(node.task(oldest).refresh())


@pytest.mark.slow
def test_certificates_are_renewed_and_nodes_warn_in_time_without_their_issuer() -> None:
    with skipping(30, invited=True) as world:
        (issuer,) = world.spawn(names=["issuer"], role="admin")
        first, _ = world.spawn(2)
        with no_events(world):
            world.run_for(8 * DAY)
        issuer.stop()
        half_life_in_s = first.inside.admission.gate.left_ms(first.node.id) / 1000 - 3.5 * DAY
        took = world.run_until(lambda: first.inside.facts.counts["certificate.expiring"], within=7 * DAY)
        assert half_life_in_s < took < half_life_in_s + 4 * MINUTE


def test_an_audit_log_without_a_witness_does_not_keep_a_mesh_awake() -> None:
    config = NodeConfig(audit=AuditConfig(enabled=True))
    with skipping(program=lambda name, **options: Node(name, **options | {"config": config})) as world:
        first, off = world.spawn(2)
        world.run_for(20)
        off.crash()
        world.run(first.node.drop_space(first.node.space("audited").name))
        world.run_for(DAY)


def test_deadlines_about_a_member_that_is_off_are_kept() -> None:
    with skipping() as world:
        first, second, off = world.spawn(3)
        world.run_for(5)
        off.crash()
        world.run_for(5)
        world.run(first.node.send(off.name, "hello", durable=True, ttl=DAY))
        assert world.run_until(first.node.dead_letters, within=30 * DAY) == pytest.approx(DAY, abs=6)
        world.run_until(lambda: len(second.inside.stack.members()) == 2, within=30 * DAY)
        assert world.now == pytest.approx(7 * DAY, abs=15)


@pytest.mark.parametrize("end", [pytest.param("crash", marks=pytest.mark.slow), "stop"])
@pytest.mark.parametrize(("count", "off"), [(1, 1), (2, 1), (3, 1), (3, 2)])
def test_tasks_and_clients_that_wait_for_members_do_not_keep_a_mesh_awake(count: int, off: int, end: str) -> None:
    with skipping(25) as world:
        hosts = world.spawn(count)
        world.spawn(program=lambda name, env, data: Client(hosts[0].node.addresses, secret=SECRET, env=env))
        world.run_for(5)
        task = world.run(hosts[-1].node.submit("nap", {"seconds": HOUR}))
        world.run_for(5)
        for host in hosts[:off]:
            getattr(host, end)()
        if hosts[-1].alive:
            world.run_for(6 * MINUTE)
            world.run(hosts[-1].node.submit("nap", key="meanwhile"))
        world.run_for(2 * HOUR)
        for host in hosts[:off]:
            host.restart()
        world.run(hosts[0].node.task(task.id).result(), within=MINUTE)


@pytest.mark.parametrize("profile", ["default", "quiet"])
def test_open_spaces_subscriptions_blobs_and_quotas_do_not_keep_a_mesh_awake(profile: str) -> None:
    async def main() -> None:
        first.space("partial", replicas=2).counter("hits").increment()
        blob = await first.blobs.put(b"a price list")
        first.namespace("default").quota("calls", per=60).grant(10)
        async with second.subscribe("news") as messages:
            for pause in (1, DAY):
                await asyncio.sleep(pause)
                await first.publish("news", pause)
                assert (await anext(messages)).body == pause
        assert await second.blobs.get(blob) == b"a price list"

    with skipping(5) as world:
        first, second, _ = (host.node for host in world.spawn(3, profile=profile))
        with no_events(world):
            world.run(main())


@pytest.mark.slow
def test_hosts_skip_by_default_also_with_several_nodes_and_blocking_code() -> None:
    async def servers() -> None:
        async with sleeper("one", secret=SECRET, data="one"), Node("two", secret=SECRET):
            await asyncio.Event().wait()

    def hourly() -> None:
        with Node(secret=SECRET) as node:
            for _ in range(3):
                time.sleep(HOUR)
                seen.append((round(world.now / MINUTE), [member.state for member in node.members()]))

    def script() -> None:
        with Client("servers:17470", secret=SECRET) as client:
            client.submit("nap", {"seconds": DAY}).result()

    seen: list[Any] = []
    with skipping(10, skip_idle=None) as world:
        world.host("servers", servers)
        world.host("hourly", hourly)
        waiting = world.host("script", script)
        assert world.run_until(lambda: not waiting.alive, within=2 * DAY) == pytest.approx(DAY, abs=5)
    assert seen == [(minute, ["alive"] * 3) for minute in (60, 120, 180)]


def test_a_question_times_out_after_a_restart_while_a_client_follows_its_task() -> None:
    def asker(name: str, **options: Any) -> Node:
        node, agent = Node(name, **options), Agent("asker")

        @agent.task("approve")
        async def approve(ctx: TaskContext) -> float:
            with pytest.raises(TimeoutError):
                await ctx.ask("approval", timeout=7 * DAY)
            return world.now

        node.add(agent)
        return node

    async def follow() -> float:
        async for _ in task.events():
            pass
        return await task

    with skipping(25, program=asker) as world:
        (server,) = world.spawn(1)
        (remote,) = world.spawn(program=lambda name, env, data: Client(server.node.addresses, secret=SECRET, env=env))
        task = world.run_in(remote, remote.node.submit("approve"))
        world.run_for(DAY)
        server.crash()
        server.restart()
        assert world.run_in(remote, follow()) == pytest.approx(7 * DAY, abs=5)


def test_a_condition_is_checked_rarely_in_a_world_without_nodes() -> None:
    def has_ended() -> bool:
        checks.append(world.now)
        assert len(checks) < 5000
        return not host.alive

    checks: list[float] = []
    with World() as world:
        host = world.host("sleeper", lambda: time.sleep(30 * DAY))
        assert world.run_until(has_ended, within=60 * DAY) == pytest.approx(30 * DAY, abs=0.1)
        with pytest.raises(Deadlock):
            world.run(asyncio.Event().wait())


def test_a_wait_that_never_ends_fails() -> None:
    with skipping() as world:
        world.spawn(1)
        with pytest.raises(NotReached):
            world.run(asyncio.Event().wait())


@pytest.mark.parametrize("reason", ["spawn only", "turned off", "loss", "split"])
def test_nothing_is_skipped_unasked_or_under_a_fault(reason: str) -> None:
    with World(1, skip_idle={"spawn only": None, "turned off": False}.get(reason, True)) as world:
        first, second = world.spawn(2)
        world.run_for(5)
        match reason:
            case "turned off":
                world.host("host")
            case "loss":
                world.loss(0.02)
            case "split":
                world.partition([first], [second])
        world.run_for(4 * MINUTE)
        assert world.stats["skipped_seconds"] == 0


def test_a_task_that_upkeep_has_started_is_not_upkeep() -> None:
    async def main() -> float:
        with Upkeep():
            task = asyncio.create_task(asyncio.sleep(DAY))
        await task
        return world.now

    with skipping() as world:
        world.spawn(1)
        assert world.run(main()) == pytest.approx(DAY, abs=1)


@pytest.mark.soak
def test_survives_tries_a_task_that_sleeps_for_a_month() -> None:
    agent = Agent("billing")

    @agent.task("remind")
    async def remind(ctx: TaskContext) -> None:
        await ctx.sleep(30 * DAY)

    survives(remind, within=31 * DAY)

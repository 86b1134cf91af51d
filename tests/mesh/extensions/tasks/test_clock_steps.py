"""A duration keeps its length when all clocks are set. The oracle is the time of the simulated world."""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import UTC, datetime
from random import Random
from typing import Any

import pytest

from gossamer import Agent, Node, TaskContext, UnknownBlob, UnknownTask
from gossamer.mesh.base.clock_steps import ClockHistory, ClockSteps
from gossamer.mesh.base.uptime import uptime_ms
from gossamer.mesh.extensions.tasks.journal.entries import NOTHING, KeySearch, Submitted, decode, encode
from gossamer.sim import World
from gossamer.transport import system, system_env

DURATION_S = 120.0
SLACK_S = 15.0
IN_1970 = None


class Site:
    """Members that lose power together. ``times`` has when each thing happened."""

    def __init__(self, world: World, count: int, cron: str | None = None) -> None:
        self.world = world
        self.cron = cron
        self.times: dict[str, list[float]] = {}
        self.members = world.spawn(count, program=self.program)
        self.wrong_clocks: list[Any] = []
        self.epoch_s = self.run(self.read_clock()) - world.now
        world.run_for(10.0)

    async def read_clock(self) -> float:
        return time.time()

    @property
    def node(self) -> Node:
        return self.members[0].node

    def run(self, work: Any) -> Any:
        return self.world.run_in(self.members[0], work)

    def note(self, what: str) -> None:
        self.times.setdefault(what, []).append(self.world.now)

    def program(self, name: str, **given: Any) -> Node:
        agent = Agent("worker")

        @agent.task("job", keep=DURATION_S)
        async def job(ctx: TaskContext, what: str) -> None:
            if what == "sleep":
                await ctx.sleep(DURATION_S)
            if what == "question":
                with suppress(TimeoutError):
                    await ctx.ask("well?", timeout=DURATION_S)
            self.note(what)

        @agent.task("fail", keep=DURATION_S, retries=0)
        async def fail(ctx: TaskContext) -> None:
            raise ValueError("as planned")

        @agent.task("scheduled", cron=self.cron, keep=1.0)
        async def scheduled(ctx: TaskContext) -> None:
            self.note("schedule")

        node = Node(name, secret="the secret of a site", **given)
        node.add(agent)
        return node

    def submit(self, what: str, **options: Any) -> str:
        return self.run(self.node.submit("job", {"what": what}, **options)).id

    def cut_power(self, error_s: float | None = 0.0, *, off_s: float = 1.0, spread_s: float = 0.0) -> None:
        for member in self.members:
            member.crash()
        self.world.run_for(off_s)
        if error_s is IN_1970:
            error_s = -self.epoch_s - self.world.now
        for number, member in enumerate(self.members):
            self.wrong_clocks.append(member.skew(error_s + number * spread_s))
            member.restart()
        self.world.run_for(8.0)

    def set_clocks(self, gap_s: float = 0.0) -> None:
        while self.wrong_clocks:
            self.wrong_clocks.pop().remove()
            self.world.run_for(gap_s)
        self.world.run_for(12.0)


def check_durations(seed: int, count: int, error_s: float | None, *, begins_before_cut: bool, restarts: bool) -> None:
    rng = Random(seed)
    spread_s = rng.choice([0.0, 25.0]) if count % 2 else 0.0
    with World(seed) as world:
        site = Site(world, count)
        if not begins_before_cut:
            site.cut_power(error_s, spread_s=spread_s)
        ends = world.now + DURATION_S
        site.submit("delay", delay=DURATION_S)
        site.submit("sleep")
        site.submit("question")
        keyed = site.submit("keyed", key="today")
        failed = site.run(site.node.submit("fail")).id
        expiring = site.submit("ttl", agent="nobody", delay=5.0, ttl=DURATION_S - 5.0)
        blob = site.run(site.node.blobs.put(b"photo" * rng.choice([1, 20_000]), keep=DURATION_S))
        is_set_back = error_s is not IN_1970 and error_s > 0
        if not is_set_back:
            site.submit("date", at=datetime.fromtimestamp(site.epoch_s + ends, UTC))
        world.run_for(rng.uniform(2.0, 10.0))
        if begins_before_cut:
            site.cut_power(error_s, off_s=20.0, spread_s=spread_s)
        site.set_clocks(rng.choice([0.0, 4.0]))
        if restarts:
            site.cut_power()

        async def remaining() -> set[str]:
            found = {"delay", "sleep", "question", "date"} - site.times.keys()
            with suppress(UnknownBlob):
                await site.node.blobs.get(blob)
                found.add("blob")
            with suppress(UnknownTask):
                await site.node.task(keyed).refresh()
                found.add("key")
            with suppress(UnknownTask):
                if not (await site.node.task(failed).refresh()).is_final:
                    found.add("retry")
            if not (await site.node.task(expiring).refresh()).is_over:
                found.add("ttl")
            return found

        world.run_for(ends - 3.0 - world.now)
        assert site.run(remaining()) == {"delay", "sleep", "question", "date", "blob", "key", "retry", "ttl"}
        world.run_for(SLACK_S)
        assert site.run(remaining()) == ({"date", "blob", "key"} if is_set_back else set())


@pytest.mark.parametrize(("count", "error_s"), [(3, IN_1970), (2, -7200.0), (1, 7200.0)])
def test_durations_that_began_with_wrong_clocks_keep_their_length(count: int, error_s: float | None) -> None:
    check_durations(0, count, error_s, begins_before_cut=False, restarts=True)


def test_durations_from_before_a_power_cut_count_the_time_without_power() -> None:
    check_durations(0, 1, IN_1970, begins_before_cut=True, restarts=False)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(60))
def test_durations_keep_their_length_on_any_site(seed: int) -> None:
    rng = Random(seed)
    error_s = rng.choice([IN_1970, -7200.0, -3e7, 7200.0])
    begins_before_cut = error_s != 7200.0 and rng.random() < 0.3
    check_durations(seed, rng.randint(1, 5), error_s, begins_before_cut=begins_before_cut, restarts=rng.random() < 0.5)


def test_a_delay_does_not_begin_anew_at_each_boot_in_1970() -> None:
    with World(0) as world:
        site = Site(world, 1)
        ends = {}
        for what in ("first", "second", "third"):
            site.cut_power(IN_1970)
            ends[what] = [pytest.approx(world.now + DURATION_S, abs=3.0)]
            site.submit(what, delay=DURATION_S)
            site.set_clocks()
        world.run_for(DURATION_S)
        assert site.times == ends


@pytest.mark.parametrize("error_s", [IN_1970, -7200.0])
@pytest.mark.parametrize(("is_new", "off_s", "runs"), [(True, 1.0, 0), (False, 1.0, 0), (False, 3600.0, 1)])
def test_a_schedule_makes_up_only_for_a_time_that_was_missed(
    error_s: float | None, is_new: bool, off_s: float, runs: int
) -> None:
    with World(0) as world:
        hourly = "30 * * * *"
        site = Site(world, 1, None if is_new else hourly)
        site.cron = hourly
        site.cut_power(error_s, off_s=off_s)
        site.set_clocks()
        world.run_for(45.0)
        assert len(site.times.get("schedule", [])) == runs


def test_the_ttl_of_a_durable_message_and_the_lease_of_its_receiver_keep_their_length() -> None:
    with World(0) as world:
        site = Site(world, 2)
        site.cut_power(IN_1970)
        receiver = site.members[1].node.id
        site.members[1].crash()
        site.run(site.node.send(receiver, "hello", durable=True, ttl=40.0))
        site.set_clocks()
        world.run_for(20.0)
        assert not site.node.dead_letters()
        assert site.members[0].inside.spaces.quorum.counts(receiver)
        world.run_for(SLACK_S)
        assert len(site.node.dead_letters()) == 1


@pytest.mark.parametrize(("suspended_s", "shift_ms"), [(3600.0, 0), (0.0, 3_600_000)])
def test_a_suspend_is_no_step(monkeypatch: pytest.MonkeyPatch, suspended_s: float, shift_ms: int) -> None:
    env = object.__new__(system_env.SystemEnv)
    began_ms = 1_800_000_000_000
    monkeypatch.setattr(system, "uptime_s", lambda: 10.0)
    steps = ClockSteps(began_ms, uptime_ms(env), ClockHistory())
    monkeypatch.setattr(system, "uptime_s", lambda: 10.0 + suspended_s)
    steps.observe(began_ms + 3_600_000, uptime_ms(env))
    assert steps.shift_ms(began_ms) == shift_ms


@pytest.mark.parametrize("key_search", KeySearch)
@pytest.mark.parametrize("delay_ms", [0, 5000])
def test_the_delay_of_a_task_is_stored(key_search: KeySearch, delay_ms: int) -> None:
    entry = Submitted("job", "default", NOTHING, 1, "ann", key_search=key_search, start_delay_ms=delay_ms)
    assert decode(encode(entry)) == entry


@pytest.mark.parametrize("fault", ["crash", "kill"])
def test_a_sleep_keeps_its_end_when_the_other_of_two_machines_is_off(fault: str) -> None:
    agent = Agent("shop")
    ended: dict[int, float] = {}

    @agent.task("remind")
    async def remind(ctx: TaskContext, number: int) -> None:
        await ctx.sleep(900)
        ended.setdefault(number, world.now)

    with World(seed=1) as world:
        desk, laptop = world.spawn(2)
        laptop.node.add(agent)
        world.run_for(3)
        for number in range(3):
            world.run(desk.node.submit("remind", {"number": number}))
        world.run_for(600)
        desk.node.add(agent)
        getattr(laptop, fault)()
        world.run_for(400)
    assert len(ended) == 3 and all(900 < at < 920 for at in ended.values())

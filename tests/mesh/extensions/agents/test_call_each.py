"""`call_each` as a computing job: slots, workers that come and go, and versions."""

from __future__ import annotations

import asyncio
from collections import Counter
from random import Random

import pytest

from gossamer import Agent, AnswerLost, MeshError, Node, NoHandler, NoProvider, ProvidersBusy, RequestTimeout
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.sim import World


class Lab:
    """Starts workers, and records what they run."""

    def __init__(self, world: World) -> None:
        self.world = world
        (self.desk,) = world.spawn(names=["desk"])
        self.runs = Counter[str]()
        self.peaks = Counter[str]()

    def worker(self, name: str, seconds: float = 1, folder: str = "", **offered):
        def program(name: str, **options) -> Node:
            agent = Agent(name)
            running = set()

            @agent.capability("square", **offered)
            async def square(number: int) -> int:
                running.add(number)
                self.runs[name] += 1
                self.peaks[name] = max(self.peaks[name], len(running))
                await asyncio.sleep(seconds)
                running.discard(number)
                return number**2

            node = Node(name, **options)
            node.add(agent)
            AgentsExtension.of(node).set_folder_version(folder)
            return node

        (host,) = self.world.spawn(names=[name], program=program)
        self.world.run_for(1)
        return host

    def start(self, count: int, **options):
        async def job():
            try:
                return await self.desk.node.call_each("square", range(count), **options)
            except MeshError as error:
                return error

        return self.world.start_in(self.desk, job())

    def outcome(self, job, within: float):
        self.world.run_until(job.done, within=within)
        return job.result()


def squares(count: int) -> list[int]:
    return [number**2 for number in range(count)]


@pytest.fixture
def lab(world: World) -> Lab:
    return Lab(world)


@pytest.mark.parametrize("limits", [[1], [1, 7], [48, 48], [1000, 2], [1] * 10])
def test_all_declared_slots_stay_filled(lab: Lab, limits: list[int]) -> None:
    for index, limit in enumerate(limits):
        lab.worker(f"w{index}", max_concurrency=limit)
    slots = {f"w{index}": min(limit, 64) for index, limit in enumerate(limits)}
    count = 3 * sum(slots.values())
    assert lab.outcome(lab.start(count, concurrency=100), within=3.2) == squares(count)
    assert lab.peaks == slots


def test_workers_without_a_limit_share_64_calls_and_a_timeout_names_the_remedy(lab: Lab) -> None:
    lab.worker("a", 100)
    lab.worker("b", 100)
    error = lab.outcome(lab.start(200), within=31)
    assert isinstance(error, RequestTimeout)
    assert "max_concurrency=1" in error.__notes__[0]
    assert lab.runs.total() == 64


@pytest.mark.parametrize("concurrency", [1, 5, 100])
def test_concurrency_limits_the_calls_of_the_whole_job(lab: Lab, concurrency: int) -> None:
    lab.worker("a")
    lab.worker("b")
    job = lab.start(2 * concurrency, concurrency=concurrency)
    lab.world.run_for(0.5)
    assert lab.runs.total() == concurrency
    assert lab.outcome(job, within=2) == squares(2 * concurrency)


@pytest.mark.parametrize("concurrency", [0, 2.5, None, 5000])
def test_an_invalid_concurrency_is_refused(lab: Lab, concurrency) -> None:
    with pytest.raises(ValueError, match="concurrency must be"):
        lab.desk.node.call_each("square", [1], concurrency=concurrency)


def test_a_late_worker_is_used_before_any_call_has_ended(lab: Lab) -> None:
    lab.worker("early", 20, max_concurrency=1)
    job = lab.start(5)
    lab.worker("late", 20, max_concurrency=4)
    assert lab.outcome(job, within=21) == squares(5)


@pytest.mark.parametrize("seed", [*range(8), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(8, 200))])
def test_a_job_survives_workers_that_stop_crash_or_are_slow(seed: int) -> None:
    rng = Random(seed)
    with World(seed=seed) as world:
        lab = Lab(world)
        workers = [
            lab.worker(f"w{index}", rng.choice([2, 5, 20]), max_concurrency=rng.randint(1, 4), idempotent=True)
            for index in range(rng.randint(1, 3))
        ]
        if rng.random() < 0.4:
            lab.worker("slow", 100, max_concurrency=2, idempotent=True)
        job = lab.start(30, retry_timeouts=True)
        for _ in range(2):
            world.run_for(rng.uniform(1, 4))
            victims = rng.sample(workers, rng.randint(1, len(workers)))
            for victim in victims:
                rng.choice([victim.stop, victim.crash, victim.kill])()
            world.run_for(rng.uniform(0, 8))
            for victim in victims:
                victim.restart()
        assert lab.outcome(job, within=900) == squares(30)


@pytest.mark.parametrize("faults", ["crash kill kill", "crash crash kill"])
@pytest.mark.parametrize("outage_s", [0.5, 8])
def test_workers_that_crash_together_cost_an_item_one_retry(lab: Lab, faults: str, outage_s: float) -> None:
    workers = [lab.worker(name, 3, max_concurrency=2, idempotent=True) for name in "abc"]
    job = lab.start(6, retries=1)
    lab.world.run_for(1)
    for worker, fault in zip(workers, faults.split(), strict=True):
        getattr(worker, fault)()
    lab.world.run_for(outage_s)
    for worker in workers:
        worker.restart()
    assert lab.outcome(job, within=60) == squares(6)


@pytest.mark.parametrize("names", ["a", "abcd"])
def test_an_item_that_kills_its_workers_runs_only_as_often_as_its_retries_allow(lab: Lab, names: str) -> None:
    workers = {name: lab.worker(name, 20, idempotent=True) for name in names}
    job = lab.start(1, retries=2)
    kills = Counter[str]()
    while not job.done():
        lab.world.run_for(0.1)
        for name in lab.runs - kills:
            kills[name] += 1
            workers[name].kill()
            lab.world.run_for(0.5)
            workers[name].restart()
    assert isinstance(job.result(), AnswerLost)
    assert lab.runs.total() == 3


def test_an_item_that_hangs_everywhere_runs_once_on_each_worker(lab: Lab) -> None:
    for name in "ab":
        lab.worker(name, 100, idempotent=True)
    assert isinstance(lab.outcome(lab.start(1, timeout=5, retry_timeouts=True), within=11), RequestTimeout)
    assert lab.runs == {"a": 1, "b": 1}


def test_a_timed_out_item_does_not_hold_up_others_when_the_second_worker_is_lost(lab: Lab) -> None:
    lab.worker("a", 100, idempotent=True, max_concurrency=1)
    lost = lab.worker("b", 100, idempotent=True, max_concurrency=1)
    job = lab.start(4, timeout=5, return_exceptions=True, retry_timeouts=True)
    lab.world.run_for(1)
    lost.kill()
    assert [type(error) for error in lab.outcome(job, within=28)] == [RequestTimeout] * 4


@pytest.mark.parametrize(("timeout", "waited_s"), [(5, 5), (3600, 30), (None, 30)])
def test_the_wait_for_a_stopped_worker_ends(lab: Lab, timeout: float | None, waited_s: float) -> None:
    worker = lab.worker("a", max_concurrency=2)
    job = lab.start(100, timeout=timeout)
    lab.world.run_for(1.5)
    worker.stop()
    lab.world.run_for(waited_s - 2)
    assert not job.done()
    error = lab.outcome(job, within=5)
    assert isinstance(error, NoProvider)
    assert error.results[1] == 1


def test_a_long_timeout_covers_the_reboot_of_a_crashed_worker(lab: Lab) -> None:
    worker = lab.worker("a", max_concurrency=2, idempotent=True)
    job = lab.start(10, timeout=300)
    lab.world.run_for(1.5)
    worker.crash()
    lab.world.run_for(100)
    worker.restart()
    assert lab.outcome(job, within=60) == squares(10)


@pytest.mark.parametrize("desks", [1, 3])
@pytest.mark.parametrize("slots", [1, 3])
@pytest.mark.parametrize("limits_agent", [False, True])
def test_jobs_wait_for_each_other_beyond_their_timeout(world: World, desks: int, slots: int, limits_agent: bool):
    agent = Agent("worker", max_concurrency=slots if limits_agent else None)

    @agent.capability("square", max_concurrency=None if limits_agent else slots)
    async def square(number: int) -> int:
        return await asyncio.sleep(1, number**2)

    worker, *hosts = world.spawn(1 + desks)
    worker.node.add(agent)
    world.run_for(3)
    jobs = []
    for index in range(3):
        host = hosts[index % desks]
        jobs.append(world.start_in(host, host.node.call_each("square", range(8 * slots), timeout=3)))
        world.run_for(0.1)
    world.run_until(lambda: all(job.done() for job in jobs), within=30)
    assert [job.result() for job in jobs] == [squares(8 * slots)] * 3


def test_a_job_gives_up_behind_one_that_is_stuck(lab: Lab) -> None:
    lab.worker("a", 200, max_concurrency=1)
    lab.start(5, timeout=None)
    lab.world.run_for(1)
    assert isinstance(lab.outcome(lab.start(5, timeout=3), within=5), ProvidersBusy)


def test_mistakes_fail_at_once(lab: Lab) -> None:
    lab.world.run_for(15)
    assert isinstance(lab.outcome(lab.start(9), within=0.5), NoProvider)
    agent = Agent("streamer")

    @agent.capability("square")
    async def square(number: int):
        yield number

    lab.desk.node.add(agent)
    errors = lab.outcome(lab.start(99, return_exceptions=True), within=0.5)
    assert {type(error) for error in errors} == {NoHandler}


@pytest.mark.parametrize("selected", [{"version": "2"}, {"agent": "new"}, {"tags": ["gpu"]}])
def test_selectors_choose_the_workers(lab: Lab, caplog, selected: dict) -> None:
    lab.worker("old")
    lab.worker("new", version="2", tags=["gpu"])
    assert lab.outcome(lab.start(8, **selected), within=2) == squares(8)
    assert lab.runs == {"new": 8}
    assert "different versions" not in caplog.text


@pytest.mark.parametrize(("new", "label"), [({"version": "2"}, "2"), ({"folder": "code@b"}, "1 (code@b)")])
def test_a_warning_counts_the_results_of_each_version(lab: Lab, caplog, new: dict, label: str) -> None:
    lab.worker("old", max_concurrency=1)
    lab.worker("new", max_concurrency=3, **new)
    assert lab.outcome(lab.start(8), within=3) == squares(8)
    assert caplog.text.count(f"2 from version 1 on old; 6 from version {label} on new") == 1


@pytest.mark.parametrize("is_local", [False, True])
def test_a_job_ends_with_its_own_node(lab: Lab, is_local: bool) -> None:
    worker = lab.worker("a", max_concurrency=2)
    if is_local:
        lab.desk = worker
    job = lab.start(100)
    lab.world.run_for(1.5)
    lab.world.run_in(lab.desk, lab.desk.node.stop())
    assert isinstance(lab.outcome(job, within=2), MeshError)


@pytest.mark.parametrize(("idempotent", "retries", "runs"), [(True, 1, 4), (False, 1, 2), (True, 0, 1)])
def test_reloads_use_up_only_the_retries_of_calls_with_effects(lab: Lab, idempotent: bool, retries: int, runs: int):
    worker = lab.worker("a", 25, idempotent=idempotent)
    job = lab.start(1, retries=retries)
    for _ in range(3):
        lab.world.run_for(3)
        worker.stop()
        worker.restart()
    outcome = lab.outcome(job, within=30)
    assert (outcome == [0]) == (runs == 4)
    assert lab.runs == {"a": runs}

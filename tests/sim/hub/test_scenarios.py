"""Runs the workloads and checks of the shipped scenarios on sites that meet only through a hub.

In each, the sites also work in shifts. The seed chooses which members share a site, and their profile.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from gossamer import MeshError
from gossamer.sim.convergence import converged
from gossamer.sim.node import SimNode
from gossamer.sim.world import World
from tests.mesh.extensions.blobs.disks import holders
from tests.sim.checkers.wiretap import Wiretap
from tests.sim.hub.sites import Sites
from tests.sim.scenarios import letters, partial_spaces, storage
from tests.sim.scenarios.blobs import BlobWorkload, ExpectedBlob
from tests.sim.scenarios.folders import FolderWorkload
from tests.sim.scenarios.private import Office
from tests.sim.scenarios.tasks import STEPS, begin, check_sum, worker

LAYOUTS = ([["a"], ["b"], ["c"]], [["a", "b"], ["c"]], [["a"], ["b", "c"]], [["a", "b"], ["c", "d"]])


def some_sites(world: World, **options: Any) -> Any:
    rng = world.seed.stream("layout")
    return Sites(world, rng.choice(LAYOUTS), profile=rng.choice(("default", "quiet")), **options)


def tables(world: World) -> Sites:
    sites = some_sites(world, config=storage.SMALL_LOGS)
    archive = storage.Archive(sites)
    first, *_ = sites.spawn([name for site in sites.layout[:-1] for name in site])
    for batch in range(archive.rng.choice((12, 12, 24))):  # the larger table is stored in blocks
        archive.put(first, [f"{batch}-{number}" for number in range(storage.BATCH)])
    archive.await_everywhere()
    newcomer, *_ = sites.spawn(sites.layout[-1])
    archive.cut_power(archive.rng.choice((first, newcomer, sites.hub)), within_s=20.0)
    archive.await_everywhere()
    # The oracle has no rule for concurrent edits, so each shift changes other records.
    untouched = archive.rng.sample(sorted(archive.expected), len(archive.expected))
    for working in sites.shifts():
        archive.put(working[0], [untouched.pop() for _ in range(2 * storage.BATCH)])
        archive.delete(working[-1], [untouched.pop() for _ in range(archive.rng.randrange(50))])
        archive.add(working[0])
        world.run_for(archive.rng.uniform(0.0, 8.0))
    archive.await_everywhere()
    archive.rng.choice((storage.damage_blocks, storage.boot_with_wrong_clocks))(sites, archive)
    archive.await_everywhere()
    world.run_until(converged, within=60.0)
    return sites


def private_spaces(world: World) -> Sites:
    names = world.seed.stream("layout").sample(["ann", "ben", "cal", "dan"], 4)
    tap = Wiretap(world)
    sites: Any = Sites(world, [[*names[:2], "spy"], [*names[2:], "guest"]])
    office = Office(sites, is_private=True, tap=tap)
    office.listen(sites.hub)
    office.outside.append(sites.hub)
    office.round(0)

    def on_start(node: SimNode) -> None:
        if node in office.inside:
            office.add_agent(node)
        else:
            office.listen(node)

    for number, (member, *_) in enumerate(sites.shifts(on_start), 1):
        world.run_in(member, office.work(member.node, number))
        world.run_for(2.0)
    office.check_work()
    assert office.tasks and office.blobs
    for member in office.outside:
        assert not office.tap.kinds(member.name, since=0), f"private values have leaked to {member.name}"
    return sites


def partial(world: World) -> Sites:
    sites = some_sites(world, config=partial_spaces.CONFIG)
    sites.spawn()
    sites.meet()
    clients = partial_spaces.SpaceClients(sites)
    users = {}

    def use(node: SimNode) -> None:
        users[node] = world.start_in(node, clients.use(node))

    for node in sites.nodes:
        use(node)
    world.run_for(5.0)
    for _ in sites.shifts(use):
        world.run_for(4.0)
    clients.is_over = True
    world.run_until(lambda: all(user.done() for user in users.values()), within=20.0)
    world.run_until(lambda: len(partial_spaces.holders(world)) == partial_spaces.REPLICAS, within=60.0)
    assert clients.flushed
    for node in sites.nodes:
        world.run_in(node, clients.check(node))
    return sites


class BlobsInShifts(BlobWorkload):
    """Allows for a limit in the blobs guide: a delete misses a blob that a keeper could not hand over.

    That blob must then stay whole. The limit has its own strict xfail in the blobs' ``test_delete.py``.
    """

    world: Any

    def _must_be_found(self, blob: ExpectedBlob) -> bool:
        is_stranded = holders(self.world.stopped_alone, blob.data) and not holders(self.running, blob.data)
        return self._must_exist(blob) and not is_stranded


def blobs(world: World) -> Sites:
    sites = some_sites(world)
    sites.spawn()
    workload = BlobsInShifts(sites, transit_s=90.0)  # the time that a link needs for the blobs of two shifts
    workload.settle()
    workload.call()
    workload.settle()
    # A put wins over a later delete that has not seen it. The oracle has no such rule, so each shift gets other blobs.
    untouched = workload.blobs
    touched = []
    for _ in sites.shifts():
        workload.blobs = untouched[:2]
        del untouched[:2]
        workload.call(is_partitioned=True)
        touched += workload.blobs
    workload.blobs = touched + untouched
    workload.settle()
    workload.read()
    workload.rng.choice((workload.kill, workload.partition, workload.full_disk))()
    workload.settle()
    workload.read()
    return sites


def folders(world: World) -> Sites:
    sites = some_sites(world)
    sites.spawn()
    sites.meet()
    with TemporaryDirectory(prefix="gossamer-folders-") as root:
        world.share(Path(root))
        workload = FolderWorkload(sites, Path(root))
        for node in sites.nodes:
            workload.follow(node)
        workload.calm()
        workload.settle()
        for working in sites.shifts(workload.follow):
            workload.finish(workload.push(working[0]))
        workload.settle()
        workload.edit()
        workload.rng.choice((workload.overlap, workload.kill, workload.partition))()
        workload.settle()
        workload.calm()
        workload.settle()
        workload.check_released()
        for follower in workload.followers.values():
            follower.cancel()
    return sites


def tasks(world: World) -> Sites:
    sites = some_sites(world)
    sites.world.share(worker.__module__)  # its globals record which steps have run
    sites.spawn(program=worker)
    begin(sites)
    rng = world.seed.stream("story")
    accepted = []

    def submit(nodes: list[SimNode]) -> None:
        for node in nodes:
            accepted.append(world.run_in(node, node.node.submit("sum", STEPS)).id)
        world.run_for(rng.uniform(0.0, 4.0))

    submit(sites.nodes)
    for working in sites.shifts():
        with suppress(MeshError):  # most keepers are offline
            submit(working)
    submit(sites.nodes)
    for id in accepted:
        check_sum(world, rng.choice(sites.nodes).node.task(id), STEPS)
    return sites


def durable_messages(world: World) -> Sites:
    sites = some_sites(world)
    sites.spawn()
    sites.meet()
    writers = letters.Writers(sites)
    epochs = count()
    for node in sites.nodes:
        writers.begin(node, next(epochs))
    world.run_for(3.0)
    for _ in sites.shifts(lambda node: writers.begin(node, next(epochs))):
        world.run_for(2.0)
    writers.is_over = True
    world.run_for(1.0)
    deadline = world.now + letters.SETTLE_WITHIN_S
    while not writers.checker.delivered(sites) and world.now < deadline:
        world.run_for(2.0)
    world.run_for(5.0)
    writers.checker.check()
    assert sorted(writers.checker.promised) == sites.names
    return sites


SCENARIOS = [tables, private_spaces, partial, blobs, folders, tasks, durable_messages]


def case(seed: int, run: Callable[[World], Sites]) -> Any:
    return pytest.param(seed, run, marks=pytest.mark.soak if seed else pytest.mark.slow)


@pytest.mark.parametrize(("seed", "run"), [case(seed, run) for seed in range(200) for run in SCENARIOS])
def test_a_scenario_holds_through_a_hub(seed: int, run: Callable[[World], Sites]) -> None:
    with World(seed) as world:
        run(world).check_topology()


@pytest.mark.slow
def test_a_check_waits_for_blocks_that_arrive_slowly() -> None:
    """It reported lost records after five seconds, in the middle of their repair."""
    test_a_scenario_holds_through_a_hub(3, tables)

"""The share of a node without a disk is a lease: it returns to the mesh, and its holder stops first."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext, suppress
from random import Random

import pytest

from gossamer import Closed, QuotaExceeded
from gossamer.sim import World
from gossamer.sim.node import SimNode
from tests.mesh.extensions.quotas.test_quotas import available, events_of, give, quota
from tests.sim.checkers.agents import QuotaChecker

UNITS = 8


def worker_with_all_units(world: World, servers: int, per: float | None = None) -> tuple[list[SimNode], SimNode]:
    disks = world.spawn(servers)
    (worker,) = world.spawn(1, data=None)
    world.run_for(3.0)
    give(world, worker, UNITS, per)
    return disks, worker


@pytest.mark.parametrize(("servers", "per"), [(1, None), (3, None), (2, 5.0)])
def test_the_share_of_a_killed_worker_returns_without_demand(world: World, servers: int, per: float | None) -> None:
    disks, worker = worker_with_all_units(world, servers, per)
    worker.kill()
    world.run_for(55.0)
    assert not any(quota(disk, per).free for disk in disks)
    world.run_for(30.0)
    assert available(world, disks[-1], per) == UNITS


def test_the_share_returns_although_the_server_restarts(world: World) -> None:
    (server,), worker = worker_with_all_units(world, 1)
    worker.kill()
    world.run_for(30.0)
    server.crash()
    server.restart()
    world.run_for(90.0)
    assert available(world, server) == UNITS


def test_a_worker_keeps_its_share_beside_half_of_the_disks(world: World) -> None:
    (_, laptop), worker = worker_with_all_units(world, 2)
    with world.partition([laptop], [host for host in world.nodes if host is not laptop]):
        world.run_for(150.0)
        assert available(world, laptop) == 0
        assert quota(worker).free == UNITS
        world.run_in(worker, quota(worker).take(UNITS))


def test_a_worker_that_is_cut_off_stops_and_says_why(world: World) -> None:
    disks, worker = worker_with_all_units(world, 1)
    with world.partition([worker], disks):
        world.run_for(20.0)
        assert available(world, worker) == UNITS
        world.run_for(40.0)
        with pytest.raises(QuotaExceeded, match="needs a lease"):
            world.run_in(worker, quota(worker).take())
    world.run_for(30.0)
    assert available(world, worker) == UNITS


def test_a_mesh_without_disks_has_no_leases(world: World) -> None:
    holder, other = world.spawn(2, data=None)
    world.run_for(3.0)
    give(world, holder, UNITS)
    with world.partition([holder], [other]):
        world.run_for(150.0)
        assert (available(world, holder), available(world, other)) == (UNITS, 0)


def test_the_share_returns_if_the_worker_is_killed_as_it_arrives(world: World) -> None:
    (server,), (worker,) = world.spawn(1), world.spawn(1, data=None)
    world.run_for(3.0)
    give(world, server, UNITS, 5.0)
    world.run_in(worker, quota(worker, 5.0).take(UNITS))
    worker.crash()
    world.run_for(90.0)
    assert available(world, server, 5.0) == UNITS


def use_up(world: World, host: SimNode) -> int:
    for used in range(2 * UNITS):
        try:
            world.run_in(host, quota(host).take(), 100.0)
        except QuotaExceeded:
            return used
    raise AssertionError("there is no limit")


@pytest.mark.parametrize("giver_ends", [False, True])
@pytest.mark.parametrize("has_disk", [False, True])
def test_a_partition_just_after_a_transfer_spends_no_unit_twice(world: World, has_disk: bool, giver_ends: bool) -> None:
    servers, worker = worker_with_all_units(world, 2 if has_disk else 1)
    (receiver,) = world.spawn(1) if has_disk else world.spawn(1, data=None)
    world.run_for(30.0)
    events = events_of(*servers, receiver)
    used = 0

    async def take() -> None:
        nonlocal used
        with suppress(QuotaExceeded):
            await quota(receiver).take(UNITS // 2)
            used += UNITS // 2

    taking = world.start_in(receiver, take())
    while quota(worker).ledger.counter.rights == UNITS:
        world.run_for(0.00005)
    with world.partition(servers, [worker, receiver]):
        world.run_until(taking.done, within=100.0)
        if giver_ends:
            worker.kill()
        world.run_for(100.0)
        used += use_up(world, servers[0])
    world.run_for(100.0)
    assert used + use_up(world, receiver) == UNITS
    assert not [event for event in events if event.name == "quota.overdrawn"]


def test_units_are_not_spent_twice_while_the_only_server_is_stopped(world: World) -> None:
    (server,), worker = worker_with_all_units(world, 1)
    server.stop()
    world.run_for(90.0)
    used = use_up(world, worker)
    worker.stop()
    server.restart()
    world.run_for(90.0)
    assert used + use_up(world, server) == UNITS


def test_a_server_that_restarts_cut_off_reclaims_no_share_in_use(world: World) -> None:
    (server,), worker = worker_with_all_units(world, 1)
    server.stop()
    world.run_for(5.0)  # so the worker sees it leave
    with world.partition([server], [worker]):
        server.restart()
        world.run_for(150.0)
        assert available(world, server) == 0 or available(world, worker) == 0
        world.run_for(150.0)
        assert (available(world, server), available(world, worker)) == (UNITS, 0)


def test_a_new_server_reclaims_no_share_that_was_never_leased(world: World) -> None:
    holder, other = world.spawn(2, data=None)
    world.run_for(3.0)
    give(world, holder, UNITS)
    holder.pause(150.0)
    world.run_for(10.0)
    (server,) = world.spawn(1)
    world.run_for(30.0)
    assert quota(server).limit == quota(other).limit == UNITS
    assert available(world, server) == 0
    world.run_for(90.0)
    assert available(world, server) == 0


def test_retiring_a_stopped_server_frees_the_worker(world: World) -> None:
    (server,), worker = worker_with_all_units(world, 1)
    id = server.node.id
    server.stop()
    world.run_for(90.0)
    with pytest.raises(QuotaExceeded, match=f"start '{server.name}', or use `gossamer retire`"):
        world.run_in(worker, quota(worker).take())
    worker.node.retire(id)
    assert use_up(world, worker) == UNITS


def test_the_lease_follows_servers_that_stop_one_by_one(world: World) -> None:
    (last, *others), worker = worker_with_all_units(world, 3)
    for server in others:
        server.stop()
        world.run_for(30.0)
    world.run_in(worker, quota(worker).take())
    worker.kill()
    world.run_for(90.0)
    assert available(world, last) == UNITS - 1


def test_a_refusal_names_the_member_for_which_a_reclaim_waits(world: World) -> None:
    (server, laptop), worker = worker_with_all_units(world, 2)
    laptop.crash()
    worker.kill()
    world.run_for(90.0)
    with pytest.raises(QuotaExceeded, match=f"start '{laptop.name}', or use `gossamer retire`") as refusal:
        world.run_in(server, quota(server).take())
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize("seed", range(3))
def test_no_stops_and_restarts_overdraw_a_quota(seed: int) -> None:
    rng = Random(seed)
    with World(seed=seed, skip_idle=True) as world:
        disks = world.spawn(rng.randint(1, 3))
        workers = world.spawn(rng.randint(1, 2), data=None)
        hosts = [*disks, *workers]
        world.run_for(3.0)
        limit = 40
        give(world, workers[0], limit)
        tokens = QuotaChecker(world, limit)

        async def spend(host: SimNode, units: int) -> None:
            with suppress(QuotaExceeded, Closed):
                for _ in range(units):
                    await quota(host).take()
                    tokens.take()

        def spend_on(hosts: list[SimNode], units: int) -> None:
            clients = [world.start_in(host, spend(host, units)) for host in hosts if host.alive]
            world.run_until(lambda: all(client.done() for client in clients), within=200.0)
            for client in clients:
                client.result()

        for _ in range(4):
            side = rng.sample(hosts, rng.randint(1, len(hosts) - 1))
            for disk in disks:
                if disk.alive and rng.random() < 0.5:
                    disk.stop()
                    world.run_for(rng.choice([0.1, 25.0]))
            rest = [host for host in hosts if host not in side]
            returning = [disk for disk in disks if not disk.alive and rng.random() < 0.5]
            would_cut = all(any(host.alive or host in returning for host in group) for group in (side, rest))
            with world.partition(side, rest) if would_cut and rng.random() < 0.8 else nullcontext():
                for disk in returning:
                    disk.restart()
                for _ in range(2):
                    spend_on(hosts, rng.randint(0, 3))
                    world.run_for(rng.choice([1.0, 40.0, 75.0]))
                if (worker := rng.choice(workers)).alive and rng.random() < 0.3:
                    rng.choice([worker.stop, worker.kill])()
            world.run_for(rng.uniform(0, 10))
        for disk in disks:
            if not disk.alive:
                disk.restart()
        world.run_for(100.0)
        for host in hosts:
            spend_on([host], limit)  # what was reclaimed wrongly shows only when all is used up
        assert 0 < tokens.total <= limit


@pytest.mark.parametrize("seed", range(3))
def test_no_partition_overdraws_a_quota_or_loses_units(seed: int) -> None:
    rng = Random(seed)
    with World(seed=seed) as world:
        disks = world.spawn(rng.randint(1, 3))
        workers = world.spawn(rng.randint(1, 2), data=None)
        world.run_for(3.0)
        events = events_of(*world.nodes)
        team = workers[0].node.namespace("team")
        team.quota("tokens").grant(60)
        team.quota("jobs").grant(1)
        tokens = QuotaChecker(world, 60)
        jobs = QuotaChecker(world, 1)
        is_over = False

        async def work(host: SimNode) -> None:
            own = host.node.namespace("team")
            while not is_over:
                with suppress(QuotaExceeded):
                    async with own.quota("jobs").hold():
                        with jobs.holding(host.name):
                            await asyncio.sleep(0.9)
                await asyncio.sleep(rng.uniform(0, 4))

        async def spend(host: SimNode) -> None:
            while not is_over:
                with suppress(QuotaExceeded):
                    await host.node.namespace("team").quota("tokens").take()
                    tokens.take()
                await asyncio.sleep(rng.uniform(0, 10))

        clients = [world.start_in(host, client(host)) for host in world.nodes for client in (work, spend)]
        world.run_for(rng.uniform(1, 10))
        side = [*rng.sample(workers, rng.randint(1, len(workers))), *disks[1 : rng.randint(1, 2)]]
        with world.partition(side, [host for host in world.nodes if host not in side]):
            world.run_for(rng.choice([rng.uniform(55, 75), 120]))
        world.run_for(30.0)
        is_over = True
        world.run_until(lambda: all(client.done() for client in clients), within=70.0)
        for client in clients:
            client.result()
        assert not [event for event in events if event.name == "quota.overdrawn"]
        rest = disks[0].node.namespace("team")
        assert (rest.quota("tokens").limit, rest.quota("jobs").limit) == (60 - tokens.total, 1)
        world.run_in(disks[0], rest.quota("tokens").take(60 - tokens.total, wait=30))
        world.run_in(disks[0], rest.quota("jobs").take(wait=30))

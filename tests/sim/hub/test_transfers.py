"""Data crosses a hub in at most 1.5 times the time that its links allow, and no member is suspected meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

import pytest

from gossamer import NodeConfig, StateConfig
from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.pull import pull
from gossamer.mesh.extensions.folders.push import Push
from gossamer.mesh.extensions.folders.source import scan
from gossamer.sim.world import World
from tests.mesh.extensions.folders.support import last, pull_events, push_events
from tests.sim.hub.sites import BYTES_PER_S, Sites
from tests.sim.scenarios.folders import read_files, write_files
from tests.sim.scenarios.storage import Scan

SIZE = 1_500_000
LINK_S = SIZE / BYTES_PER_S
NEVER_COMPACTS = NodeConfig(state=StateConfig(fold_bytes=64 << 20))

any_count = pytest.mark.parametrize("count", [1, 8, 50])


@pytest.fixture(params=[["shop", "till"], ["office", "shop", "till"]], ids=["one slow link", "two slow links"])
def sites(request, tmp_path) -> Iterator[Sites]:
    with World(seed=1, share=[tmp_path]) as world:
        sites = Sites(world, [["office"], ["shop", "till"]], slow=request.param)
        yield sites
        sites.check_topology()


@contextmanager
def at_the_speed_of_the_link(sites: Sites) -> Iterator[None]:
    began = sites.now
    yield
    assert 0.9 < (sites.now - began) / LINK_S <= 1.5
    assert not any(node.inside.facts.counts["member.suspect"] for node in sites.nodes)


def files(count: int) -> list[bytes]:
    return [Random(number).randbytes(SIZE // count) for number in range(count)]


async def for_all(call, items) -> list:
    return await asyncio.gather(*map(call, items))


def wait(sites: Sites, holds) -> None:
    deadline = sites.now + 5 * LINK_S
    while not holds():
        assert sites.now < deadline
        sites.run_for(1.0)


@any_count
def test_blobs_are_read(sites, count) -> None:
    (office,) = sites.spawn(["office"])
    (shop,) = sites.spawn(["shop"], keeper=False)
    sites.meet()
    refs = sites.run_in(office, for_all(office.node.blobs.put, files(count)))
    with at_the_speed_of_the_link(sites):
        assert sites.run_in(shop, for_all(shop.node.blobs.get, refs)) == files(count)


@any_count
def test_blobs_are_put(sites, count) -> None:
    (office,) = sites.spawn(["office"])
    (shop,) = sites.spawn(["shop"], keeper=False)
    sites.meet()
    with at_the_speed_of_the_link(sites):
        refs = sites.run_in(shop, for_all(shop.node.blobs.put, files(count)))
    shop.kill()
    assert sites.run_in(office, for_all(office.node.blobs.get, refs)) == files(count)


@any_count
def test_blobs_are_copied_to_a_new_keeper(sites, count) -> None:
    (office,) = sites.spawn(["office"])
    refs = sites.run_in(office, for_all(office.node.blobs.put, files(count)))
    (shop,) = sites.spawn(["shop"])
    with at_the_speed_of_the_link(sites):
        wait(sites, lambda: shop.machine.disk.size() > SIZE)
    sites.run_for(3.0)
    office.kill()
    assert sites.run_in(shop, for_all(shop.node.blobs.get, refs)) == files(count)


@pytest.mark.slow
@pytest.mark.parametrize("newcomers", [["shop"], ["shop", "till"]], ids=["alone", "beside an empty writer"])
@pytest.mark.parametrize("config", [NodeConfig(), NEVER_COMPACTS], ids=["snapshot", "frames"])
def test_a_new_site_gets_a_table_that_the_hub_has_compacted(sites, config, newcomers) -> None:
    (office,) = sites.spawn(["office"], config=config)
    scans = {str(number): Scan(data) for number, data in enumerate(files(750))}
    for start in range(0, len(scans), 50):
        office.node.table("scans", Scan).update(dict([*scans.items()][start : start + 50]))
        sites.run_for(4.0)
    tables = [node.node.table("scans", Scan) for node in sites.spawn(newcomers)]
    if len(newcomers) == 1:
        with at_the_speed_of_the_link(sites):
            wait(sites, lambda: len(tables[0]) == len(scans))
    wait(sites, lambda: all(len(table) == len(scans) for table in tables))
    assert all(dict(table.items()) == scans for table in tables)


@pytest.mark.parametrize("call", ["get", "put", "delete"])
def test_a_small_call_succeeds_behind_a_transfer(sites, call) -> None:
    (office,) = sites.spawn(["office"])
    (shop,) = sites.spawn(["shop"], keeper=False)
    sites.meet()
    large, small = sites.run_in(office, for_all(office.node.blobs.put, [*files(1), b"small"]))
    transfer = sites.start_in(shop, shop.node.blobs.get(large))
    sites.run_for(12.0)
    assert sites.run_in(shop, getattr(shop.node.blobs, call)(b"new" if call == "put" else small))
    sites.run_until(transfer.done, within=2 * LINK_S)


@pytest.mark.slow
@pytest.mark.parametrize("count", [3, 15])
@pytest.mark.parametrize("is_new", [False, True], ids=["write", "first fetch"])
def test_large_writes_to_a_private_space_are_sent_once(sites, count, is_new) -> None:
    def scans(node):
        return node.node.namespace("hr").space("staff").table("scans", Scan)

    (office,) = sites.spawn(["office"], role="admin", config=NEVER_COMPACTS)
    sites.make_private("hr", at=office)
    (shop,) = sites.spawn(["shop"], role="admin")
    sites.run_for(3.0)
    scans(office), scans(shop)
    sites.run_for(3.0)
    if is_new:
        shop.stop()
    with at_the_speed_of_the_link(sites):
        records = [*enumerate(files(300))]
        for batch in range(count):
            scans(office).update({str(number): Scan(data) for number, data in records[batch::count]})
            sites.run_for(0.1)
        if is_new:
            shop.restart()
        wait(sites, lambda: len(scans(shop)) == len(records))
        scans(office).add(Scan(b"behind any repeats"))
        wait(sites, lambda: len(scans(shop)) > len(records))


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 8, 50, 100, 400])
def test_a_folder_is_pulled(sites, count, tmp_path) -> None:
    async def finish(steps) -> None:
        async for _ in steps:
            pass

    (office,) = sites.spawn(["office"])
    (shop,) = sites.spawn(["shop"], keeper=False, profile="quiet")
    sites.meet()
    source = tmp_path / "source"
    write_files(source, {str(number): data for number, data in enumerate(files(count))})
    push = Push(FoldersExtension.of(office.node), "site", source, scan(source).entries, copies=1)
    sites.run_in(office, finish(push.run()))
    sites.run_for(2.0)
    with at_the_speed_of_the_link(sites):
        sites.run_in(shop, finish(pull(FoldersExtension.of(shop.node), "site", tmp_path / "target")))
    assert read_files(tmp_path / "target") == read_files(source)


@pytest.mark.slow
@pytest.mark.parametrize("count", [100, 400])
def test_small_files_are_pushed(sites, count, tmp_path) -> None:
    (office,) = sites.spawn(["office"])
    (shop,) = sites.spawn(["shop"], keeper=False, profile="quiet")
    sites.meet()
    source = tmp_path / "source"
    write_files(source, {str(number): data for number, data in enumerate(files(count))})
    began = sites.now
    sites.run_in(shop, last(push_events(shop, source)))
    assert (sites.now - began) / LINK_S < 3  # a batch crosses the two links one after the other
    sites.run_in(office, last(pull_events(office, tmp_path / "target")))
    assert read_files(tmp_path / "target") == read_files(source)


def test_a_member_that_freezes_during_a_transfer_is_declared_down(sites) -> None:
    office, shop = sites.spawn(["office", "shop"])
    sites.meet()
    put = sites.start_in(office, office.node.blobs.put(files(1)[0]))
    sites.run_for(20.0)
    assert not put.done()
    with shop.pause():
        sites.run_until(lambda: any(member.state == "down" for member in office.node.members()), within=6.0)
        sites.run_until(put.done, within=2.0)


@any_count
def test_blobs_that_were_put_offline_are_confirmed(sites, count) -> None:
    (office,) = sites.spawn(["office"])
    (shop,) = sites.spawn(["shop"], keeper=False)
    sites.meet()
    office.stop()
    sites.run_for(5.0)
    refs = sites.run_in(shop, for_all(shop.node.blobs.put, files(count)))
    office.restart()
    with at_the_speed_of_the_link(sites):
        sites.run_in(shop, shop.node.blobs.confirm(timeout=2 * LINK_S))
    shop.kill()
    assert sites.run_in(office, for_all(office.node.blobs.get, refs)) == files(count)

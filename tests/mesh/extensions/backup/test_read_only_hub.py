"""A shop and an office meet through a read-only hub, which takes no blobs or tasks. The oracle reads the backup."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from gossamer import Agent, ArchiveConfig, BackupError, MemoryArchive, Node, NodeConfig, TaskContext, restore_backup
from gossamer.mesh.core.compaction import CompactionExtension
from tests.mesh.cli.fake_node import eventually
from tests.mesh.extensions.backup.test_private_data import Sites

TEXT = "the-order-of-ann"
LACKS_SHOP = r"shop \(\w+\) is offline"
KINDS = ["blob", "folder", "task", "archived task"]
# Each of these is in one store only, so that the check of the other store cannot hide a fault.
OPTIONS = {"task": {"archive": False}, "call": {"archive_calls": "bodies"}}


@pytest.fixture
async def sites(tmp_path: Path) -> AsyncIterator[Sites]:
    sites = Sites(tmp_path, hub_role="reader")
    async with sites.hub:
        yield sites


async def write(sites: Sites, shop: Node, kind: str) -> None:
    if kind == "blob":
        await shop.blobs.put(TEXT.encode(), keep=3600)
    elif kind == "folder":
        source = sites.folder / "source"
        source.mkdir()
        (source / "order.txt").write_bytes(TEXT.encode())
        await sites.run("shop", "folder", "push", "orders", str(source))
    elif kind == "partial space":
        shop.space("orders", replicas=2).map("orders")["ann"] = TEXT
    elif kind == "call":
        agent = Agent("till")

        @agent.capability("echo")
        async def echo(text: str) -> str:
            return text

        shop.add(agent)
        await shop.call("echo", {"text": TEXT})
    else:
        agent = Agent("till")

        @agent.task("order")
        async def order(ctx: TaskContext, text: str) -> str:
            return text

        shop.add(agent)
        task = await shop.submit("order", {"text": TEXT})
        await task


@pytest.mark.parametrize("kind", [*KINDS, "partial space", "call"])
async def test_a_backup_succeeds_exactly_if_it_has_the_data_of_the_shop(sites: Sites, kind: str) -> None:
    async with sites.running("shop", **OPTIONS.get(kind, {})) as shop:
        await write(sites, shop, kind)
    async with sites.running("office") as office:
        with pytest.raises(BackupError, match=LACKS_SHOP):
            await office.backup(sites.file, all=True)
        await office.backup(sites.file, all=True, skip="shop")
        assert TEXT.encode() not in sites.file.read_bytes()
        async with sites.running("shop") as shop:
            await asyncio.gather(shop.wait_for_members(3), office.wait_for_members(3))
        assert (await office.backup(sites.file, all=True)).left == ("shop",)
        assert TEXT.encode() in sites.file.read_bytes()


@pytest.mark.parametrize("kind", KINDS)
async def test_a_shop_that_stops_last_with_nothing_new_is_not_needed(sites: Sites, kind: str) -> None:
    async with sites.running("shop", **OPTIONS.get(kind, {})) as shop, sites.running("office") as office:
        await asyncio.gather(shop.wait_for_members(3), office.wait_for_members(3))
        await write(sites, shop, kind)
    async with sites.running("office") as office, sites.running("laptop") as laptop:
        await laptop.wait_for_members(3)
        assert (await laptop.backup(sites.file, all=True, skip="laptop")).left == ("shop",)
        assert TEXT.encode() in sites.file.read_bytes()


@pytest.mark.parametrize("limit", ["positions.PUBLIC_MAX", "departures.POSITIONS_MAX"])
async def test_a_large_store_fails_a_backup_only_with_new_data(sites: Sites, monkeypatch, limit: str) -> None:
    monkeypatch.setattr(f"gossamer.mesh.extensions.backup.{limit}", 2)
    async with sites.running("shop") as shop, sites.running("office"):
        await shop.wait_for_members(3)
        await asyncio.gather(*(shop.blobs.put(bytes([number])) for number in range(30)))
    async with sites.running("office") as office:
        assert (await office.backup(sites.file, all=True)).left == ("shop",)
    async with sites.running("shop") as shop:
        await write(sites, shop, "blob")
    async with sites.running("office") as office:
        with pytest.raises(BackupError, match=LACKS_SHOP):
            await office.backup(sites.file, all=True)


@pytest.mark.parametrize("keep_s", [3600.0, float("inf")])
async def test_a_keeper_without_an_archive_does_not_replace_the_shop(sites: Sites, keep_s: float) -> None:
    config = NodeConfig(archive=ArchiveConfig(keep_s=keep_s))
    async with sites.running("office", archive=False) as office:
        async with sites.running("shop", config=config, **OPTIONS["call"]) as shop:
            await asyncio.gather(shop.wait_for_members(3), office.wait_for_members(3))
            await write(sites, shop, "call")
        with pytest.raises(BackupError, match=f"{LACKS_SHOP}, and has data"):
            await office.backup(sites.file, all=True)


async def test_rows_that_a_database_has_are_not_needed(sites: Sites) -> None:
    async with sites.running("shop", archive=MemoryArchive(), **OPTIONS["call"]) as shop:
        await write(sites, shop, "call")
    async with sites.running("office") as office:
        assert (await office.backup(sites.file, all=True)).left == ("shop",)


async def take_order(node: Node, customer: str) -> None:
    space = node.space("orders")
    space.map("orders")[customer] = TEXT
    await space.confirm()


async def compact_hub(sites: Sites) -> None:
    await CompactionExtension.of(sites.hub).compact()


async def restore(sites: Sites, writer: str) -> None:
    await sites.hub.stop()
    for name in ("hub", writer):
        shutil.rmtree(sites.folder / name)
        await asyncio.to_thread(restore_backup, sites.file, sites.folder / name, member=name)
    await sites.hub.start()


async def restored_orders(sites: Sites) -> set[str]:
    await restore(sites, "office")
    async with sites.running("office") as office:
        await office.space("orders").ready()
        return set(office.space("orders").map("orders"))


@pytest.mark.parametrize("is_new", [False, True])
async def test_a_backup_needs_a_writer_for_what_the_hub_has_compacted(sites: Sites, is_new: bool) -> None:
    async with sites.running("shop" if is_new else "office") as first:
        await take_order(first, "ann")
    async with sites.running("shop") as shop:
        await take_order(shop, "bob")
    await compact_hub(sites)
    async with sites.running("office") as office:
        with pytest.raises(BackupError, match=f"{LACKS_SHOP}, and no writer .* 'orders'"):
            await office.backup(sites.file, all=True)
        assert (await office.backup(sites.file, all=True, skip="shop")).skipped == ("shop",)
        async with sites.running("shop"):
            await eventually(lambda: "bob" in office.space("orders").map("orders"))
        assert (await office.backup(sites.file, all=True)).left == ("shop",)
    assert await restored_orders(sites) == {"ann", "bob"}


@pytest.mark.parametrize("later", [[], ["bob"]])
async def test_a_compaction_of_what_a_writer_has_does_not_fail_a_backup(sites: Sites, later: list[str]) -> None:
    async with sites.running("shop") as shop, sites.running("office") as office:
        await take_order(shop, "ann")
        await eventually(lambda: "ann" in office.space("orders").map("orders"))
    async with sites.running("shop", archive=False) as shop:
        await write(sites, shop, "call")  # this only announces an agent
    await compact_hub(sites)
    for customer in later:
        async with sites.running("shop") as shop:
            await take_order(shop, customer)
    async with sites.running("office") as office, sites.running("laptop") as laptop:
        await laptop.wait_for_members(3)
        assert (await laptop.backup(sites.file, all=True, skip="laptop")).left == ("shop",)
    assert await restored_orders(sites) == {"ann", *later}


async def test_a_backup_of_the_hub_alone_succeeds_while_it_has_the_frames(sites: Sites, monkeypatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.backup.extension.LOGS_PER_ITEM", 1)
    async with sites.running("shop") as shop:
        await take_order(shop, "ann")
    async with sites.running("laptop") as laptop:
        assert (await laptop.backup(sites.file, all=True, skip="laptop")).left == ("shop",)
        await compact_hub(sites)
        with pytest.raises(BackupError, match=f"{LACKS_SHOP}, and no writer"):
            await laptop.backup(sites.file, all=True, skip="laptop")


@pytest.mark.parametrize("form", ["name", "short id", "id"])
async def test_a_restored_laptop_can_replace_a_member_that_it_has_never_met(sites: Sites, form: str) -> None:
    async with sites.running("office") as office:
        labels = {"name": "office", "short id": office.id.short, "id": str(office.id)}
    await sites.hub.stop()
    await sites.hub.start()
    async with sites.running("laptop") as laptop:
        assert (await laptop.backup(sites.file, all=True)).left == ("office",)
    await restore(sites, "laptop")
    shutil.rmtree(sites.folder / "office")
    with pytest.raises(BackupError, match=r"`gossamer retire office`.*`gossamer invite office`"):
        restore_backup(sites.file, sites.folder / "office", member="office")
    async with sites.running("laptop") as laptop:
        laptop.retire(labels[form])
        await take_order(laptop, "ann")
        assert (await laptop.backup(sites.file, all=True)).left == ()
        sites.invites["office"] = sites.invite("office", "admin")
        async with sites.running("office") as replacement:
            await replacement.space("orders").ready()
            assert "ann" in replacement.space("orders").map("orders")


async def test_a_backup_does_not_advise_retiring_on_a_reader(sites: Sites) -> None:
    async with sites.running("shop") as shop:
        await shop.store("notes").put("ann", TEXT)
    await sites.hub.stop()
    await sites.hub.start()
    async with sites.running("laptop") as laptop:
        with pytest.raises(BackupError, match=f"`gossamer retire {shop.id.short}` on laptop"):
            await laptop.backup(sites.file, all=True)
        laptop.retire(shop.id.short)
        assert not (await laptop.backup(sites.file, all=True)).missing

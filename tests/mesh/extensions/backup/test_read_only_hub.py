"""A shop and an office meet through a read-only hub, which takes no blobs or tasks. The oracle reads the backup."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from gossamer import Agent, BackupError, Node, TaskContext
from tests.mesh.extensions.backup.test_private_data import Sites

TEXT = "the-order-of-ann"
LACKS_SHOP = r"shop \(\w+\) is offline"
KINDS = ["blob", "folder", "task"]
ARCHIVE_REFUSED = pytest.mark.xfail(
    strict=True, raises=BackupError, reason="the archive counts as left behind, even if an offline member has its rows"
)


@pytest.fixture
async def sites(tmp_path: Path) -> AsyncIterator[Sites]:
    sites = Sites(tmp_path, hub_role="reader")
    async with sites.hub:
        yield sites


@pytest.fixture
def without_archive(kind: str, monkeypatch) -> None:
    """The hub refuses the archive, which fails a backup by itself, and would hide whether tasks are checked."""
    if kind == "task":
        monkeypatch.setattr("mesh.extensions.archive.archiver.Archiver.left_behind", lambda archiver: [])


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
    else:
        agent = Agent("till")

        @agent.task("order")
        async def order(ctx: TaskContext, text: str) -> str:
            return text

        shop.add(agent)
        task = await shop.submit("order", {"text": TEXT})
        await task


@pytest.mark.usefixtures("without_archive")
@pytest.mark.parametrize("kind", [*KINDS, "partial space"])
async def test_a_backup_succeeds_exactly_if_it_has_the_data_of_the_shop(sites: Sites, kind: str) -> None:
    async with sites.running("shop") as shop:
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


@pytest.mark.usefixtures("without_archive")
@pytest.mark.parametrize("kind", [*KINDS, pytest.param("archived task", marks=ARCHIVE_REFUSED)])
async def test_a_shop_that_stops_last_with_nothing_new_is_not_needed(sites: Sites, kind: str) -> None:
    async with sites.running("shop") as shop, sites.running("office") as office:
        await asyncio.gather(shop.wait_for_members(3), office.wait_for_members(3))
        await write(sites, shop, kind)
    async with sites.running("office") as office, sites.running("laptop") as laptop:
        await laptop.wait_for_members(3)
        assert (await laptop.backup(sites.file, all=True, skip="laptop")).left == ("shop",)
        assert TEXT.encode() in sites.file.read_bytes()


@pytest.mark.parametrize("limit", ["positions.PUBLIC_MAX", "departures.POSITIONS_MAX"])
async def test_a_large_store_fails_a_backup_only_with_new_data(sites: Sites, monkeypatch, limit: str) -> None:
    monkeypatch.setattr(f"mesh.extensions.backup.{limit}", 2)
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

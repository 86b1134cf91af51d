"""Real files with a flipped bit: after a check, a node gives the answers of a plain model or reports the damage."""

import asyncio
import shutil
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pytest

from gossamer import Node, NodeConfig, StateConfig, StorageFault
from gossamer.mesh.core.scrub import ScrubExtension
from gossamer.mesh.core.stopped_check import check_directory
from tests.mesh.cli.fake_node import eventually
from tests.mesh.state.test_large_tables import COMPACTING, require_queries, sales_in, settled, some_sales

CONFIG = NodeConfig(state=StateConfig(**COMPACTING), startup_peer_wait_s=0.01)
COMPACTED = some_sales(range(300))
LATER = some_sales(range(295, 305), cents=20)
SALES = COMPACTED | LATER
NOTES = {f"n{number}": "note " * 40 * number for number in range(6)}  # in a space without blocks
PRIVATE = {f"k{number}": "value " * 50 for number in range(20)}  # in a store, which no peer has


def node_in(data, peer=None):
    join = {"bootstrap": peer.addresses} if peer else {}
    return Node(data.name, data=str(data), listen="127.0.0.1:0", discovery=False, config=CONFIG, **join)


def reported_by(node):
    return [row["text"] for row in node.explain() if row["kind"] == "lost-data"]


async def fill(folder):
    async with node_in(folder / "peer") as peer, node_in(folder / "shop", peer) as shop:
        await shop.wait_for_members(2)
        sales_in(shop.space()).update(COMPACTED)
        await settled(shop)
        sales_in(shop.space()).update(LATER)
        await shop.store("own").update(PRIVATE)
        for key, note in NOTES.items():
            shop.space("notes").map("notes")[key] = note
            await shop.space("notes").confirm("all")
        await shop.space().confirm("all")


@dataclass
class Mesh:
    """The directories of two stopped members."""

    pristine: Path
    folder: Path

    def reset(self):
        shutil.rmtree(self.folder, ignore_errors=True)
        shutil.copytree(self.pristine, self.folder, ignore=shutil.ignore_patterns("state.reserve"))
        return self.folder / "shop"


@pytest.fixture
async def mesh(tmp_path, monkeypatch):
    monkeypatch.setattr("gossamer.crdt.engine.paging.PAGED_MIN", 32)
    monkeypatch.setattr("gossamer.crdt.core.blocks.BLOCK_ENTRIES", 8)
    await fill(tmp_path / "pristine")
    return Mesh(tmp_path / "pristine", tmp_path / "case")


def flip(files, rng):
    (file,) = rng.choices(files, [file.stat().st_size for file in files])
    raw = bytearray(file.read_bytes())
    # Much of a small file is unused, and a flip there would prove nothing.
    at = rng.randrange(len(raw))
    while not any(raw[max(0, at - 4) : at + 4]):
        at = rng.randrange(len(raw))
    raw[at] ^= 1 << rng.randrange(8)
    file.write_bytes(raw)


def has_replicated_data(node):
    try:
        return dict(sales_in(node.space()).items()) == SALES and node.space("notes").value == {"notes": NOTES}
    except StorageFault:
        return False


async def require_right_or_reported(shop):
    """Returns what the check has reported."""
    lost = await asyncio.to_thread(check_directory, shop)
    alone = shutil.copytree(shop, shop.parent / "alone" / "shop")
    async with node_in(alone) as node:
        assert lost or not reported_by(node)
        if not reported_by(node):  # a start writes some records again
            require_queries(sales_in(node.space()), SALES)
            assert has_replicated_data(node)
            assert {key: value async for key, value in node.store("own").scan()} == PRIVATE
            assert not reported_by(node)
    return lost


async def require_repair_by_peer(shop):
    async with node_in(shop.parent / "peer") as peer, node_in(shop, peer) as node:
        await eventually(lambda: has_replicated_data(node), 30)
        require_queries(sales_in(node.space()), SALES)
        await eventually(lambda: not any("the space" in text for text in reported_by(node)), 30)
        assert has_replicated_data(peer)


@pytest.mark.parametrize(
    "seeds",
    [range(3), *(pytest.param(range(at, at + 50), marks=pytest.mark.slow) for at in range(0, 300, 50))],
    ids=str,
)
async def test_a_flipped_bit_gives_right_answers_or_a_report_and_a_peer_repairs_it(mesh, seeds):
    for seed in seeds:
        shop = mesh.reset()
        flip(sorted(shop.rglob("*.db")), Random(seed))
        print("seed", seed, lost := await require_right_or_reported(shop))
        if lost or list(shop.glob("state.db.broken-*")):
            await require_repair_by_peer(shop)


DAMAGES = {
    "without its last page": lambda raw: raw[:-4096],
    "without its header": lambda raw: bytes(100) + raw[100:],
    "emptied": lambda raw: b"",
    "read-only by its header": lambda raw: raw[:18] + b"\x03" + raw[19:],
    "with another column": lambda raw: raw.replace(b'"base" (key', b'"base" (kex'),
    "with another table": lambda raw: raw.replace(b"tableblocksblocks", b"tableblockrblocks"),
    "with a capital": lambda raw: raw.replace(b"tableframesframes", b"tableFramesframes"),
}


@pytest.mark.slow
async def test_a_peer_repairs_a_file_that_does_not_open(mesh):
    for name, damage in DAMAGES.items():
        shop = mesh.reset()
        raw = (shop / "state.db").read_bytes()
        assert damage(raw) != raw, name
        (shop / "state.db").write_bytes(damage(raw))
        print(name, await require_right_or_reported(shop))
        assert (shop / "state.db.broken-1").exists()
        await require_repair_by_peer(shop)


@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 100), marks=pytest.mark.slow)], ids=str)
async def test_a_running_node_corrects_a_flipped_bit_in_its_index(mesh, seeds):
    for seed in seeds:
        shop = mesh.reset()
        flip(list(shop.glob("indexes/*/*.db")), Random(seed))
        print("seed", seed)
        async with node_in(shop) as node:
            sales = sales_in(node.space())
            assert not await ScrubExtension.of(node).check(accepts=False)
            require_queries(sales, SALES)
            for till in "abc":
                assert list(sales.select({"till": till})) == sorted(id for id in SALES if SALES[id].till == till)
            assert sales.sum("cents") == sum(sale.cents for sale in SALES.values())

"""The scrub finds damage that no read has met, and a loss is reported until it is repaired or accepted."""

import asyncio
import sqlite3
from contextlib import closing
from random import Random

import pytest

from gossamer import ControlSocket, Node, SpaceNotReady, StorageFault, create_backup, verify_backup
from gossamer.crdt.engine.paging import blocks_in
from gossamer.mesh.control.requests.node_requests import diagnosis
from gossamer.mesh.core import scrub
from gossamer.mesh.core.scrub import ScrubExtension
from gossamer.mesh.core.serving import Serving
from gossamer.mesh.protocol.facts import StateDamaged, StateIncomplete
from gossamer.mesh.state.base import records
from gossamer.sim import World
from tests.mesh.cli.fake_node import eventually
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.state.test_flipped_bits import reported_by
from tests.mesh.state.test_large_tables import (
    CONFIG,
    mirrored_tables,
    require_no_spare_blocks,
    sales_in,
    settled,
    some_sales,
    state_of,
)
from tests.mesh.state.test_salvage import find_damage, heard_in, reporters, rot_sales, sales_of, with_sales, write_much


@pytest.fixture(autouse=True)
def small_tables(monkeypatch):
    monkeypatch.setattr("gossamer.crdt.engine.paging.PAGED_MIN", 32)
    monkeypatch.setattr("gossamer.crdt.core.blocks.BLOCK_ENTRIES", 8)


def rot(host, table):
    key = state_of(host.node.space()).key
    assert host.machine.disk.rot(10**6, lambda name, found: name != table or not found.startswith(key))


def check(world, host, accepts=False):
    return world.run(ScrubExtension.of(host.node).check(accepts=accepts))


def stored_blocks(host):
    return {key for table, key, _ in host.machine.disk.intact() if table == records.BLOCKS}


def restart(host):
    host.stop()
    host.restart()


# -- in the simulator --------------------------------------------------------------------------------------------------


def test_the_scrub_repairs_unread_blocks_from_a_peer_while_idle_time_is_skipped():
    with World(seed=1, skip_idle=True) as world:
        (a, b), expected = with_sales(world, 2)
        world.run_for(600.0)
        rot_sales(a)
        world.run_for(30 * 86_400.0)  # simulating each heartbeat of a month would not end
        assert not a.machine.disk.rotten() and not reported_by(a.node)
        b.crash()
        restart(a)
        assert sales_of(a) == expected


@pytest.mark.parametrize("table", [records.BASE, records.FRAMES])
def test_a_lone_node_writes_a_damaged_record_again_from_its_memory(table):
    with World(seed=1) as world:
        (a,), expected = with_sales(world, 1)
        a.node.counter("visits").increment()
        world.run_for(1.0)
        rot(a, table)
        assert not check(world, a)
        restart(a)
        assert sales_of(a) == expected and a.node.counter("visits").value == 1 and not reported_by(a.node)


def test_holes_are_reported_until_they_are_accepted_and_a_late_member_still_fills_them():
    with World(seed=1) as world:
        facts = heard_in(world)
        (a, b), expected = with_sales(world, 2)
        b.stop()
        lost = rot_sales(a)
        (found,) = check(world, a)
        assert "'sales'" in found.text and len(sales_of(a)) == 200 - lost
        restart(a)
        assert found.text in [finding.text for finding in world.run(diagnosis(a.node)) if finding.level == "bad"]
        assert not check(world, a, accepts=True)
        facts.clear()
        restart(a)
        assert not reported_by(a.node) and not reporters(facts, StateIncomplete | StateDamaged)
        more = rot_sales(a, slice(0, 1))
        assert check(world, a) and len(sales_of(a)) == 200 - lost - more
        b.restart()
        world.run_for(30.0)
        assert sales_of(a) == sales_of(b) == expected and not reported_by(a.node)


@pytest.mark.parametrize("was_listed", [False, True])
def test_the_blocks_of_a_lost_base_stay_until_the_loss_is_accepted_and_compaction_continues(was_listed):
    with World(seed=1) as world:
        (a,), _ = with_sales(world, 1)
        kept = stored_blocks(a)
        rot(a, records.BASE)
        if was_listed:
            assert reported_by(a.node)
            world.run(a.node.store("own").put("after", "the list"))
        a.crash()
        written = {}
        for _ in range(2):
            a.restart()
            write_much(world, a, written, rounds=4)
            sales_in(a.node.space()).update(some_sales(range(2000, 2400), cents=len(written)))
            world.run_for(5.0)
            in_use = list(blocks_in(state_of(a.node.space()).base.blocks.maps))
            assert in_use and len(stored_blocks(a) - kept) == len(in_use) and kept <= stored_blocks(a)
            a.stop()
        a.restart()
        world.spawn(1, config=CONFIG)[0].node.counter("visits").increment()
        world.run_for(60.0)
        assert reported_by(a.node), "a new member has only what this one gave it"
        check(world, a, accepts=True)
        world.run_for(5.0)
        require_no_spare_blocks(a.node.space())


def test_a_check_waits_for_the_repair_by_a_member():
    with World(seed=1) as world:
        (a, _), expected = with_sales(world, 2)
        rot_sales(a)
        assert not check(world, a) and sales_of(a) == expected


def test_a_base_that_a_rebuild_cannot_read_is_lost_like_one_at_a_start():
    with World(seed=1) as world:
        (a,), _ = with_sales(world, 1)
        rot(a, records.BASE)
        rot_sales(a, slice(0, 1))
        kept = stored_blocks(a)
        find_damage(world, a)
        world.run_for(5.0)
        restart(a)
        world.run_for(5.0)
        assert reported_by(a.node) and kept <= stored_blocks(a)


def test_a_lost_base_is_reported_until_a_member_has_supplied_it():
    with World(seed=1) as world:
        (a, b), expected = with_sales(world, 2)
        b.stop()
        rot(a, records.BASE)
        a.crash()
        a.restart()
        world.run_for(10.0)
        assert reported_by(a.node) == ["the space 'main' has lost its snapshot to a damaged disk"]
        b.restart()
        world.run_for(90.0)
        assert sales_of(a) == expected and not reported_by(a.node)
        require_no_spare_blocks(a.node.space())


def test_a_check_repairs_a_blob_from_a_member():
    with World(seed=1) as world:
        a, b = world.spawn(2)
        world.run_for(3.0)
        content = Random(1).randbytes(300_000)
        ref = world.run_in(a, a.node.blobs.put(content, copies=2))
        b.stop()
        a.stop()
        (part,) = [key for _, key, value in a.machine.disk.intact() if content[1000:1016] in value]
        assert a.machine.disk.rot(10**6, lambda table, key: key != part)
        a.restart()
        assert [found.text for found in check(world, a)] == ["a blob has a damaged part"]
        a.stop()
        b.restart()
        a.restart()
        world.run_for(5.0)
        assert not check(world, a)
        b.crash()
        assert world.run_in(a, a.node.blobs.get(ref)) == content


# -- ready -------------------------------------------------------------------------------------------------------------


def seconds_until_ready(world, host, timeout=None):
    async def wait():
        began = asyncio.get_running_loop().time()
        await host.node.space().ready(timeout)
        return asyncio.get_running_loop().time() - began, len(sales_in(host.node.space()))

    return world.run_in(host, wait())


@pytest.mark.parametrize("is_reset", [False, True])
@pytest.mark.parametrize("lost", [records.BLOCKS, records.BASE])
def test_ready_waits_for_what_a_present_member_supplies(lost, is_reset):
    with World(seed=1) as world:
        (a, b), expected = with_sales(world, 2)
        more = {f"{number}{Random(number).randbytes(200).hex()}": expected["s1"] for number in range(200)}
        sales_in(b.node.space()).update(more)
        world.run_for(10.0)
        rot(a, lost)
        a.crash()
        world.bandwidth(4000)  # the repair takes longer than the wait for a silent member
        a.restart()
        find_damage(world, a)
        with pytest.raises(SpaceNotReady, match="longer timeout"):
            seconds_until_ready(world, a, 12.0)
        if is_reset:
            world.reset_connections(a, b)
        assert seconds_until_ready(world, a)[1] == 400


@pytest.mark.usefixtures("small_blocks")
def test_ready_waits_for_damage_that_a_read_has_just_found():
    async def read_and_wait(space):
        with pytest.raises(StorageFault):
            space.export()
        await space.ready()
        return dict(sales_in(space).items())

    with World(seed=1) as world:
        (a, _), expected = with_sales(world, 2)
        rot_sales(a)
        assert world.run_in(a, read_and_wait(a.node.space())) == expected


@pytest.mark.usefixtures("small_blocks")
def test_ready_asks_further_members_if_one_lacks_the_same():
    with World(seed=1) as world:
        (a, *others, healthy), _ = with_sales(world, 4)
        healthy.stop()
        for host in (a, *others):
            rot_sales(host)
        for host in (a, *others):
            find_damage(world, host)
        for host in others:
            host.stop()
        a.stop()
        for host in (*others, healthy, a):
            host.restart()
        assert seconds_until_ready(world, a)[1] == 200


@pytest.mark.parametrize("others", ["none", "away", "lack the same", "lack more", "accepted", "silent"])
@pytest.mark.usefixtures("small_blocks")
def test_ready_returns_if_no_repair_is_to_be_expected(others, monkeypatch):
    if others in ("accepted", "silent"):
        monkeypatch.setattr(Serving, "send_snapshot", lambda self, peer, stream, whole: whole.close())
    with World(seed=1) as world:
        (a, *peers), _ = with_sales(world, 1 if others == "none" else 2)
        lost = rot_sales(a)
        if others == "away":
            peers[0].stop()
        elif others.startswith("lack"):
            rot_sales(peers[0], slice(0, None, 7 if others == "lack the same" else 1))
            find_damage(world, peers[0])
        find_damage(world, a)
        if others == "accepted":
            check(world, a, accepts=True)
        world.run_for(100.0)
        restart(a)
        world.run_for(11.0 if others == "away" else 1.5)  # the search for members
        if others == "silent":
            assert seconds_until_ready(world, a, 1.0)[1] == 200 - lost
        seconds, count = seconds_until_ready(world, a)
        assert count == 200 - lost and seconds < (10.0 if others == "silent" else 1.0)


def test_a_new_member_does_not_wait_for_what_its_source_has_lost():
    with World(seed=1) as world:
        (a,), _ = with_sales(world, 1)
        lost = rot_sales(a)
        check(world, a, accepts=True)
        world.run_for(100.0)
        seconds, count = seconds_until_ready(world, world.spawn(1, config=CONFIG)[0])
        assert count == 200 - lost and seconds < 1.0


@pytest.mark.parametrize("end", ["accepted", "repaired"])
def test_each_export_warns_until_the_loss_ends(end, caplog):
    def warns(space="main"):
        caplog.clear()
        a.node.space(space).export()
        return "export may be incomplete" in caplog.text

    with World(seed=1) as world:
        (a, b), expected = with_sales(world, 2)
        assert not warns()
        b.crash()
        rot_sales(a)
        for _ in range(2):
            restart(a)
            find_damage(world, a)
            assert sales_of(a) != expected
            assert warns() and warns() and not warns("other")
        if end == "accepted":
            check(world, a, accepts=True)
        else:
            b.restart()
            world.run_for(60.0)
            assert sales_of(a) == expected
        assert not warns()


# -- on a real disk ----------------------------------------------------------------------------------------------------


def node_in(data):
    options = {"listen": "127.0.0.1:0", "discovery": False, "extensions": [ControlSocket]}
    return Node("shop", data=str(data), config=CONFIG, **options)


async def fill(data):
    async with node_in(data) as node:
        sales_in(node.space()).update(some_sales(range(200)))
        node.map("other")["key"] = {"field": 1}
        await settled(node)
        assert sales_in(node.space()).count({"till": "a"}) == 67  # only a query adds the last few rows to the index


@pytest.mark.parametrize("is_running", [False, True])
async def test_commands_report_a_lost_block_until_it_is_accepted(tmp_path, is_running, capsys):
    data, file, previous = tmp_path / "shop", tmp_path / "backup", tmp_path / "backup.previous"
    await fill(data)
    create_backup(file, data)
    complete = file.read_bytes()
    with closing(sqlite3.connect(data / "state.db")) as db, db:
        db.execute("UPDATE blocks SET value = x'00' || value WHERE rowid % 2")

    async def run(*words):
        return await gossamer(*words, "--data", str(data))

    async def require_reports():
        assert await run("check") == 1 and "lost records of 'sales'" in capsys.readouterr().out
        assert await run("export") == 1 and "may be incomplete" in capsys.readouterr().err
        if is_running:
            assert await run("table", "export", "sales") == 1
            assert await run("table", "export", "other") == 0
        for _ in range(2):
            assert create_backup(file, data).members[0].damaged_records
            assert previous.read_bytes() == complete and len(list(tmp_path.glob("backup*"))) == 2
        assert await run("check", "--accept") == 0
        assert await run("check") == await run("export") == 0
        assert not create_backup(file, data).members[0].damaged_records

    if is_running:
        async with node_in(data):
            await eventually((data / "control.sock").exists)
            await require_reports()
    else:
        await require_reports()
    async with node_in(data) as node:
        assert not reported_by(node) and 0 < len(sales_in(node.space())) < 200
    assert not verify_backup(previous).members[0].damaged_records


async def test_a_backup_notices_a_block_that_has_vanished(tmp_path):
    data, file = tmp_path / "shop", tmp_path / "backup"
    await fill(data)
    assert not create_backup(file, data).members[0].damaged_records
    complete = file.read_bytes()
    with closing(sqlite3.connect(data / "state.db")) as db, db:
        db.execute("DELETE FROM blocks WHERE rowid % 2")
    assert create_backup(file, data).members[0].damaged_records
    assert (tmp_path / "backup.previous").read_bytes() == complete
    assert await gossamer("check", "--accept", "--data", str(data)) == 0
    assert not create_backup(file, data).members[0].damaged_records


async def test_a_wrong_key_in_the_index_of_a_large_file_loses_no_block(tmp_path, monkeypatch):
    monkeypatch.setattr("gossamer.mesh.state.disk.sqlite.CHECKED_BYTES_MAX", 0)
    await fill(tmp_path)
    path = tmp_path / "state.db"
    with closing(sqlite3.connect(path)) as db:
        (page,) = db.execute("SELECT rootpage FROM sqlite_master WHERE name = 'sqlite_autoindex_blocks_1'").fetchone()
        keys = sorted(key for (key,) in db.execute("SELECT key FROM blocks"))
    raw = bytearray(path.read_bytes())
    raw[raw.index(keys[(len(keys) - 1) // 2], (page - 1) * 4096) + 1] ^= 0x10  # where each search begins
    path.write_bytes(raw)
    for is_repaired in (False, True):
        async with node_in(tmp_path) as node:
            assert dict(sales_in(node.space()).items()) == some_sales(range(200))
            assert reported_by(node) == ([] if is_repaired else [scrub.BROKEN_FILE.text])


async def test_a_check_returns_once_it_has_corrected_an_index(tmp_path):
    await fill(tmp_path)
    (index,) = tmp_path.glob("indexes/*/*.db")
    with closing(sqlite3.connect(index)) as db, db:
        (name,) = mirrored_tables(db)
        db.execute(f"UPDATE {name} SET c1 = c1 + 64 WHERE id = 's7'")
    async with node_in(tmp_path) as node:
        sales = sales_in(node.space())
        wrong = sales.sum("cents")
        await ScrubExtension.of(node).check(accepts=False)
        assert sales.sum("cents") == wrong - 64


async def test_the_background_scrub_corrects_an_index_and_finds_a_damaged_record(tmp_path, monkeypatch):
    monkeypatch.setattr(scrub, "SCRUB_AFTER_S", 0.01)
    monkeypatch.setattr(scrub, "REST_S", 0.01)
    monkeypatch.setattr(scrub, "REST_MULTIPLE", 0)
    monkeypatch.setattr(scrub, "INDEX_REST_MULTIPLE", 0)
    await fill(tmp_path)
    async with node_in(tmp_path) as node:
        await node.store("own").put("key", "precious")
    (index,) = tmp_path.glob("indexes/*/*.db")
    with closing(sqlite3.connect(index)) as db, db:
        (name,) = mirrored_tables(db)
        db.execute(f"UPDATE {name} SET c1 = c1 + 64 WHERE id = 's7'")
    state = tmp_path / "state.db"
    state.write_bytes(state.read_bytes().replace(b"precious", b"previous"))
    async with node_in(tmp_path) as node:
        sales = sales_in(node.space())
        right = sum(sale.cents for sale in some_sales(range(200)).values())
        assert sales.sum("cents") == right + 64
        await eventually(lambda: sales.sum("cents") == right, 30)
        await eventually(lambda: reported_by(node) == ["the store 'own' has a damaged record"], 30)
        await node.store("own").put("key", "again")
        assert not reported_by(node)


async def test_the_file_of_an_index_shrinks_when_its_table_is_cleared(tmp_path, monkeypatch):
    monkeypatch.setattr("gossamer.crdt.mirror.mirror_table.LOGGED_MAX", 20)  # the log keeps that many ids

    def size():
        return sum(file.stat().st_size for file in tmp_path.glob("indexes/*/*"))

    async with node_in(tmp_path) as node:
        sales_in(node.space()).update({f"{id:>200}": sale for id, sale in some_sales(range(600)).items()})
        await settled(node)
    full = size()
    async with node_in(tmp_path) as node:
        sales_in(node.space()).clear()
        await node.space().ready()
        await eventually(lambda: size() < full / 3, 30)

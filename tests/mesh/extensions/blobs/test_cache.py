"""A node keeps the blobs that it has stored or read lately, and reads them offline."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest

from gossamer import BlobRef, KeepersUnreachable, NodeConfig, StateConfig, UnknownBlob
from gossamer.mesh.core.compaction import CompactionExtension
from gossamer.mesh.extensions.blobs.chunks import CHUNK_BYTES
from gossamer.mesh.extensions.blobs.download import Download
from gossamer.sim import World
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from tests.mesh.extensions.blobs.disks import holders, is_sound, noise

NO_KEEPER = NodeConfig(state=StateConfig(blob_bytes_max=1))


def test_only_blobs_that_were_not_read_lately_are_downloaded(monkeypatch: pytest.MonkeyPatch) -> None:
    downloads = []
    parts = Download.parts

    def counted(download: Download) -> Any:
        downloads.append(download)
        return parts(download)

    monkeypatch.setattr(Download, "parts", counted)
    data = {name: Random(name).randbytes(500_000 if name == "L" else 200_000) for name in "abcL"}
    with World(seed=1) as world:
        writer, reader = world.spawn(2, config=NodeConfig(state=StateConfig(blob_cache_bytes_max=450_000)))
        refs = {name: world.run(writer.node.blobs.put(value, copies=1)) for name, value in data.items()}
        missed = ""
        for name in "abaLLcab":
            downloads.clear()
            assert world.run(reader.node.blobs.get(refs[name])) == data[name]
            missed += name if downloads else "-"
        assert missed == "ab-LLc-b"
        world.run(writer.node.blobs.delete(refs["b"]))
        with pytest.raises(UnknownBlob):
            world.run(reader.node.blobs.get(refs["b"]))


def read(world: World[Any], node: SimNode[Any], ref: object) -> bytes | None:
    try:
        return world.run_in(node, node.node.blobs.get(str(ref)))
    except KeepersUnreachable, UnknownBlob:
        return None


def meet(world: World[Any]) -> None:
    world.run_until(everybody_sees_everybody, within=120)
    world.run_for(5)


def cached_bytes(node: SimNode[Any]) -> int:
    return sum(len(raw) for _, key, raw in node.machine.disk.intact() if b"mesh.blob-cache" in key)


def check_offline(seed: int) -> None:
    """The oracle is what the calls returned. The device may be a keeper too, which only helps."""
    rng = Random(seed)
    has_disk = rng.random() < 0.7
    with World(seed) as world:
        servers = world.spawn(3)
        [device] = world.spawn(1, **({} if has_disk else {"data": None}))
        meet(world)
        expected: dict[str, bytes | None] = {}
        for _ in range(8):
            data = rng.randbytes(rng.choice([10, 3000, CHUNK_BYTES, CHUNK_BYTES + 1]))
            author = rng.choice([device, servers[0]])
            fate = rng.choice(["stays", "stays", "extended", "expires", "deleted"])
            if fate == "extended":
                world.run_in(servers[1], servers[1].node.blobs.put(data))
            source = iter([data]) if rng.random() < 0.3 else data
            keep = 30 if fate in ("extended", "expires") else None
            ref = world.run_in(author, author.node.blobs.put(source, rng.randint(1, 2), keep=keep))
            if author is not device:
                assert read(world, device, ref) == data
            if fate == "deleted":
                deleter = rng.choice(world.nodes)
                assert world.run_in(deleter, deleter.node.blobs.delete(ref))
            expected[str(ref)] = data if fate in ("stays", "extended") else None
        with world.partition(servers, [device]):
            if has_disk and rng.random() < 0.5:
                rng.choice([device.kill, device.crash])()
                device.restart()
            world.run_for(50)
            assert {ref: read(world, device, ref) for ref in expected} == expected


@pytest.mark.parametrize("seed", range(5))
def test_a_device_reads_offline_what_it_has_stored_or_read_and_nothing_that_has_ended(seed: int) -> None:
    check_offline(seed)


def test_every_way_of_reading_works_offline_after_a_restart(tmp_path: Path) -> None:
    data = noise(1, 7 * CHUNK_BYTES + 5)
    (tmp_path / "photo").write_bytes(data)

    async def in_parts(ref: BlobRef) -> bytes:
        return b"".join([part async for part in device.node.blobs.read(ref)])

    with World(1, share=[tmp_path]) as world:
        [server] = world.spawn(1)
        [device] = world.spawn(1, config=NO_KEEPER)
        meet(world)
        ref = world.run_in(device, device.node.blobs.put(tmp_path / "photo"))
        empty = world.run_in(server, server.node.blobs.put(b"", copies=1))
        assert read(world, device, empty) == b""
        assert holders(world.nodes, data) == [server]
        server.crash()
        device.crash()
        device.restart()
        assert world.run_in(device, in_parts(ref)) == data
        assert world.run_in(device, device.node.blobs.save(ref, tmp_path / "copy")) == len(data)
        assert (tmp_path / "copy").read_bytes() == data
        assert read(world, device, empty) == b""


def test_the_cache_on_disk_keeps_its_bound_and_serves_no_damaged_blob() -> None:
    with World(1) as world:
        [server] = world.spawn(1)
        [device] = world.spawn(1, config=NodeConfig(state=replace(NO_KEEPER.state, blob_cache_bytes_max=35_000)))
        meet(world)
        data = [noise(number, 10_000) for number in range(8)]
        refs = []
        for number, value in enumerate(data):
            refs.append(world.run_in(device, device.node.blobs.put(value)))
            assert cached_bytes(device) <= 35_000
            if number == 5:
                device.kill()
                device.restart()
                meet(world)
        server.crash()
        damaged = (f"p/{refs[5].hash}/0".encode(), f"b/{refs[6].hash}".encode())
        assert device.rot(100, lambda table, key: not key.endswith(damaged)) == 2
        device.kill()
        device.restart()
        assert [read(world, device, ref) for ref in refs] == [None] * 7 + data[7:]
        assert cached_bytes(device) < 11_000
        assert is_sound(device)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_kept_blob_is_on_disk_once_and_is_read_offline_after_its_copy_has_moved(restarts: bool) -> None:
    data = [noise(number, size) for number, size in enumerate([10, 3000, 2 * CHUNK_BYTES + 1])]
    with World(1) as world:
        [device] = world.spawn(1, keeper=False)
        refs = [world.run_in(device, device.node.blobs.put(value)) for value in data]
        assert all(holders([device], value) for value in data)
        assert cached_bytes(device) < 200
        if restarts:
            device.kill()
            device.restart()
        [server] = world.spawn(1)
        world.run_until(lambda: all(holders(world.nodes, value) == [server] for value in data), within=120)
        server.crash()
        device.crash()
        device.restart()
        assert [read(world, device, ref) for ref in refs] == data


def test_a_delete_that_a_device_has_missed_counts_once_it_has_asked_a_keeper() -> None:
    with World(1) as world:
        [server] = world.spawn(1)
        [device] = world.spawn(1, data=None)
        meet(world)
        ref = world.run_in(device, device.node.blobs.put(noise(1)))
        with world.partition([server], [device]):
            world.run_for(20)
            world.run_in(server, server.node.blobs.delete(ref))
        meet(world)
        assert read(world, device, ref) is None
        server.crash()
        assert read(world, device, ref) is None


def test_a_failing_disk_fails_no_read() -> None:
    with World(1) as world:
        [server] = world.spawn(1)
        [device] = world.spawn(1, config=NO_KEEPER)
        meet(world)
        ref = world.run_in(server, server.node.blobs.put(noise(1)))
        with device.failing_disk():
            assert read(world, device, ref) == noise(1)
            server.crash()
            assert read(world, device, ref) == noise(1)


def test_a_download_that_is_cut_continues_from_the_cache() -> None:
    data = noise(1, 12 * CHUNK_BYTES)
    with World(1) as world:
        [server] = world.spawn(1)
        [device] = world.spawn(1, config=NO_KEEPER)
        meet(world)
        ref = world.run_in(device, device.node.blobs.put(data))
        received = []

        async def show() -> None:
            async for part in device.node.blobs.read(ref):
                received.append(part)

        showing = world.start_in(device, show())
        with world.bandwidth(1_000_000):
            world.run_until(lambda: received)
        assert not showing.done()
        server.crash()
        world.run_until(showing.done, within=120)
        assert b"".join(received) == data


@pytest.mark.parametrize("fate", ["stopped", "lost", "expired", "deleted"])
def test_a_read_removes_the_cached_copy_only_if_the_blob_has_ended(fate: str) -> None:
    data = noise(1)
    with World(1) as world:
        shop, office = world.spawn(2)
        [device] = world.spawn(1, keeper=False)
        meet(world)
        shop_id = shop.node.id
        office.stop()
        ref = world.run_in(device, device.node.blobs.put(data, keep=30 if fate == "expired" else None))
        device.stop()
        if fate == "deleted":
            assert world.run_in(shop, shop.node.blobs.delete(ref))
        device.restart()
        meet(world)
        if fate != "deleted":
            shop.stop()
        office.restart()
        meet(world)
        if fate == "lost":
            office.node.retire(shop_id)
        world.run_for(40)
        assert cached_bytes(device) > len(data)

        if fate == "stopped":
            assert read(world, device, ref) == data
        else:
            with pytest.raises(UnknownBlob):
                world.run_in(device, device.node.blobs.get(ref))

        has_ended = fate in ("expired", "deleted")
        assert (cached_bytes(device) == 0) == has_ended
        with world.partition([shop, office], [device]):
            assert read(world, device, ref) == (None if has_ended else data)


@pytest.mark.parametrize("remedy", ["compact", "delete again"])
def test_a_missed_delete_reaches_the_cache_without_a_read(remedy: str) -> None:
    with World(1) as world:
        [server] = world.spawn(1)
        [device] = world.spawn(1, keeper=False)
        meet(world)
        deleted, kept = [world.run_in(device, device.node.blobs.put(noise(number))) for number in range(2)]
        device.stop()
        assert world.run_in(server, server.node.blobs.delete(deleted))
        device.restart()
        meet(world)
        assert any(noise(0) in raw for _, _, raw in device.machine.disk.intact())
        if remedy == "compact":
            assert not world.run_in(server, CompactionExtension.of(server.node).compact_all()).problems
        else:
            assert not world.run_in(server, server.node.blobs.delete(deleted))
        assert not any(noise(0) in raw for _, _, raw in device.machine.disk.intact())
        server.crash()
        assert read(world, device, kept) == noise(1)


def test_a_compaction_names_the_keeper_that_it_could_not_ask_about_its_cache() -> None:
    with World(1) as world:
        [server] = world.spawn(names=["server"])
        [device] = world.spawn(1, keeper=False)
        meet(world)
        ref = world.run_in(device, device.node.blobs.put(noise(1)))
        server.crash()
        [problem] = world.run_in(device, CompactionExtension.of(device.node).compact()).problems
        assert "server did not answer" in problem.text
        assert read(world, device, ref) == noise(1)

"""Blobs: put on one node, got on any, sent once, and never lost without a word."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import BlobsFull, Node, NodeConfig, UnknownBlob
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.extensions.blobs.blobs import BlobRef
from gossamer.mesh.extensions.blobs.chunks import CHUNK_BYTES, pack, unpack
from gossamer.mesh.extensions.blobs.temporary import OutputFile, descriptor_of, open_beside
from gossamer.sim import World
from tests.inside import blob_store

NOISE = random.Random(1).randbytes(8 << 20)


@pytest.fixture
def mesh(world: World):
    nodes = world.spawn(4)
    world.run_for(1.0)
    return nodes


@given(st.binary(max_size=9000), st.integers(1, 9))
def test_a_part_is_what_it_was(data: bytes, times: int) -> None:
    assert unpack(pack(data * times)) == data * times


def test_damage_is_an_error() -> None:
    packed = pack(b"a" * 9000)
    assert len(packed) < 100
    for wrong in (b"", b"\2a", packed[:-9], packed[:9] + b"x" + packed[10:], b"\1" + packed):
        with pytest.raises(ValueError, match="part"):
            unpack(wrong)


@pytest.mark.parametrize("data", [b"", b"a", b"tea " * 100_000, NOISE[:CHUNK_BYTES], NOISE[: 2 * CHUNK_BYTES + 1]])
def test_what_was_put_is_got_on_every_node(world: World, mesh, data: bytes) -> None:
    ref = world.run(mesh[0].node.blobs.put(data))
    assert (ref.size, ref.copies) == (len(data), 2)
    for each in mesh:
        assert world.run(each.node.blobs.get(str(ref))) == data


@pytest.mark.parametrize("size", [8 << 20, 100 << 10])
def test_a_long_line_is_not_idle_between_two_parts(size: int) -> None:
    with World(seed=1, latency=(0.1, 0.0)) as world:
        nodes = world.spawn(3)
        world.run_for(2.0)
        ref = world.run(nodes[0].node.blobs.put(NOISE[:size], copies=1))
        took = []
        for each in nodes:
            began = world.now
            assert world.run(each.node.blobs.get(ref)) == NOISE[:size]
            took.append(world.now - began)
        parts = -(-size // CHUNK_BYTES)
        assert max(took) < 0.2 * (3 + parts / 4)  # a way there and back takes 0.2 s


def test_the_only_keeper_may_be_slow() -> None:
    """Others answered meanwhile, so it was waited for no longer, and then nobody had the data."""
    data = NOISE[: 1 << 20]

    async def put(node: Node, other: BlobRef) -> BlobRef:
        """Put ``data``, and meanwhile get other data again and again."""
        putting = asyncio.create_task(node.blobs.put(data, copies=1))
        while not putting.done():
            assert await node.blobs.get(other) == b"tea"
            await asyncio.sleep(0.1)
        return putting.result()

    slow: int | None = None
    for _ in range(2):
        with World(seed=1) as world:
            nodes = world.spawn(4)
            world.run_for(1.0)
            tea = world.run(nodes[0].node.blobs.put(b"tea", copies=1))
            if slow is not None:
                assert tea.hash not in blob_store(nodes[slow].node).sizes
                nodes[slow].slow_disk(1.0)
            ref = world.run(put(nodes[0].node, tea))
            kept = [blob_store(each.node).sizes.get(ref.hash, 0) > len(data) for each in nodes]
            assert sum(kept) == 1
            slow = kept.index(True)


def test_the_same_data_is_sent_once(world: World, mesh) -> None:
    ref = world.run(mesh[0].node.blobs.put(NOISE[: 5 << 20]))
    before = world.stats["frames"]["bytes"]
    assert world.run(mesh[1].node.blobs.put(NOISE[: 5 << 20])).hash == ref.hash
    assert world.stats["frames"]["bytes"] - before < 3000


def test_files_and_iterators(world: World, mesh, tmp_path: Path) -> None:
    world.share(tmp_path)
    (tmp_path / "a").write_bytes(NOISE[:400_000])

    async def parts():
        for at in range(0, 400_000, 1000):
            yield NOISE[at : at + 1000]

    blobs = mesh[0].node.blobs
    ref = world.run(blobs.put(tmp_path / "a"))
    assert world.run(blobs.put(parts())).hash == ref.hash
    assert world.run(mesh[1].node.blobs.save(ref, tmp_path / "b")) == 400_000
    assert (tmp_path / "b").read_bytes() == NOISE[:400_000]
    assert {each.name for each in tmp_path.iterdir()} == {"a", "b"}


def test_wrong_input_names_the_cause(world: World, mesh, tmp_path: Path) -> None:
    blobs = mesh[0].node.blobs
    with pytest.raises(FileNotFoundError, match="missing"):
        world.run(blobs.put(tmp_path / "missing"))
    with pytest.raises(TypeError, match="a file path"):
        world.run(blobs.put(5))
    with pytest.raises(ValueError, match="blob-"):
        world.run(blobs.get("nonsense"))
    with pytest.raises(UnknownBlob, match="never put"):
        world.run(blobs.get("blob-" + "a" * 32))


def test_a_full_node_says_so_and_keeps_the_last_copy(world: World) -> None:
    config = NodeConfig(state=StateConfig(blob_bytes_max=2 << 20))
    nodes = world.spawn(3, config=config)
    world.run_for(1.0)
    refs = []
    with pytest.raises(BlobsFull, match="blob_bytes_max"):
        for at in range(20):
            refs.append(world.run(nodes[0].node.blobs.put(NOISE[at * 400_000 :][:400_000])))
            world.run_for(5.0)
    assert len(refs) > 9  # copies went to make room
    for at, ref in enumerate(refs):
        assert world.run(nodes[1].node.blobs.get(ref)) == NOISE[at * 400_000 :][:400_000]


def test_a_copy_is_replaced_when_a_keeper_dies(world: World, mesh) -> None:
    data = NOISE[:500_000]
    ref = world.run(mesh[0].node.blobs.put(data))
    for _ in range(2):  # more deaths than copies
        keeper = next(each for each in mesh if each.answers and ref.hash in blob_store(each.node).sizes)
        keeper.crash()
        world.run_for(15.0)
    left = [each for each in mesh if each.answers]
    assert all(world.run(each.node.blobs.get(ref)) == data for each in left)
    assert sum(ref.hash in blob_store(each.node).sizes for each in left) == 2


def test_two_that_put_the_same_at_once_both_succeed(world: World, mesh) -> None:
    async def put() -> list[object]:
        return await asyncio.gather(*(each.node.blobs.put(NOISE[:700_000]) for each in mesh))

    refs = world.run(put())
    assert len({each.hash for each in refs}) == 1
    assert world.run(mesh[3].node.blobs.get(str(refs[0]))) == NOISE[:700_000]


def test_a_blob_goes_after_its_time_and_stays_if_put_again_for_longer(world: World, mesh) -> None:
    blobs = mesh[0].node.blobs
    short, long = (world.run(blobs.put(data, keep=8)) for data in (b"short", b"long"))
    world.run(blobs.put(b"long", keep=100))
    world.run_for(20.0)
    with pytest.raises(UnknownBlob):
        world.run(mesh[1].node.blobs.get(short))
    assert world.run(mesh[1].node.blobs.get(long)) == b"long"

    async def names() -> list[str]:
        return sorted({each.hash async for each in blobs})

    assert world.run(names()) == [long.hash]


def test_the_only_copy_stays_where_it_is_while_its_keepers_are_full(world: World) -> None:
    """A member without a disk kept it alone; the member that should take it over has no room."""
    config = NodeConfig(state=StateConfig(blob_bytes_max=2 << 20))
    (bare,) = world.spawn(1, data=None)
    ref = world.run(bare.node.blobs.put(NOISE[:500_000]))
    (full,) = world.spawn(1, config=config)
    blob_store(full.node).has_space = lambda more, share=1.0: False
    world.run_for(20.0)
    assert world.run(full.node.blobs.get(ref)) == NOISE[:500_000]
    del blob_store(full.node).has_space
    world.run_until(lambda: ref.hash in blob_store(full.node).sizes, within=70.0)
    world.run_until(lambda: ref.hash not in blob_store(bare.node).sizes, within=60.0)
    assert world.run(bare.node.blobs.get(ref)) == NOISE[:500_000]


def test_large_uploads_of_the_same_data_do_not_take_over_from_each_other_for_ever() -> None:
    with World(seed=1, latency=(0.2, 0.0)) as world:
        nodes = world.spawn(4)
        world.run_for(5.0)

        async def put() -> list[BlobRef]:
            return await asyncio.gather(*(each.node.blobs.put(NOISE) for each in nodes))

        assert {each.copies for each in world.run(put(), within=60.0)} == {2}


@pytest.mark.parametrize("name", ["model.bin", "n" * 255])
def test_saves_to_one_path_all_succeed_and_leave_one_whole_blob(world: World, mesh, tmp_path: Path, name: str) -> None:
    world.share(tmp_path)
    data = [NOISE[each:][: each * 200_000] for each in range(1, 5)]
    refs = [world.run(mesh[0].node.blobs.put(each)) for each in data]

    async def save() -> list[int]:
        return await asyncio.gather(*(each.node.blobs.save(ref, tmp_path / name) for each in mesh for ref in refs))

    assert world.run(save()) == [*map(len, data)] * len(mesh)
    with pytest.raises(UnknownBlob):
        world.run(mesh[0].node.blobs.save("blob-" + "a" * 32, tmp_path / name))
    assert (tmp_path / name).read_bytes() in data and [each.name for each in tmp_path.iterdir()] == [name]


@pytest.mark.parametrize("mode", [None, 0o600, 0o444, 0o775])
@pytest.mark.parametrize("name", ["file", "link"])
@pytest.mark.posix
def test_save_follows_links_and_keeps_the_mode(world: World, tmp_path: Path, name: str, mode: int | None) -> None:
    world.share(tmp_path)
    blobs, file = world.spawn(1)[0].node.blobs, tmp_path / "file"
    (tmp_path / "usual").touch()
    (tmp_path / "link").symlink_to("file")
    if mode is not None:
        file.write_bytes(b"old")
        file.chmod(mode)
        with pytest.raises(UnknownBlob):
            world.run(blobs.save("blob-" + "a" * 32, tmp_path / name))
        assert file.read_bytes() == b"old"
    world.run(blobs.save(world.run(blobs.put(b"new")), tmp_path / name))
    assert file.read_bytes() == b"new" and (tmp_path / "link").is_symlink()
    assert file.stat().st_mode & 0o777 == (mode or (tmp_path / "usual").stat().st_mode & 0o777)
    assert {each.name for each in tmp_path.iterdir()} == {"file", "link", "usual"}


@pytest.mark.posix
def test_save_waits_for_the_reader_of_a_fifo(world: World, tmp_path: Path) -> None:
    world.share(tmp_path)
    (only,), fifo = world.spawn(1), tmp_path / "fifo"
    os.mkfifo(fifo)
    saving = world.start_in(only, only.node.blobs.save(world.run(only.node.blobs.put(b"new")), fifo))
    world.run_for(1.0)
    with os.fdopen(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        world.run_until(saving.done, within=1.0)
        assert (saving.result(), reader.read(), fifo.is_fifo()) == (3, b"new", True)


@pytest.mark.posix
def test_save_continues_an_open_descriptor(world: World, tmp_path: Path) -> None:
    """As ``/dev/stdout`` does when it is redirected to a file."""
    world.share(tmp_path)
    blobs = world.spawn(1)[0].node.blobs
    with (tmp_path / "log").open("wb", buffering=0) as log:
        (tmp_path / "stdout").symlink_to(f"/dev/fd/{log.fileno()}")
        log.write(b"before ")
        world.run(blobs.save(world.run(blobs.put(b"new")), tmp_path / "stdout"))
        log.write(b" after")
    assert (tmp_path / "log").read_bytes() == b"before new after"


@pytest.mark.posix
def test_a_descriptor_is_recognised_under_any_name(tmp_path: Path) -> None:
    with (tmp_path / "0").open("wb") as file:
        number = file.fileno()
        (tmp_path / "link").symlink_to(f"/dev/fd/{number}")
        (tmp_path / "folder").symlink_to("/dev/fd")
        names = f"/dev/fd/{number}", "link", f"folder/{number}", "0", "folder/999999"
        assert [descriptor_of(tmp_path / each) for each in names] == [number, number, number, None, None]


def test_the_name_of_a_folder_makes_no_file(tmp_path: Path) -> None:
    with pytest.raises(IsADirectoryError):
        OutputFile(f"{tmp_path}/new/")
    assert not [*tmp_path.iterdir()]


def test_a_temporary_file_of_another_process_with_the_same_id_is_left_alone(tmp_path: Path, monkeypatch) -> None:
    names = set()
    for _ in range(2):
        monkeypatch.setattr("gossamer.mesh.extensions.blobs.temporary._numbers", itertools.count())
        with open_beside(tmp_path / "file") as file:
            names.add(file.name)
    assert len(names) == 2

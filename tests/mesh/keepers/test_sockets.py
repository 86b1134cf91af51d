"""Kept records over real sockets and disks: three nodes in this process."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest

from mesh import KeepersUnreachable, Node
from mesh.cli.__main__ import run
from mesh.storage.blobs.base import Record
from tests.inside import records
from tests.mesh.cli.fake import served


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[list[Node]]:
    async with AsyncExitStack() as opened:
        found: list[Node] = []
        for name in "abc":
            others = [address for each in found for address in each.addresses]
            node = Node(name, secret="s", listen="127.0.0.1:0", discovery=False, bootstrap=others, data=tmp_path / name)
            found.append(await opened.enter_async_context(node))
        for each in found:
            await each.wait_for_members(3, timeout=10.0)
        yield found


async def test_a_record_is_written_followed_and_closed(nodes: list[Node]) -> None:
    one, two, three = map(records, nodes)
    await one.create("task", "t", 0, head={})
    seen: list[Record] = []

    async def follow() -> None:
        async for each in three.follow("t"):
            seen.append(each)

    reader = asyncio.create_task(follow())
    epoch = 1, str(nodes[1].id)
    for number in range(1, 20):
        assert await two.append("t", [number], epoch=epoch, after=number, head={}, close=number == 19) >= 2
    await asyncio.wait_for(reader, 10.0)
    assert [each.body for record in seen for each in record.entries] == list(range(20))


async def test_many_records_at_once(nodes: list[Node], monkeypatch) -> None:
    monkeypatch.setattr("mesh.storage.blobs.questions.PATIENCE_S", 60.0)  # all are waited for, on a slow machine too
    one, two, _ = map(records, nodes)
    await asyncio.gather(*(one.create("task", f"t{each}", each, head={}) for each in range(300)))
    copies = await asyncio.gather(
        *(two.append(f"t{each}", ["end"], epoch=(1, "b"), after=1, head={}, close=True) for each in range(300))
    )
    assert {*copies} == {3}
    found, silent = await one.list("task")
    assert len(found) == 300 and all(each.is_closed for each in found) and not silent


async def test_nothing_that_was_kept_is_lost_while_keepers_stop_and_are_cut_off(nodes: list[Node]) -> None:
    owner, keeper, reader = nodes
    writing, seen, count = records(owner), list[Record](), 40
    await writing.create("task", "t", 0, head={})

    async def write() -> None:
        for number in range(1, count):
            while True:
                with suppress(KeepersUnreachable):
                    await writing.append(
                        "t", [number], epoch=(1, "a"), after=number, head={}, close=number == count - 1
                    )
                    break

    async def follow() -> None:
        async for each in records(reader).follow("t"):
            seen.append(each)

    async def has(number: int) -> None:
        async for each in writing.follow("t"):
            if each.seq >= number:
                return

    async with asyncio.timeout(60.0), asyncio.TaskGroup() as group:
        group.create_task(follow())
        group.create_task(write())
        await has(count // 4)
        await keeper.stop()
        await has(count // 2)
        await keeper.start()
        owner.chaos_cut([reader.id])
        reader.chaos_cut([owner.id])
        await has(count * 3 // 4)
        owner.chaos_heal()
        reader.chaos_heal()
    assert [each.body for record in seen for each in record.entries] == list(range(count))
    async with asyncio.timeout(60.0):  # the writes may end before it has met the others again
        kept = [each.body async for record in records(keeper).follow("t") for each in record.entries]
    assert kept == list(range(count))


def test_blobs_without_asyncio(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"tea " * 100_000)
    with Node("a", secret="s", listen="127.0.0.1:0", discovery=False, data=tmp_path / "a") as node:
        ref = node.blobs.put(tmp_path / "file")
        assert node.blobs.get(str(ref)) == b"".join(node.blobs.read(ref)) == b"tea " * 100_000
        assert [str(each) for each in node.blobs] == [str(ref)]
        assert [node.blobs.delete(ref), node.blobs.delete(ref), list(node.blobs)] == [True, False, []]


async def test_blobs_from_the_shell(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async def blob(*words: str) -> tuple[int, str]:
        code = await asyncio.to_thread(run, ["blob", *words, "--data", str(tmp_path / "a")])
        return code, "".join(capsys.readouterr()).strip()

    (tmp_path / "file").write_bytes(b"tea " * 100_000)
    node = Node("a", secret="s", listen="127.0.0.1:0", discovery=False, data=tmp_path / "a")
    async with node, served(tmp_path / "a", node):
        _, ref = await blob("put", str(tmp_path / "file"), "--copies", "1")
        (tmp_path / "copy").touch(0o600)
        (tmp_path / "link").symlink_to("copy")
        assert await blob("get", ref, "-o", str(tmp_path / "link")) == (0, "")
        assert (tmp_path / "link").is_symlink() and (tmp_path / "copy").stat().st_mode & 0o777 == 0o600
        assert await blob("delete", ref) == (0, "deleted")
        reader, writer = os.pipe()  # as for `blob put <(command)`
        os.write(writer, b"piped"), os.close(writer)
        _, piped = await blob("put", f"/dev/fd/{reader}", "--copies", "1")
        os.close(reader)
        assert await node.blobs.get(piped) == b"piped"
        assert json.loads((await blob("delete", ref, "--json"))[1]) == {"ref": ref, "deleted": False}
        code, printed = await blob("get", ref, "-o", str(tmp_path / "copy"))
        assert code == 1 and "it was deleted" in printed
        assert (await blob("delete", "nonsense"))[0] != 0
    assert (tmp_path / "copy").read_bytes() == b"tea " * 100_000
    assert {*await asyncio.to_thread(os.listdir, tmp_path)} == {"a", "file", "copy", "link"}

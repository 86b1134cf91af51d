"""A deleted folder stays deleted."""

from __future__ import annotations

from pathlib import Path

from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.head import Head
from gossamer.mesh.extensions.folders.push import delete
from gossamer.sim import SimNode, World
from tests import inside
from tests.mesh.extensions.folders.support import pull, push


async def delete_many(host: SimNode, count: int) -> None:
    """Record the deletes that follow ``count`` pushes of other folders."""
    catalog = FoldersExtension.of(host.node).catalog
    context = catalog.context
    for number in range(count):
        head = Head(f"job-{number}", context.now_ms() + 1000, "", 0, 0, 0, bytes(context.id), host.name)
        await catalog.publish(head.sign(context.identity, context.mesh))


def names(host: SimNode) -> list[str]:
    return [head.name for head in FoldersExtension.of(host.node).catalog.existing()]


def test_a_delete_outlasts_later_ones_a_restart_and_its_keeper(world: World, tmp_path: Path) -> None:
    world.share(tmp_path)
    server, laptop = world.spawn(2)
    world.run_for(1.0)
    push(world, server, tmp_path / "source", {"a.txt": b"old"})
    laptop.crash()
    world.run_for(10.0)
    assert world.run_in(server, delete(FoldersExtension.of(server.node), "code"))
    world.run_in(server, delete_many(server, 1001))
    server.stop()
    server.restart()
    (heir,) = world.spawn(1)
    world.run_for(10.0)
    server.stop()
    laptop.restart()
    world.run_for(20.0)
    assert names(laptop) == names(heir) == []

    laptop.skew(-86_400.0)
    push(world, laptop, tmp_path / "source", {"a.txt": b"new"})
    pull(world, heir, tmp_path / "target")
    assert (tmp_path / "target" / "a.txt").read_bytes() == b"new"


def test_a_fetch_skips_the_deletes_that_a_member_has(world: World) -> None:
    (only,) = world.spawn(1)
    catalog = FoldersExtension.of(only.node).catalog
    world.run_in(only, delete_many(only, 200))
    before = inside.digest_of_catalog(catalog)
    head = Head("last", 1, "", 0, 0, 0, bytes(only.node.id), only.name)
    world.run_in(only, catalog.publish(head.sign(catalog.context.identity, catalog.context.mesh)))

    async def count(digest: bytes) -> int:
        return len([record async for record in catalog.records(digest)])

    assert 1 <= world.run_in(only, count(before)) < 20
    assert world.run_in(only, count(bytes(16))) == 201, "the digest of an earlier release has no buckets"

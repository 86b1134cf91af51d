"""Tests folders with generated trees, under overlapping pushes, kills, partitions and wrong clocks.

The directories are real and temporary. The checks compare them with the generated trees.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeAlias

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.pull import follow, pull
from gossamer.mesh.extensions.folders.push import Push
from gossamer.mesh.extensions.folders.source import scan
from gossamer.sim.base.verdict import Violated
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

FOLDER = "site"
ROUNDS = 6
NAMES = ("a", "b", "c d", "é")  # few, so that files often become directories, and the reverse
SIZES = (0, 10, 10, 10, 3000, 3000, 20_000, 200_000)
DAY_S = 86_400.0
SETTLED_WITHIN_S = 180.0

Files: TypeAlias = dict[str, bytes]


@dataclass
class Attempt:
    """A push. One without an end has failed or was killed, and may or may not have taken effect."""

    files: Files
    began: float
    ended: float = inf


def read_files(root: Path) -> Files:
    paths = {path.relative_to(root).as_posix(): path for path in sorted(root.rglob("*")) if path.is_file()}
    return {name: path.read_bytes() for name, path in paths.items() if not name.startswith(".")}


def write_files(root: Path, files: Files) -> None:
    for name, data in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(data)


def overlay(below: Files, above: Files) -> Files:
    """Merge two trees: all of ``above``, and the files of ``below`` that do not conflict with it."""

    def collides(one: str, other: str) -> bool:
        return f"{one}/".startswith(f"{other}/") or f"{other}/".startswith(f"{one}/")

    return {name: data for name, data in below.items() if not any(collides(name, other) for other in above)} | above


class FolderWorkload:
    """The pushes, the faults and the checks of one seed. Every node follows the folder."""

    def __init__(self, world: World[Any], root: Path) -> None:
        self.world = world
        self.root = root
        self.rng = world.seed.stream("folders")
        self.contents = [self.rng.randbytes(size) for size in SIZES]  # few, so that released data is pushed again
        self.has_wrong_clocks = False
        self.latest: Files = {}
        self.attempts: list[Attempt] = []  # since the last check
        self.users_files: dict[str, Files] = {node.name: {} for node in world.nodes}
        self.followers: dict[str, asyncio.Task[None]] = {}

    def _path(self) -> str:
        return "/".join(self.rng.choices(NAMES, k=self.rng.randint(1, 3)))

    def follow(self, node: SimNode[Any]) -> None:
        async def run() -> None:
            async for _ in follow(FoldersExtension.of(node.node), FOLDER, self.root / node.name):
                pass

        self.followers[node.name] = self.world.start_in(node, run())

    def push(self, node: SimNode[Any]) -> asyncio.Task[None]:
        files = {name: data for name, data in self.latest.items() if self.rng.random() < 0.6}
        for _ in range(self.rng.randint(1, 6)):
            files = overlay(files, {self._path(): self.rng.choice(self.contents)})
        files["version"] = self.rng.randbytes(8)
        self.contents.append(files["version"])
        source = self.root / f"source-{len(self.contents)}"
        write_files(source, files)
        entries = scan(source).entries
        attempt = Attempt(files, self.world.now)
        self.attempts.append(attempt)

        async def run() -> None:
            with suppress(MeshError):
                async for _ in Push(FoldersExtension.of(node.node), FOLDER, source, entries, copies=2).run():
                    pass
                attempt.ended = self.world.now

        return self.world.start_in(node, run())

    def finish(self, *pushes: asyncio.Task[None]) -> None:
        self.world.run_until(lambda: all(push.done() for push in pushes), within=600.0)
        for push in pushes:
            push.result()

    def _pause(self) -> None:
        """Let a random time pass, up to about the duration of a push and its pulls."""
        self.world.run_for(self.rng.uniform(0.0, self.rng.choice((0.05, 0.3, 1.0))))

    def edit(self) -> None:
        """A user writes a file in a follower's directory, or changes a pulled one."""
        node = self.rng.choice(self.world.nodes)
        file = {self.rng.choice([self._path(), *sorted(self.latest.keys() - {"version"})[:1]]): self.rng.randbytes(9)}
        with suppress(OSError):  # a file or a directory is in the way
            write_files(self.root / node.name, file)
            self.users_files[node.name] |= file

    # -- rounds ------------------------------------------------------------------------------------------------------

    def calm(self, node: SimNode[Any] | None = None) -> None:
        self.finish(self.push(node or self.rng.choice(self.world.nodes)))
        if self.attempts[-1].ended == inf:
            raise Violated("a push failed in a healthy mesh")

    def overlap(self) -> None:
        first = self.push(self.rng.choice(self.world.nodes))
        self._pause()
        self.finish(first, self.push(self.rng.choice(self.world.nodes)))

    def kill(self) -> None:
        """A node dies during a push or a pull, and may miss a further push."""
        pusher, victim = self.rng.choices(self.world.nodes, k=2)
        before = read_files(self.root / victim.name)
        push = self.push(pusher)
        if self.rng.random() < 0.5:
            self._pause()
        else:
            deadline = self.world.now + 3.0
            while self.world.now < deadline and read_files(self.root / victim.name) == before:
                self.world.run_for(0.01)
        victim.kill()
        left = read_files(self.root / victim.name)
        is_mixed = left not in (before, overlay(self.attempts[-1].files, self.users_files[victim.name]))
        self.world.sometimes(is_mixed, "a follower was killed between two versions")
        self._check_files()
        if victim is not pusher:
            self.finish(push)
        if self.rng.random() < 0.5:
            self.finish(self.push(self.rng.choice([node for node in self.world.nodes if node is not victim])))
        victim.restart()
        self.follow(victim)

    def partition(self) -> None:
        """A partition begins during a push, and both sides push."""
        nodes = self.rng.sample(self.world.nodes, len(self.world.nodes))
        size = self.rng.randint(1, len(nodes) - 1)
        first = self.push(self.rng.choice(nodes))
        self._pause()
        with self.world.partition(nodes[:size], nodes[size:]):
            self.world.run_for(self.rng.choice((2.0, 30.0)))
            self.finish(self.push(nodes[0]))
            last = self.push(nodes[-1])
            self.world.run_for(self.rng.choice((0.1, 30.0)))
        self.finish(first, last)

    # -- checks ------------------------------------------------------------------------------------------------------

    def _check_files(self) -> None:
        """Check the invariants that must hold at every moment."""
        for name, users in self.users_files.items():
            found = read_files(self.root / name)
            if touched := [path for path in users if found.get(path) != users[path]]:
                raise Violated(f"{name} has changed its user's files {touched}")
            if torn := [path for path in found if path not in users and found[path] not in self.contents]:
                raise Violated(f"{name} shows the half-written files {torn}")

    def _possible_winners(self) -> list[Files]:
        finished = [attempt for attempt in self.attempts if attempt.ended < inf]
        if not finished:
            return [self.latest, *(attempt.files for attempt in self.attempts)]
        last_began = max(attempt.began for attempt in finished)
        return [attempt.files for attempt in self.attempts if attempt.ended > last_began or self.has_wrong_clocks]

    def _is_everywhere(self, files: Files) -> bool:
        return all(read_files(self.root / name) == overlay(files, users) for name, users in self.users_files.items())

    def settle(self) -> None:
        """Wait until all followers have the same version, which no later push has replaced."""
        self.world.run_until(everybody_sees_everybody, within=120.0)
        deadline = self.world.now + SETTLED_WITHIN_S
        while self.world.now < deadline:
            self.world.run_for(10.0)
            self._check_files()
            for name, follower in self.followers.items():
                if follower.done():
                    raise Violated(f"{name} has stopped following") from follower.exception()
            for files in filter(self._is_everywhere, self._possible_winners()):
                self.latest = files
                self.attempts.clear()
                self._check_complete()
                return
        raise Violated("the followers do not all have the last version")

    def _check_complete(self) -> None:
        """Followers reuse their own files, so only a pull into a new directory finds a wrongly released blob."""
        node = self.rng.choice(self.world.nodes)
        target = self.root / f"new-{len(self.contents)}"

        async def run() -> None:
            async for _ in pull(FoldersExtension.of(node.node), FOLDER, target):
                pass

        self.world.run_in(node, run())
        if read_files(target) != self.latest:
            raise Violated(f"{node.name} has pulled another version than the followers have")

    def check_released(self) -> None:
        node = self.world.nodes[0]

        async def count() -> int:
            return len([ref async for ref in node.node.blobs])

        needed = len({*self.latest.values()} - {b""}) + 1  # and the list of files
        if (stored := self.world.run_in(node, count())) != needed:
            raise Violated(f"the mesh stores {stored} blobs, and the last version needs {needed}")


@scenario(nodes=4, seeds=range(10))
def folders(world: World) -> None:
    """Each follower of a folder ends with the last version, and leaves the files that it has not written. The data of
    earlier versions is released."""
    with TemporaryDirectory(prefix="gossamer-folders-") as root:
        world.share(Path(root))
        workload = FolderWorkload(world, Path(root))
        if workload.rng.random() < 0.5:
            workload.has_wrong_clocks = True
            for node, offset in zip(workload.rng.sample(world.nodes, 2), (-DAY_S, DAY_S), strict=True):
                node.skew(offset)
        world.run_until(everybody_sees_everybody, within=60.0)
        for node in world.nodes:
            node.slow_disk(0.003)  # so that faults fall between the steps of a pull
            workload.follow(node)
        faults = workload.rng.choices((workload.overlap, workload.kill, workload.partition), k=ROUNDS)
        for step in (workload.calm, *faults):
            world.note(f"round {step.__name__}")
            workload.edit()
            step()
            workload.settle()
        for node in world.nodes:  # an interrupted push is released by a push with a later time
            workload.calm(node)
            workload.settle()
        workload.check_released()
        for follower in workload.followers.values():
            follower.cancel()

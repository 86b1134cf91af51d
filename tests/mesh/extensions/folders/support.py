"""Pushes and pulls on simulated nodes, with real directories."""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

from gossamer.mesh.extensions.folders import pull as pulling
from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.push import Push
from gossamer.mesh.extensions.folders.source import scan
from gossamer.sim import SimNode, World
from tests.sim.scenarios.folders import Files, write_files


async def last(events: AsyncIterator[Any]) -> Any:
    return [event async for event in events][-1]


async def push_events(host: SimNode, source: Path, name: str = "code") -> AsyncIterator[Any]:
    async with aclosing(Push(FoldersExtension.of(host.node), name, source, scan(source).entries, 2).run()) as events:
        async for event in events:
            yield event


def pull_events(host: SimNode, target: Path, name: str = "code", *, offline: bool = False) -> AsyncIterator[Any]:
    return pulling.pull(FoldersExtension.of(host.node), name, target, offline=offline)


def push(world: World, host: SimNode, source: Path, files: Files | None = None, name: str = "code") -> Any:
    if files is not None:
        shutil.rmtree(source, ignore_errors=True)
        write_files(source, files)
    return world.run_in(host, last(push_events(host, source, name)))


def pull(world: World, host: SimNode, target: Path, name: str = "code", *, offline: bool = False) -> Any:
    return world.run_in(host, last(pull_events(host, target, name, offline=offline)))

"""Reads the tasks in the data directory of a stopped node, of any release, without changing that directory."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from gossamer.mesh.core.offline_node import OfflineNode, copy_node
from gossamer.mesh.extensions.tasks.engine import Engine
from gossamer.mesh.extensions.tasks.loader import TasksLoader
from gossamer.mesh.node import Node

# The other extensions may reach servers, such as an archive.
NEEDED = tuple(f"gossamer.mesh.extensions.{name}." for name in ("blobs", "records", "agents", "tasks", "namespaces"))


@asynccontextmanager
async def tasks_in(directory: Path) -> AsyncIterator[Engine]:
    """Run a node without agents or network on a copy, since a start migrates the data. Raises ``MeshError``."""
    with TemporaryDirectory(prefix="gossamer-") as copy:
        copy_node(directory, Path(copy))
        node = OfflineNode(Path(copy))
        for extension in Node._EXTENSIONS:
            if extension.__module__.startswith(NEEDED):
                extension.of(node)
        await node.start()
        try:
            yield TasksLoader.of(node).tasks.engine
        finally:
            await node.stop(0)

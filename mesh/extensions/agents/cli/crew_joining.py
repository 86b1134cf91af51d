"""Connects the processes of a crew (see ``crew``) without discovery: each one joins those that already run."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

from gossamer.mesh.base.waits import retry
from gossamer.mesh.cli.output.printer import EventLines, complain
from gossamer.mesh.cli.process import up
from gossamer.mesh.cli.process.plugin import Plugin
from gossamer.mesh.cli.process.up_options import UpOptions
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine.connection import Client
from gossamer.mesh.control.machine.data_directories import folder_name
from gossamer.mesh.extensions.agents.cli.crew_settings import NodeSettings
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.node import Node
from gossamer.transport.system.files import folder_lock

JOINED_MAX = 3  # nodes to join; they introduce the other members
STATUS_S = 5.0  # timeout for the status of a busy node
TURN_S = 120.0  # timeout for all nodes before this one: 256 of them, at 0.4 s each
POLL_S = 0.02


class _FirstNode(Plugin):
    """Only the first node serves the page, so its ``/readyz?agents`` covers the warm-ups of the whole crew."""

    def __init__(self, crew: NodeSettings) -> None:
        self._crew = crew

    def prepare_node(self, node: Node) -> None:
        AgentsExtension.of(node).awaited_crew = set(map(Path, self._crew.awaited))


def addresses_of(crew: NodeSettings) -> tuple[str, ...]:
    """The addresses of some nodes of the crew that run now."""
    found: list[str] = []
    for name in crew.staying:
        with suppress(ControlError), Client(Path(crew.folder, folder_name(name))) as client:
            found += client.ask("status", wait=STATUS_S)["addresses"][:1]
        if len(found) >= JOINED_MAX:
            break
    return tuple(found)


@asynccontextmanager
async def turn_to_start(crew: NodeSettings) -> AsyncIterator[tuple[str, ...]]:
    """Wait until no other node of the crew starts, and yield the addresses to join.

    Leave the block when this node answers commands. Two nodes that started at once would not see each other.
    """

    async def lock() -> None:
        held.enter_context(folder_lock(Path(crew.folder)))

    with ExitStack() as held:
        try:
            async with asyncio.timeout(TURN_S):
                await retry(lock, BlockingIOError, POLL_S)
        except OSError as failed:
            complain(
                f"{crew.folder} cannot be locked ({failed.strerror or f'it was not free within {TURN_S:g} s'})",
                "this node starts anyway; if it stays alone, allow discovery or use --join",
            )
        yield addresses_of(crew)


async def run(crew: NodeSettings, options: UpOptions, lines: EventLines) -> None:
    """Run a node as ``gossamer up`` does, when it is its turn to start."""
    if options.name == crew.staying[0]:
        options = replace(options, plugins=(*options.plugins, _FirstNode(crew)))
    async with AsyncExitStack() as starting:
        others = await starting.enter_async_context(turn_to_start(crew))
        await up.run(replace(options, join=(*options.join, *others)), lines, on_listening=starting.aclose)

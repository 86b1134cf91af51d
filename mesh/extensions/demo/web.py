"""``gossamer demo --web``: a small mesh with work to do, which a person watches and breaks on its page."""

import asyncio
import sys
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.cli.process.stopping import handle_signals
from gossamer.mesh.control.errors import ControlError, NoNode
from gossamer.mesh.control.machine.async_client import AsyncClient
from gossamer.mesh.extensions.demo import newsroom as demo_newsroom
from gossamer.mesh.extensions.demo.nodes import Cluster, NodeProcess
from gossamer.mesh.extensions.observe.cli.page import WebOptions, describe, open_page
from gossamer.mesh.extensions.observe.web.own_token import OwnToken

NAMES = ("ann", "ben", "cal", "dan", "eve")
TOPICS = ("tea", "tides", "bees", "maps", "glass", "bridges", "comets")
WORK_S = 1.0  # between two rounds of calls and writes
TASK_ROUNDS = 6  # a task is submitted in one of this many rounds
OPEN_MAX = 12  # while this many tasks have not ended, no further one is submitted


class Playground:
    """The demo's nodes, and the fault injected into each: "killed", "cut" (partitioned) or "frozen"."""

    def __init__(self, cluster: Cluster, names: tuple[str, ...] = NAMES) -> None:
        self._nodes = {name: cluster.add_node(name, demo_newsroom.__name__, "--no-discovery") for name in names}
        self._faults: dict[str, str] = {}
        self._addresses: dict[str, str] = {}
        self._lock = asyncio.Lock()

    async def start(self) -> None:
        first, *others = self._nodes.values()
        await self._start(first)
        await asyncio.gather(*map(self._start, others))

    async def _start(self, node: NodeProcess) -> None:
        joins = [f"--join={self._addresses[each.name]}" for each in self.running() if each is not node]
        self._addresses[node.name] = (await node.start(*joins))["addresses"][0]

    def running(self) -> list[NodeProcess]:
        """The nodes that respond to commands, with the partitioned ones last."""
        found = [each for name, each in self._nodes.items() if name in self._addresses]
        return [each for fault in (None, "cut") for each in found if self._faults.get(each.name) == fault]

    def locate(self) -> Path:
        """The data directory of the node whose view the page shows."""
        if not (running := self.running()):
            raise NoNode("no demo node is running", "restart or thaw one in the view Mesh")
        return running[0].data

    async def act(self, fields: dict[str, Any]) -> list[dict[str, str]]:
        """Give the ``node`` in ``fields`` a ``fault``; "" restores it. Returns the fault of each node."""
        if fields:
            name = fields.get("node")
            fault = fields.get("fault")
            if name not in (*self._nodes,) or fault not in ("", "killed", "cut", "frozen"):
                raise ControlError("the demo has no such node or fault")
            await asyncio.shield(self._change(self._nodes[name], fault))  # also if the page is closed meanwhile
        return [{"node": name, "fault": self._faults.get(name, "")} for name in self._nodes]

    async def _change(self, node: NodeProcess, fault: str) -> None:
        async with self._lock:
            if self._faults.get(node.name) == "killed":
                await self._start(node)
            node.set_frozen(fault == "frozen")
            self._faults.pop(node.name, None)
            if fault:
                self._faults[node.name] = fault
            if fault == "killed":
                await node.kill()
            cut = {name for name, each in self._faults.items() if each == "cut"}
            for each in self.running():  # partitioned nodes stay linked to each other
                others = [other.id for name, other in self._nodes.items() if (name in cut) != (each.name in cut)]
                await each.ask("cut", nodes=others)

    async def keep_busy(self) -> None:
        """Call agents, submit tasks, and write to the shared state."""
        for number in count():
            await asyncio.sleep(WORK_S if number else 0)
            with suppress(ControlError, TimeoutError):  # faults are the purpose of this mesh
                async with asyncio.timeout(2 * WORK_S):
                    await self._work(number)

    async def _work(self, number: int) -> None:
        topic = TOPICS[number % len(TOPICS)]
        client = AsyncClient(self.locate())
        nodes = self.running()
        writer = nodes[number % len(nodes)]  # a partition thus leaves conflicts
        await writer.ask("incr", key="visits")
        await writer.ask("put", key="headline", value=f"{writer.name} on {topic}")
        await client.ask("add", key="topics", value=topic)
        await client.ask("field", space="desks", key="editors", field=topic, value=writer.name)
        if number % TASK_ROUNDS == 0 and not (await client.ask("task-list", is_open=True, limit=OPEN_MAX))["has_more"]:
            is_report = number // TASK_ROUNDS % 3 == 0
            await client.ask("task-submit", name="report" if is_report else "edition", arguments={"topic": topic})
        await client.ask("call", capability="translate", arguments={"text": topic, "language": "fr"})

    def thaw(self) -> None:
        """Let frozen nodes continue, so that they can stop."""
        for each in self._nodes.values():
            each.set_frozen(False)


async def play(address: str, out: Output) -> None:
    """Run the mesh and its page until a signal arrives. Raises ``ControlError``."""
    options = WebOptions.read({"web": address, "web_write": True})
    over = asyncio.Event()
    task = asyncio.current_task()
    assert task is not None
    loop = asyncio.get_running_loop()
    handle_signals(over.set, lambda _: loop.call_soon_threadsafe(task.cancel))
    async with Cluster() as cluster:
        playground = Playground(cluster)
        async with open_page(options, playground.locate, {"demo": playground.act}) as page:
            assert page is not None
            page.unlock_with(lambda: OwnToken.kept_in(cluster.folder))
            out.note(f"Starting {len(NAMES)} real nodes on this machine.")
            await playground.start()
            fields = {"web": page.url, "folder": str(cluster.folder), "token_file": page.token and page.token.file}
            out.value({"event": "ready", **fields}, "\n".join(describe(page.url, page.token, sys.stdout)))
            out.note("Kill, freeze or partition nodes there. Ctrl-C ends the demo and removes its files.")
            working = asyncio.create_task(playground.keep_busy())
            try:
                await over.wait()
            finally:
                working.cancel()
                playground.thaw()

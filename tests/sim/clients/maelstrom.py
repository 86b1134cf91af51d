"""Runs Maelstrom's workloads on gossamer nodes, in the simulator or under Maelstrom itself.

``serve`` answers one request, and acknowledges a write only once it is on disk. In the simulator, ``Clients`` sends
requests to every node and applies Maelstrom's checks. As in Maelstrom, clients have no latency, which would tend to
hide anomalies.

``python -m tests.sim.clients.maelstrom`` runs a node that speaks Maelstrom's protocol on standard input and
output. Its links use loopback instead of Maelstrom's network, so Maelstrom's partitions do not affect them.

Source  jepsen-io/maelstrom, doc/protocol.md and doc/workloads.md.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Any, Literal

from gossamer.sim.base.seed import exponential
from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.counting import Tally
from gossamer.sim.checkers.delivery import Delivered, SetFull

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World

Body = dict[str, Any]
Workload = Literal["echo", "unique-ids", "broadcast", "g-set", "g-counter", "pn-counter"]
WORKLOADS: tuple[Workload, ...] = ("echo", "unique-ids", "broadcast", "g-set", "g-counter", "pn-counter")
# Maelstrom's error codes. All three are definite: the request had no effect.
NOT_SUPPORTED = 10
UNAVAILABLE = 11
MALFORMED = 12
SPACE = "maelstrom"


async def serve(node: Any, body: Body, workload: Workload, number: int = 0) -> Body:
    """Return the answer to one request. ``number`` must be unique among the requests since the node started."""
    from gossamer.crdt import CrdtError
    from gossamer.mesh.base.errors import MeshError

    kind = body.get("type")
    space = node.space(SPACE)
    try:
        match kind:
            case "init" | "topology":
                return {"type": f"{kind}_ok"}
            case "echo":
                return {"type": "echo_ok", "echo": body["echo"]}
            case "generate":
                incarnation = next(member.incarnation for member in node.members() if member.id == node.id)
                return {"type": "generate_ok", "id": f"{node.id}/{incarnation}/{number}"}
            case "broadcast":
                space.set("all").add(body["message"])
            case "add" if workload == "g-set":
                space.set("all").add(body["element"])
            case "add":
                _count(space.counter("n"), body["delta"], workload)
            case "read" if workload == "broadcast":
                return {"type": "read_ok", "messages": sorted(space.set("all"), key=repr)}
            case "read" if workload == "g-set":
                return {"type": "read_ok", "value": sorted(space.set("all"), key=repr)}
            case "read":
                return {"type": "read_ok", "value": space.counter("n").value}
            case _:
                return {"type": "error", "code": NOT_SUPPORTED, "text": f"no such request: {kind!r}"}
    except (KeyError, TypeError, ValueError, CrdtError) as error:
        return {"type": "error", "code": MALFORMED, "text": f"{type(error).__name__}: {error}"}
    except MeshError as refused:
        return {"type": "error", "code": UNAVAILABLE, "text": str(refused)}
    try:
        await space.flush()
    except MeshError as lost:  # the write was rolled back, so the error is definite
        return {"type": "error", "code": UNAVAILABLE, "text": str(lost)}
    return {"type": f"{kind}_ok"}


def _count(counter: Any, delta: int, workload: Workload) -> None:
    if delta < 0 and workload == "g-counter":
        raise ValueError(f"a grow-only counter cannot add {delta}")
    if delta >= 0:
        counter.increment(delta)
    else:
        counter.decrement(-delta)


@dataclass(slots=True)
class ClientRequest:
    """One request of a client, and what became of it. Without an answer its effect is unknown."""

    node: str
    body: Body
    answer: Body | None = None

    @property
    def is_ok(self) -> bool:
        return self.answer is not None and self.answer["type"] != "error"

    @property
    def is_unknown(self) -> bool:
        return self.answer is None


class Clients:
    """Runs one client for each node. Call ``start``, inject faults, ``stop``, and ``check`` after convergence."""

    def __init__(self, world: World, workload: Workload, per_s: float = 5.0) -> None:
        self._world = world
        self.workload = workload
        self._pause = round(1e9 / per_s)  # the mean time between two requests of a client, in ns
        self._running = False
        self._tasks: list[asyncio.Task[None]] = []
        self.requests: list[ClientRequest] = []
        self._delivery = SetFull()

    def start(self) -> None:
        self._running = True
        self._tasks = [self._world.start(self._client(node)) for node in self._world.nodes]

    def stop(self) -> None:
        self._running = False

    async def _client(self, node: SimNode) -> None:
        rng = self._world.seed.stream(f"client/{node.name}")
        count = 0
        while self._running:
            await asyncio.sleep(exponential(rng, self._pause) / 1e9)
            if self._running and node.is_member:
                count += 1
                request = ClientRequest(node.name, self._draw(rng, f"{node.name}-{count}"))
                self.requests.append(request)
                self._tasks.append(self._world.start(self._ask(node, request, len(self.requests))))

    def _draw(self, rng: Random, element: str) -> Body:
        read = rng.random() < 0.3
        match self.workload:
            case "echo":
                return {"type": "echo", "echo": element}
            case "unique-ids":
                return {"type": "generate"}
            case _ if read:
                return {"type": "read"}
            case "broadcast":
                return {"type": "broadcast", "message": element}
            case "g-set":
                return {"type": "add", "element": element}
            case "g-counter":
                return {"type": "add", "delta": rng.randrange(1, 6)}
            case _:
                return {"type": "add", "delta": rng.randrange(-5, 6)}

    async def _ask(self, node: SimNode, request: ClientRequest, number: int) -> None:
        world = self._world
        body = request.body
        process = node.process
        element = body.get("message", body.get("element"))
        if element is not None:
            self._delivery.add(element, world.now)
        context = process.context.copy() if process is not None else None
        task = world.loop.create_task(serve(node.node, body, self.workload, number), context=context)
        request.answer = await task  # never returns if the node crashes, which leaves the outcome unknown
        if element is not None and request.is_ok:
            self._delivery.acknowledge(element, world.now)

    def check(self) -> Delivered | None:
        """Read every node a last time, and apply Maelstrom's checks. Raises ``Violated``."""
        world = self._world
        answered = [request for request in self.requests if request.is_ok]
        reads = [
            (node.name, world.run(serve(node.node, {"type": "read"}, self.workload)))
            for node in world.nodes
            if node.is_member
        ]
        for task in self._tasks:
            task.cancel()
        if not answered:
            raise Violated("no request was answered")
        match self.workload:
            case "echo":
                for request in answered:
                    if request.answer != {"type": "echo_ok", "echo": request.body["echo"]}:
                        raise Violated(f"{request.node} answered {request.answer} to {request.body}")
                return None
            case "unique-ids":
                ids = [str(request.answer and request.answer["id"]) for request in answered]
                if len(set(ids)) < len(ids):
                    raise Violated(f"{len(ids) - len(set(ids))} ids were generated twice")
                return None
            case "broadcast" | "g-set":
                delivered: Delivered | None = None
                for name, read in reads:
                    value = read["messages"] if self.workload == "broadcast" else read["value"]
                    if len(set(value)) < len(value):
                        raise Violated(f"{name} reads an element twice")
                    delivered = self._delivery.judge(value)
                    delivered.demand()
                return delivered
            case _:
                tally = Tally()
                for request in self.requests:
                    if request.body["type"] == "add":
                        if request.is_ok:
                            tally.add(request.body["delta"])
                        elif request.is_unknown:
                            tally.maybe(request.body["delta"])
                tally.demand(read["value"] for _, read in reads)
                return None


# -- the line protocol -----------------------------------------------------------------------------------------------


async def speak(
    workload: Workload, lines: asyncio.StreamReader, write: Callable[[str], None], make_node: Callable[..., Any]
) -> None:
    """Run a Maelstrom node, which reads one JSON message from each line until the input ends."""
    node: Any = None
    tasks: set[asyncio.Task[None]] = set()
    name = ""
    number = 0

    async def answer(message: Body, number: int) -> None:
        body = message["body"]
        reply = await serve(node, body, workload, number)
        reply["in_reply_to"] = body.get("msg_id")
        write(json.dumps({"src": name, "dest": message["src"], "body": reply}) + "\n")

    try:
        async for line in lines:
            message: Body = json.loads(line)
            if message["body"]["type"] == "init":
                name = message["body"]["node_id"]
                node = make_node(name, message["body"]["node_ids"])
                await node.start()
            number += 1
            task = asyncio.create_task(answer(message, number))
            tasks.add(task)
            task.add_done_callback(tasks.discard)
        await asyncio.gather(*tasks)
    finally:
        if node is not None:
            await node.stop()


async def main(arguments: Sequence[str]) -> int:
    """Run ``python -m tests.sim.clients.maelstrom WORKLOAD``. Nodes with the same parent process form one mesh."""
    if len(arguments) != 1 or arguments[0] not in WORKLOADS:
        print(f"usage: python -m tests.sim.clients.maelstrom {'|'.join(WORKLOADS)}", file=sys.stderr)
        return 2
    from gossamer.mesh.node import Node

    def make_node(name: str, names: Sequence[str]) -> Any:
        return Node(name, mesh=f"maelstrom-{os.getppid()}")  # no secret: this machine's programs only

    def write(line: str) -> None:
        sys.stdout.write(line)
        sys.stdout.flush()

    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    await speak(arguments[0], reader, write, make_node)
    return 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main(sys.argv[1:])))

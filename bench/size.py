"""Frames and bytes in simulated meshes of several sizes, beside the optimum. The counts do not depend on the machine.

python -m bench.size [NODES ...] [--agents N] [--plots FOLDER] [--json]
"""

import argparse
import logging
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median_low

from bench.size_plot import Panel, plot
from bench.table import Line, show
from gossamer.sim.node import SimNode
from gossamer.sim.tools.message_text import Describer
from gossamer.sim.world import World
from tests.sim.scenarios.size import (
    FIRST_CALL_FRAMES,
    REPEATED_CALL_FRAMES,
    Cost,
    call_costs,
    idle_cost,
    settle,
    worker,
)

AGENTS = 30  # all nodes read the record of each, and one process does that for all of them
NODES_LEAST = 10
ROUTINE = {"probe", "probe ack", "shuffle", "digest"}  # what idle nodes send
ROUND_S = 0.2

IDLE = "idle, per node and second"
FIRST = "first call"
REPEATED = "repeated call"
PARTIAL = "write, replicas=3, two users"
TOPIC = "topic, two subscribers"
EVERYWHERE = "write to all nodes"
FRAMES_MAX = {FIRST: FIRST_CALL_FRAMES, REPEATED: REPEATED_CALL_FRAMES, PARTIAL: 20}


def optimum(what: str, nodes: int) -> int | None:
    """One frame for each node that has to receive something; a handshake has four."""
    return {FIRST: 6, REPEATED: 2, PARTIAL: 4, TOPIC: 2, EVERYWHERE: nodes - 1}.get(what)


def _cost(world: World, action: Callable[[], object]) -> Cost:
    """What all nodes send because of ``action``: the median of three, after two that open links and build trees."""
    costs = []
    sent: list[bytes] = []
    describe = Describer({}).describe
    world.trace.is_kept = True
    world.network.overhear = lambda text, raw: sent.append(raw)
    for _ in range(5):
        sent.clear()
        action()
        world.run_for(ROUND_S)
        sizes = [len(raw) for raw in sent if not ROUTINE.issuperset(describe(raw, "", "").words.split(", "))]
        costs.append(Cost(len(sizes), sum(sizes)))
    world.trace.is_kept = False
    world.network.overhear = None
    return median_low(costs[2:])


def measure(world: World) -> Iterator[tuple[str, Cost]]:
    """Each cost in a mesh that has settled."""
    yield IDLE, idle_cost(world, 5.0)
    yield from zip((FIRST, REPEATED), call_costs(world), strict=True)
    writer, *readers = world.nodes[-3:]
    received = []

    async def read(reader: SimNode) -> None:
        async with reader.node.subscribe("news") as messages:
            async for message in messages:
                received.append(message.body)

    for reader in readers:
        world.start_in(reader, read(reader))
    for name in map("orders{}".format, range(10)):  # find a space whose keepers include neither user
        spaces = [member.node.space(name, replicas=3) for member in (writer, readers[0])]
        world.run_for(2.0)
        if sum(name in member.inside.spaces.names for member in world.nodes) == 5:
            break
    yield PARTIAL, _cost(world, spaces[0].counter("n").increment)
    yield TOPIC, _cost(world, lambda: world.run_in(writer, writer.node.publish("news", 1)))
    yield EVERYWHERE, _cost(world, writer.node.counter("n").increment)
    assert (spaces[1].counter("n").value, len(received), readers[1].node.counter("n").value) == (5, 10, 5)


def write_plots(costs: dict[str, dict[int, Cost]], folder: Path) -> None:
    """``costs`` are by what was measured, and by the number of nodes."""
    frames = []
    sizes = []
    for what, row in costs.items():
        best = {nodes: least for nodes in row if (least := optimum(what, nodes))}
        frames.append(Panel(what, {nodes: cost.frames for nodes, cost in row.items()}, best))
        sizes.append(Panel(what, {nodes: cost.bytes for nodes, cost in row.items()}, {}))
    (folder / "size-frames.svg").write_text(plot("Frames (dashed: the optimum)", frames), encoding="utf-8")
    (folder / "size-bytes.svg").write_text(plot("Bytes", sizes), encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description="Frames and bytes in simulated meshes of several sizes.")
    parser.add_argument("nodes", type=int, nargs="*", default=[10, 100, 1000])
    parser.add_argument("--agents", type=int, default=AGENTS, help="how many of the nodes have an agent")
    parser.add_argument("--plots", type=Path, metavar="FOLDER", help="write two SVG files there")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.nodes) < NODES_LEAST or options.agents < 2:
        parser.error(f"give at least {NODES_LEAST} nodes and 2 agents")
    if options.plots and not options.plots.is_dir():
        parser.error(f"{options.plots} is not a directory; create it first")
    logging.disable(logging.WARNING)
    costs: dict[str, dict[int, Cost]] = {}
    for nodes in sorted(options.nodes):
        lines = []
        with World(seed=0, share=[worker.__module__]) as world:
            world.spawn(nodes, program=worker, agents=options.agents)
            settle(world)
            for what, cost in measure(world):
                costs.setdefault(what, {})[nodes] = cost
                title = f"{nodes} nodes: {what}"
                least = optimum(what, nodes)
                beside = {"optimum": least} if least else {}
                lines.append(Line(title, [cost.frames], "frames", at_most=FRAMES_MAX.get(what), beside=beside))
                lines.append(Line(title, [cost.bytes], "B"))
        show("size", lines)
    if options.plots:
        write_plots(costs, options.plots)


if __name__ == "__main__":
    main()

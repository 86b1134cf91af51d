"""Lists and hooks leave out the spaces and requests of the mesh, and show those of a program with the same prefix."""

from __future__ import annotations

import re
from contextlib import nullcontext
from pathlib import Path

from gossamer import Agent, SpaceRemoved, mesh
from gossamer.mesh.base import own_names
from gossamer.sim import World


def test_a_space_of_the_program_is_listed_and_its_removal_is_reported(world: World) -> None:
    writer, reader = world.spawn(2)
    events: list[object] = []
    writer.node.observe(events.append)
    writer.node.add(Agent("worker"))
    writer.node.space("mesh.nodes").counter("n").increment()
    world.run_for(5.0)
    for host in (writer, reader):
        assert [name for name in host.node.spaces() if name.startswith("mesh.")] == ["mesh.nodes"]
    world.run(writer.node.drop_space("mesh.nodes"))
    world.run_for(1.0)
    assert SpaceRemoved("mesh.nodes") in events


def test_hooks_see_the_requests_of_the_program_only(world: World) -> None:
    caller, worker = world.spawn(2)
    seen: list[str] = []
    for host in (caller, worker):
        host.node.instrument(lambda call: nullcontext(seen.append(call.name)))
    agent = Agent("worker")
    agent.capability("echo")(lambda text: text)
    agent.task("work")(lambda: 1)
    worker.node.add(agent)
    worker.node.on("mesh/refine")(lambda request: 1)
    world.run_for(5.0)

    async def use() -> None:
        await caller.node.request(worker.node.id, "mesh/refine")
        await caller.node.call("echo", "x" * 2_000_000)
        await (await caller.node.submit("work"))
        await caller.node.blobs.put(b"data")
        await caller.node.namespace().pools()
        await caller.node.history()
        await caller.node.request(worker.node.id, "mesh/drain", True)

    world.run(use())
    assert [name for name in seen if name.startswith("mesh/")] == ["mesh/refine", "mesh/refine"]


def test_every_space_in_the_source_is_known_before_it_is_opened() -> None:
    sources = (path.read_text() for path in Path(mesh.__file__).parent.rglob("*.py"))
    declared = {name for source in sources for name in re.findall(r'SPACE = "(mesh\.\w+)"', source)}
    assert declared and declared <= own_names.SPACES

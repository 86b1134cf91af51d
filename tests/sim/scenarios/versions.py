"""Tests that older and newer versions work in one mesh, and report what they do not understand."""

from __future__ import annotations

from functools import partial

from gossamer.mesh.protocol.facts import Fact, SpaceStalled
from gossamer.sim.base.verdict import Violated
from gossamer.sim.chaos.versions import FIELD_OF_TOMORROW, newer, older, write_of_tomorrow
from gossamer.sim.checkers.overlay import connected
from gossamer.sim.convergence import check_values, converged, everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests import inside

NOT_KNOWN_HERE = "unknown_kind"
NOT_KNOWN_THERE = "unknown_to_peer"


def _frames(node: SimNode) -> dict[tuple[bytes, int], bytes]:
    """Return the stored bytes of each frame that a node holds of the space "main"."""
    spaces = node.inside.spaces
    held: dict[tuple[bytes, int], bytes] = {}
    for origin, log in inside.replica(spaces)("main").logs.items():
        for raw in spaces.logs.frames_after(log.slot, log.floor.seq, 1 << 20) or ():
            held[bytes(origin), len(held)] = bytes(raw)
    return held


@scenario(nodes=4, seeds=range(10))
def version_mix(world: World) -> None:
    """Two newer and two older nodes keep their links and converge. The older ones relay frames unchanged."""
    world.run_until(everybody_sees_everybody, within=10.0)
    new, other_new, *old = world.nodes
    for node in world.nodes:
        node.node.counter("n").increment()
    world.run_until(converged)
    for node in old:
        older(world, node)
    for node in (new, other_new):
        newer(world, node)
    world.run_for(3.0)
    world.run_until(connected, within=10.0)
    world.run_until(everybody_sees_everybody, within=10.0)
    pairs = [(a.machine, b.machine) for a in world.nodes for b in world.nodes if a is not b]
    made = sum(world.network.path(*pair).dials for pair in pairs)
    for number in range(10):
        for node in world.nodes:
            node.node.counter("n").increment()
            node.node.set("s").add(f"{node.name}-{number}")
        world.run_for(0.5)
    world.run_until(converged)
    world.run(new.node.space().confirm("one", 10.0))  # only the other newer node understands this request
    now = sum(world.network.path(*pair).dials for pair in pairs)
    if now != made:
        raise Violated(f"{now - made} links were reopened: an unknown message closed the old ones")
    drops = new.node.dropped.get(NOT_KNOWN_THERE, 0), old[0].node.dropped.get(NOT_KNOWN_HERE, 0)
    if not all(drops):
        raise Violated(f"no node reported the unknown message kinds: {drops}")
    with world.partition([new], [other_new]):
        for number in range(5):
            new.node.register("r").set(number)
            world.run_for(0.2)
        world.run_until(converged)  # through the older nodes
    check_values(world)
    frames = _frames(new)
    tomorrow = {key: raw for key, raw in frames.items() if FIELD_OF_TOMORROW.encode() in raw}
    if len(tomorrow) < 5 or any(set(_frames(node).values()) != set(frames.values()) for node in world.nodes):
        raise Violated("a frame was not relayed unchanged")


@scenario(nodes=3, seeds=range(10))
def operation_of_tomorrow(world: World) -> None:
    """A change that only a newer version understands stalls its log, and is reported. It is never skipped, and the
    other logs of the space continue."""
    world.run_until(everybody_sees_everybody, within=10.0)
    new, a, b = world.nodes
    stalls: dict[str, list[SpaceStalled]] = {"n2": [], "n3": []}

    def note(name: str, fact: Fact) -> None:
        if isinstance(fact, SpaceStalled):
            stalls[name].append(fact)

    for node in (a, b):
        node.node.space("next").counter("after").increment(10)
        node.node.observe(partial(note, node.name))
    world.run_for(1.0)
    write_of_tomorrow(world, new, "next")
    world.run_for(2.0)
    for node in (a, b):
        if [fact.seq for fact in stalls[node.name]] != [1]:
            raise Violated(f"{node.name} did not report the stalled log exactly once: {stalls[node.name]}")
        node.node.space("next").counter("after").increment(10)
        node.node.counter("n").increment()
    world.run_for(6.0)  # longer than a round of anti-entropy, after which the frame must not be requested again
    sent = world.network.frames["sent"]
    world.run_for(10.0)
    more = world.network.frames["sent"] - sent
    if more > 10 * 3 * 2 * 5:  # 10 s, three links, two directions, and five messages a second
        raise Violated(f"an unknown frame caused {more} messages in 10 s")
    for node in world.nodes:
        value = node.node.space("next").counter("after").value
        if value != 40:
            raise Violated(
                f"{node.name} counts {value} of 40: changes after an unknown one were applied, or all were lost"
            )
        assert node.node.counter("n").value == 2
    world.run_until(everybody_sees_everybody)

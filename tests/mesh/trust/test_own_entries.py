"""A reader may write its own entries, and nothing else in the same frame."""

from __future__ import annotations

from itertools import product

from gossamer.crdt import Document
from gossamer.mesh.state.base.rights import OWN_ENTRIES
from gossamer.sim import World
from gossamer.sim.chaos.byzantine import links_of
from gossamer.transport.base import Lane
from gossamer.transport.frame import seal
from gossamer.transport.identity import LOG_BYTES, Origin
from tests.sim.scenarios.rights import invited


def add_to_group(reader, group, members, *, at_once):
    """Send one frame that adds ``members``, in one change or in one each, as a reader with altered code could."""
    runtime, changes = reader.inside, []
    log = (OWN_ENTRIES + group.encode()).ljust(LOG_BYTES, b".")
    doc = Document(str(Origin.of(reader.node.id, log)), on_change=changes.append)
    for batch in [members] if at_once else [[member] for member in members]:
        with doc.transaction():
            for member in batch:
                doc.set(group).add(bytes(member))
    items = [change.item() for change in changes]
    header = {"stream": "groups", "log": log, "first": 1, "count": len(members), "hlc": changes[0].hlc}
    frame = seal(runtime.identity, runtime.mesh, **header, previous=bytes(16), items=items)
    for link in links_of(reader):
        link.try_send(Lane.BROADCAST, frame.raw)


def test_a_frame_of_a_reader_counts_only_if_each_of_its_operations_is_its_own():
    with World(0) as world:
        honest, reader = invited(world, honest="writer", reader="reader")
        world.run_until(lambda: links_of(reader))
        own, other = reader.node.id, honest.node.id
        cases = list(product(([own], [other], [own, own], [own, other], [other, own]), (True, False)))
        for number, (members, at_once) in enumerate(cases):
            add_to_group(reader, f"g{number}", members, at_once=at_once)
        world.run_for(0.5)
        found = [honest.node.group(f"g{number}").members() for number in range(len(cases))]
    assert found == [[] if other in members else [own] for members, _ in cases]

"""Records that a few members keep for all, while members crash, join and are cut off from each other."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import Any

from mesh import MeshError, RecordFenced
from mesh.storage.blobs.base import COPIES, Epoch, Record, Records
from mesh.storage.blobs.extension import KeepersExtension
from sim.base.verdict import Violated
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

STEADY, CONTESTED, ROUNDS = 4, 4, 3
SETTLED_WITHIN_S = 30.0


def records(node: SimNode[Any]) -> Records:
    """The kept records as this node sees them."""
    found: Records = KeepersExtension.of(node.node).shards.records
    return found


def store_of(node: SimNode[Any]) -> Any:
    """What this node keeps."""
    return KeepersExtension.of(node.node).shards.shard("records").store


class Owner:
    """Writes numbers to a record, one after the other, through any node that runs."""

    def __init__(self, world: World[Any], id: str, number: int) -> None:
        self.world, self.id, self.epoch = world, id, (number, f"owner {number}")
        self.view: list[Any] = []  # what it found, and what it was told is kept
        self.kept: list[Any] = []  # the longest that this was
        self.is_fenced = self.has_written = False
        self.node: SimNode[Any] | None = None

    async def run(self, node: SimNode[Any]) -> None:
        """Go on as long as the node does."""
        rng = self.world.seed.stream(f"owner/{self.id}/{self.epoch}/{node.name}")
        self.view = await self._until(lambda: self._claim(node))
        while not self.is_fenced:
            body = [self.epoch[0], len(self.view)]
            await self._until(lambda body=body: self._append(node, body))
            await asyncio.sleep(rng.random())

    async def _claim(self, node: SimNode[Any]) -> list[Any]:
        return [each.body for each in (await records(node).claim(self.id, self.epoch)).entries]

    async def _append(self, node: SimNode[Any], body: Any) -> None:
        after = len(self.view)
        copies = await records(node).append(self.id, [body], epoch=self.epoch, after=after, head={"n": after + 1})
        if not copies:
            raise Violated("a write was acknowledged that nobody has")
        self.view.append(body)
        self.has_written = True
        if len(self.view) > len(self.kept):
            self.kept = [*self.view]

    async def _until(self, work: Any) -> Any:
        while True:
            try:
                return await work()
            except RecordFenced:
                self.is_fenced = True
                return self.view
            except MeshError:
                await asyncio.sleep(0.3)


@scenario(nodes=5, seeds=range(20))
def keepers(world: World) -> None:
    """What one owner was told is kept is there in the end, in order; of several owners the last wins, and nobody else
    writes; epochs only rise; and each record ends up on its keepers, and only there."""
    world.run_until(everybody_sees_everybody, within=10.0)
    story = world.seed.stream("story")
    fallen: list[str] = []
    epochs: dict[tuple[str, str], Epoch] = defaultdict(lambda: (0, ""))

    def watch(node: SimNode[Any]) -> None:
        store = store_of(node)
        remove = store.remove

        def look(record: Record) -> None:
            if record.epoch < epochs[node.name, record.id]:
                fallen.append(f"the epoch of {record.id} fell to {record.epoch} on {node.name}")
            epochs[node.name, record.id] = record.epoch

        def removed(header: Any) -> None:
            epochs.pop((node.name, header.id), None)  # it may get an older copy, on the smaller side of a cut
            remove(header)

        store.remove = removed
        records(node).on_change("test", look)

    for each in world.nodes:
        watch(each)
    world.on_start.append(watch)
    ids = [f"steady {n}" for n in range(STEADY)] + [f"contested {n}" for n in range(CONTESTED)]
    for id in ids:
        world.run(records(world.nodes[0]).create("test", id, "first", head={}))
    owners = {id: [Owner(world, id, 1)] for id in ids}

    def begin(owner: Owner, node: SimNode[Any]) -> None:
        world.start_in(node, owner.run(node))
        owner.node = node

    for id in ids:
        begin(owners[id][0], story.choice(world.nodes))
    for number in range(2, ROUNDS + 2):
        world.run_for(1.0 + story.random() * 3.0)
        one, other, *rest = story.sample([each for each in world.nodes if each.answers], 5)
        with world.partition([one, other], rest):
            world.run_for(story.random() * 8.0)
            for id in ids[STEADY:]:
                if story.random() < 0.5:
                    owners[id].append(Owner(world, id, number))
                    begin(owners[id][-1], story.choice([one, other, *rest]))
            world.run_for(story.random() * 4.0)
        world.run_until(everybody_sees_everybody, within=20.0)
        if number == 3:
            world.spawn(1)
        victim = story.choice(world.nodes[:5])
        victim.crash()
        for id in ids:  # who wrote through it goes on through another one
            if owners[id][-1].node is victim:
                begin(owners[id][-1], story.choice([each for each in world.nodes if each.answers]))
        world.run_for(story.random() * 8.0)
        victim.restart()
        world.run_until(everybody_sees_everybody, within=20.0)
    world.run_for(3.0)
    for id in ids:
        for owner in owners[id]:
            owner.is_fenced = True
    world.run_until(lambda: is_settled(world, ids), within=SETTLED_WITHIN_S)
    if fallen:
        raise Violated(fallen[0])
    written = 0
    for id in ids:
        found = world.run(records(world.nodes[-1]).read(id))
        check(found, owners[id])
        written += found.seq
    world.found(f"{written} entries in {len(ids)} records, {sum(map(len, owners.values()))} owners")


def copies_of(world: World, id: str) -> dict[str, Any]:
    """Its copies, by the names of the nodes that have them."""
    found = {}
    for each in world.nodes:
        for header in store_of(each).open() if each.answers else ():
            if header.id == id:
                found[each.name] = header.epoch, header.seq, header.chain
    return found


def is_settled(world: World, ids: list[str]) -> bool:
    """Whether every record is on its keepers, equal, and nowhere else."""
    names = {each.node.id: each.name for each in world.nodes}
    for id in ids:
        copies = copies_of(world, id)
        if {*copies} != {names[each] for each in records(world.nodes[0]).keepers(id)} or len({*copies.values()}) > 1:
            return False
    return len(copies_of(world, ids[0])) == COPIES


def check(record: Record, owners: list[Owner]) -> None:
    """Compare what is kept with what owners were told."""
    bodies = [each.body for each in record.entries]
    last = max((each for each in owners if each.has_written), key=lambda each: each.epoch)
    if record.entries[-1].epoch <= last.epoch and bodies[: len(last.kept)] != last.kept:
        at = next((n for n, pair in enumerate(zip(last.kept, bodies, strict=False)) if pair[0] != pair[1]), len(bodies))
        raise Violated(
            f"{record.id}: {last.kept[at : at + 5]} was acknowledged as entry {at + 1} under {last.epoch}, "
            f"{record.entries[at : at + 5]} is kept"
        )
    if [each.epoch for each in record.entries] != sorted(each.epoch for each in record.entries):
        raise Violated(f"{record.id}: the epochs of its entries fall")
    if [each.seq for each in record.entries] != [*range(1, record.seq + 1)]:
        raise Violated(f"{record.id}: its entries have holes")

"""Tests blobs under kills, partitions, orderly stops, damaged and full disks, and wrong clocks.

The checks use only what the calls returned, and count copies by searching the simulated disks for the data.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.extensions.blobs.chunks import CHUNK_BYTES
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable, UnknownBlob
from gossamer.sim.base.verdict import Violated
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

ROUNDS = 5
CALLS = 4  # concurrent calls
SIZES = (40, 3000, 3000, CHUNK_BYTES + 40, 2 * CHUNK_BYTES + 40)
SAMPLE_BYTES = 16  # the prefix of each part, by which it is found on a disk
SMALL = NodeConfig(state=StateConfig(blob_bytes_max=2 * CHUNK_BYTES))
DAY_S = 86_400.0
SETTLED_WITHIN_S = 150.0  # a scrub begins after a minute, and so does a sweep
SCRUBBED_S = 65.0  # after a start
LATE_S = 20.0  # how long a blob may remain after it has expired


@dataclass
class ExpectedBlob:
    """The state that a blob should have, according to the results of the calls."""

    data: bytes
    ref: str = ""
    copies: int = 0
    until: float = 0.0  # the simulated time at which it expires
    state: Literal["stored", "deleted", "unknown"] = "unknown"
    may_outlast: bool = False  # a put with an unknown outcome may have asked for longer, or all headers were lost

    @property
    def samples(self) -> list[bytes]:
        """The beginning of each part."""
        return [self.data[at : at + SAMPLE_BYTES] for at in range(0, len(self.data), CHUNK_BYTES)]


class BlobWorkload:
    """The calls, the faults and the checks of one seed."""

    def __init__(self, world: World[Any], transit_s: float = 0.0) -> None:
        self.world = world
        self.transit_s = transit_s  # a copy's lifetime counts from its arrival, so slow links extend it
        self.rng = world.seed.stream("blobs")
        self.blobs: list[ExpectedBlob] = []
        self.has_wrong_clocks = False
        self.has_jumped = False  # after a jump of a clock, expired blobs are allowed to remain

    @property
    def running(self) -> list[SimNode[Any]]:
        """The nodes that answer."""
        return [node for node in self.world.nodes if node.answers]

    # -- calls -------------------------------------------------------------------------------------------------------

    def call(self, *, is_partitioned: bool = False) -> None:
        """Put new data, put some again and delete some, at the same time on random nodes."""
        chosen = self.rng.sample(self.blobs, min(CALLS // 2, len(self.blobs)))
        new = [ExpectedBlob(self.rng.randbytes(self.rng.choice(SIZES))) for _ in range(CALLS - len(chosen))]
        self.blobs += new
        calls = []
        for blob in chosen + new:
            node = self.rng.choice(self.running)
            is_delete = blob.state == "stored" and self.rng.random() < 0.6
            work = self._delete(node, blob) if is_delete else self._put(node, blob, is_partitioned)
            calls.append(self.world.start_in(node, work))
        self.world.run_until(lambda: all(call.done() for call in calls), within=120.0)

    async def _put(self, node: SimNode[Any], blob: ExpectedBlob, is_partitioned: bool) -> None:
        copies = self.rng.choice((2, 2, 3))
        keep = self.rng.choice((None, None, 40.0, 4000.0))
        began = self.world.now
        was = blob.state
        is_new = not blob.copies
        try:
            ref = await node.node.blobs.put(blob.data, copies, keep=keep)
        except MeshError:
            if not is_partitioned:
                raise
            blob.state = "unknown"
            blob.copies = copies
            return
        until = began + (keep or math.inf)
        if was == "stored" and self._must_exist(blob):
            blob.until = max(blob.until, until)
        else:
            blob.ref = ref.hash
            blob.copies = copies
            blob.until = until
            blob.state = "stored"
        blob.may_outlast |= was == "unknown" and not is_new
        if was == "deleted" and is_partitioned and self.has_wrong_clocks:
            blob.state = "unknown"  # only the clocks order a put and a tombstone that it cannot reach
        self.world.sometimes(was == "deleted", "a deleted blob is put again")

    async def _delete(self, node: SimNode[Any], blob: ExpectedBlob) -> None:
        with suppress(KeepersUnreachable):  # no copy was reached, so nothing has changed
            if await node.node.blobs.delete(blob.ref):
                blob.state = "deleted"
            elif self._must_be_found(blob):
                raise Violated(f"delete at {node.name} found nothing of {blob.ref}")

    # -- faults ------------------------------------------------------------------------------------------------------

    def kill(self) -> None:
        """One node crashes, and may lose its disk."""
        victim = self.rng.choice(self.running)
        fail = self.rng.choice((victim.kill, victim.crash, lambda: victim.crash("wiped")))
        fail()
        self.world.run_for(self.rng.choice((0.0, 20.0)))
        self.read()
        self.call()
        victim.restart()

    def partition(self) -> None:
        """Both sides of a partition put and delete."""
        nodes = self.rng.sample(self.running, len(self.running))
        with self.world.partition(nodes[:2], nodes[2:]):
            self.world.run_for(self.rng.choice((1.0, 8.0, 20.0)))
            self.call(is_partitioned=True)

    def stop(self) -> None:
        """Most nodes stop cleanly, at once or with short pauses. One with enough free space stays."""
        stays = self.rng.choice(self.world.nodes[:-1])  # the last node has the small limit
        others = [node for node in self.running if node is not stays]
        leaving = self.rng.sample(others, len(others) - self.rng.randrange(2))
        spread_s = self.rng.choice((0.0, 0.01, 0.5))

        async def leave(node: SimNode[Any], after_s: float) -> None:
            await asyncio.sleep(after_s)
            await node.node.stop()

        stops = [self.world.start_in(node, leave(node, spread_s * self.rng.random())) for node in leaving]
        self.world.run_until(lambda: all(stop.done() for stop in stops), within=30.0)
        for node in leaving:
            node.exit()
        self.read()
        self.call()
        for node in leaving:
            node.restart()

    def rot(self) -> None:
        """All disks lose records of blobs, headers too, but never the last intact copy of a part."""
        intact = self._count_copies()
        samples = [sample for blob in self.blobs for sample in blob.samples]
        for node in self.running:
            values = {key: raw for _, key, raw in node.machine.disk.intact() if b"mesh.blobs" in key}

            def spare(table: str, key: bytes, values: dict[bytes, bytes] = values) -> bool:
                held = [sample for sample in samples if sample in values.get(key, b"")]
                if key not in values or self.rng.random() < 0.6 or any(intact[sample] < 2 for sample in held):
                    return True
                intact.subtract(held)
                return False

            node.rot(10_000, spare)
        keys = b" ".join(key for node in self.running for _, key, _ in node.machine.disk.intact())
        for blob in self.blobs:
            ends_before_repair = self.world.now - LATE_S < blob.until < self.world.now + SCRUBBED_S
            blob.may_outlast |= ends_before_repair or f"c/{blob.ref}".encode() not in keys
        self.read()
        for node in self.running:  # so that each scrubs its disk soon
            node.kill()
            node.restart()
        self.world.run_for(SCRUBBED_S)

    def full_disk(self) -> None:
        """Writing fails on one node."""
        victim = self.rng.choice(self.running)
        with victim.failing_disk():
            with suppress(MeshError):
                self.world.run_in(victim, victim.node.store("other").put("key", 1))
            self.call()
            self.read()

    def jump(self) -> None:
        """One clock jumps by a day, and back."""
        self.has_jumped = True
        self.has_wrong_clocks = True
        with self.rng.choice(self.running).skew(self.rng.choice((-DAY_S, DAY_S))):
            self.world.run_for(5.0)
            self.settle()
            self.call()
            self.read()

    # -- checks ------------------------------------------------------------------------------------------------------

    def _must_exist(self, blob: ExpectedBlob) -> bool:
        return blob.state == "stored" and self.world.now < blob.until - LATE_S / 2

    def _must_be_found(self, blob: ExpectedBlob) -> bool:
        """Whether a delete has to remove the blob or raise."""
        return self._must_exist(blob)

    def _must_be_absent(self, blob: ExpectedBlob) -> bool:
        is_over = blob.state == "stored" and self.world.now > blob.until + LATE_S + self.transit_s
        return blob.state == "deleted" or (is_over and not self.has_jumped and not blob.may_outlast)

    def read(self) -> None:
        """Check that each stored blob can be read, and no deleted or expired one."""
        for blob in self.blobs:
            node = self.rng.choice(self.running)
            if not self._must_exist(blob) and not self._must_be_absent(blob):
                continue
            try:
                data = self.world.run_in(node, node.node.blobs.get(blob.ref))
            except MeshError as failed:
                if self._must_exist(blob) or (
                    self._must_be_absent(blob) and not isinstance(failed, UnknownBlob | KeepersUnreachable)
                ):
                    raise Violated(f"{node.name} cannot read {blob.ref}, which is {blob.state}: {failed}") from failed
            else:
                if self._must_be_absent(blob) or data != blob.data:
                    raise Violated(f"{node.name} read {blob.ref}, which is deleted, expired or other data")

    def _count_copies(self) -> Counter[bytes]:
        """Count for each part the running nodes that have an intact copy."""
        samples = [sample for blob in self.blobs for sample in blob.samples]
        found = Counter[bytes]()
        for node in self.running:
            heads = b"".join(raw[:1000] for _, key, raw in node.machine.disk.intact() if b"mesh.blobs" in key)
            found.update(sample for sample in samples if sample in heads)
        return found

    def _unsettled(self) -> str:
        found = self._count_copies()
        for blob in self.blobs:
            counts = [found[sample] for sample in blob.samples]
            if (self._must_exist(blob) and min(counts) < blob.copies) or (blob.state == "deleted" and counts[-1]):
                return f"{blob.ref} is {blob.state} with {blob.copies} copies, and its parts are on {counts} disks"
        return ""

    def settle(self) -> None:
        """Wait until each blob has all its copies, and the deleted ones have left the disks."""
        self.world.run_until(everybody_sees_everybody, within=60.0)
        self.world.run_for(5.0)
        began = self.world.now
        while problem := self._unsettled():
            if self.world.now > began + SETTLED_WITHIN_S:
                raise Violated(problem)
            self.world.run_for(3.0)


@scenario(nodes=5, seeds=range(10))
def blobs(world: World) -> None:
    """A blob can be read until it is deleted or expires, and never reappears. It regains all its copies after each
    fault."""
    world.spawn(1, config=SMALL)
    workload = BlobWorkload(world)
    if workload.rng.random() < 0.5:
        workload.has_wrong_clocks = True
        for node, offset in zip(workload.rng.sample(world.nodes, 2), (-DAY_S, DAY_S), strict=True):
            node.skew(offset)
    workload.settle()
    workload.call()
    faults: list[Callable[[], None]] = [
        workload.kill,
        workload.partition,
        workload.stop,
        workload.rot,
        workload.full_disk,
        workload.jump,
    ]
    for fault in workload.rng.choices(faults, k=ROUNDS):
        workload.settle()
        world.note(f"round {fault.__name__}")
        fault()
        workload.settle()
        workload.read()
    states = Counter(blob.state for blob in workload.blobs)
    world.found(f"{states['stored']} blobs stored, {states['deleted']} deleted")

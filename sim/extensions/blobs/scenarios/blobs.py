"""Blobs under kills, cuts, orderly stops, damaged and full disks, and wrong clocks.

The oracle knows only what the calls returned, and counts copies by searching the simulated disks for the data.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

from mesh import KeepersUnreachable, MeshError, NodeConfig, StateConfig, UnknownBlob
from mesh.extensions.blobs.chunks import CHUNK_BYTES
from sim.base.verdict import Violated
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

ROUNDS, CALLS = 5, 4
SIZES = (40, 3000, 3000, CHUNK_BYTES + 40, 2 * CHUNK_BYTES + 40)
SAMPLE_BYTES = 16  # of each part, by which it is found on a disk
SMALL = NodeConfig(state=StateConfig(blob_bytes_max=2 * CHUNK_BYTES))
DAY_S = 86_400.0
SETTLED_WITHIN_S = 150.0  # a scrub begins after a minute, and so does a sweep
SCRUBBED_S = 65.0  # after a start
LATE_S = 20.0  # by which a blob may outlast its time


@dataclass
class Blob:
    """What the oracle knows of some data. ``until``: the world's time up to which it has to be there."""

    data: bytes
    ref: str = ""
    copies: int = 0
    until: float = 0.0
    state: Literal["stored", "deleted", "unknown"] = "unknown"
    may_outlast: bool = False  # a put with an unknown outcome may have asked for longer, or all headers were lost

    @property
    def samples(self) -> list[bytes]:
        """The beginning of each part."""
        return [self.data[at : at + SAMPLE_BYTES] for at in range(0, len(self.data), CHUNK_BYTES)]


class Run:
    """The calls, the faults and the checks of one seed."""

    def __init__(self, world: World[Any]) -> None:
        self.world, self.rng = world, world.seed.stream("blobs")
        self.blobs: list[Blob] = []
        self.has_wrong_clocks = self.has_jumped = False

    @property
    def running(self) -> list[SimNode[Any]]:
        """The nodes that answer."""
        return [each for each in self.world.nodes if each.answers]

    # -- calls -------------------------------------------------------------------------------------------------------

    def call(self, *, is_cut: bool = False) -> None:
        """Put new data, put some again and delete some, at the same time on random nodes."""
        chosen = self.rng.sample(self.blobs, min(CALLS // 2, len(self.blobs)))
        new = [Blob(self.rng.randbytes(self.rng.choice(SIZES))) for _ in range(CALLS - len(chosen))]
        self.blobs += new
        calls = []
        for blob in chosen + new:
            node, is_delete = self.rng.choice(self.running), blob.state == "stored" and self.rng.random() < 0.6
            work = self._delete(node, blob) if is_delete else self._put(node, blob, is_cut)
            calls.append(self.world.start_in(node, work))
        self.world.run_until(lambda: all(each.done() for each in calls), within=120.0)

    async def _put(self, node: SimNode[Any], blob: Blob, is_cut: bool) -> None:
        copies, keep = self.rng.choice((2, 2, 3)), self.rng.choice((None, None, 40.0, 4000.0))
        began, was, is_new = self.world.now, blob.state, not blob.copies
        try:
            ref = await node.node.blobs.put(blob.data, copies, keep=keep)
        except MeshError:
            if not is_cut:
                raise
            blob.state, blob.copies = "unknown", copies
            return
        until = began + (keep or math.inf)
        if was == "stored" and self._is_due(blob):
            blob.until = max(blob.until, until)
        else:
            blob.ref, blob.copies, blob.until, blob.state = str(ref), copies, until, "stored"
        blob.may_outlast |= was == "unknown" and not is_new
        if was == "deleted" and is_cut and self.has_wrong_clocks:
            blob.state = "unknown"  # only the clocks order a put and a tombstone that it cannot reach
        self.world.sometimes(was == "deleted", "a deleted blob is put again")

    async def _delete(self, node: SimNode[Any], blob: Blob) -> None:
        with suppress(KeepersUnreachable):  # no copy was reached, so nothing has changed
            if await node.node.blobs.delete(blob.ref):
                blob.state = "deleted"
            elif self._is_due(blob):
                raise Violated(f"delete at {node.name} found nothing of {blob.ref}")

    # -- faults ------------------------------------------------------------------------------------------------------

    def kill(self) -> None:
        """One node crashes, and may lose its disk."""
        victim = self.rng.choice(self.running)
        self.rng.choice((victim.kill, victim.crash, lambda: victim.crash("wiped")))()
        self.world.run_for(self.rng.choice((0.0, 20.0)))
        self.read()
        self.call()
        victim.restart()

    def cut(self) -> None:
        """Both sides of a cut put and delete."""
        nodes = self.rng.sample(self.running, len(self.running))
        with self.world.partition(nodes[:2], nodes[2:]):
            self.world.run_for(self.rng.choice((1.0, 8.0, 20.0)))
            self.call(is_cut=True)

    def stop(self) -> None:
        """Most nodes stop in order, at once or with short pauses. One with room stays."""
        stays = self.rng.choice(self.world.nodes[:-1])
        others = [each for each in self.running if each is not stays]
        leaving = self.rng.sample(others, len(others) - self.rng.randrange(2))
        spread_s = self.rng.choice((0.0, 0.01, 0.5))

        async def leave(node: SimNode[Any], after_s: float) -> None:
            await asyncio.sleep(after_s)
            await node.node.stop()

        stops = [self.world.start_in(each, leave(each, spread_s * self.rng.random())) for each in leaving]
        self.world.run_until(lambda: all(each.done() for each in stops), within=30.0)
        for each in leaving:
            each.exit()
        self.read()
        self.call()
        for each in leaving:
            each.restart()

    def rot(self) -> None:
        """All disks lose records of blobs, headers too, but never the last sound copy of a part."""
        sound = self._count_copies()
        samples = [sample for blob in self.blobs for sample in blob.samples]
        for node in self.running:
            values = {key: raw for _, key, raw in node.machine.disk.intact() if b"mesh.blobs" in key}

            def spare(table: str, key: bytes, values: dict[bytes, bytes] = values) -> bool:
                held = [each for each in samples if each in values.get(key, b"")]
                if key not in values or self.rng.random() < 0.6 or any(sound[each] < 2 for each in held):
                    return True
                sound.subtract(held)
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
        self.has_jumped = self.has_wrong_clocks = True
        with self.rng.choice(self.running).skew(self.rng.choice((-DAY_S, DAY_S))):
            self.world.run_for(5.0)
            self.settle()
            self.call()
            self.read()

    # -- checks ------------------------------------------------------------------------------------------------------

    def _is_due(self, blob: Blob) -> bool:
        return blob.state == "stored" and self.world.now < blob.until - LATE_S / 2

    def _is_gone(self, blob: Blob) -> bool:
        is_over = blob.state == "stored" and self.world.now > blob.until + LATE_S
        return blob.state == "deleted" or (is_over and not self.has_jumped and not blob.may_outlast)

    def read(self) -> None:
        """Each stored blob can be read, and no deleted or expired one."""
        for blob in self.blobs:
            node = self.rng.choice(self.running)
            if not self._is_due(blob) and not self._is_gone(blob):
                continue
            try:
                data = self.world.run_in(node, node.node.blobs.get(blob.ref))
            except MeshError as failed:
                if self._is_due(blob) or (
                    self._is_gone(blob) and not isinstance(failed, UnknownBlob | KeepersUnreachable)
                ):
                    raise Violated(f"{node.name} cannot read {blob.ref}, which is {blob.state}: {failed}") from failed
            else:
                if self._is_gone(blob) or data != blob.data:
                    raise Violated(f"{node.name} read {blob.ref}, which is deleted, expired or other data")

    def _count_copies(self) -> Counter[bytes]:
        """On how many running nodes each part is sound."""
        samples = [sample for blob in self.blobs for sample in blob.samples]
        found = Counter[bytes]()
        for node in self.running:
            heads = b"".join(raw[:1000] for _, key, raw in node.machine.disk.intact() if b"mesh.blobs" in key)
            found.update(each for each in samples if each in heads)
        return found

    def _unsettled(self) -> str:
        found = self._count_copies()
        for blob in self.blobs:
            counts = [found[each] for each in blob.samples]
            if (self._is_due(blob) and min(counts) < blob.copies) or (blob.state == "deleted" and counts[-1]):
                return f"{blob.ref} is {blob.state} with {blob.copies} copies, and its parts are on {counts} disks"
        return ""

    def settle(self) -> None:
        """Each blob gets all its copies, and a deleted one leaves the disks."""
        self.world.run_until(everybody_sees_everybody, within=60.0)
        self.world.run_for(5.0)
        began = self.world.now
        while wrong := self._unsettled():
            if self.world.now > began + SETTLED_WITHIN_S:
                raise Violated(wrong)
            self.world.run_for(3.0)


@scenario(nodes=5, seeds=range(10))
def blobs(world: World) -> None:
    """A blob that was put can be read until it is deleted or its time is over, and then stays away. It gets all its
    copies back after each fault."""
    world.spawn(1, config=SMALL)
    run = Run(world)
    if run.rng.random() < 0.5:
        run.has_wrong_clocks = True
        for node, offset in zip(run.rng.sample(world.nodes, 2), (-DAY_S, DAY_S), strict=True):
            node.skew(offset)
    run.settle()
    run.call()
    faults: list[Callable[[], None]] = [run.kill, run.cut, run.stop, run.rot, run.full_disk, run.jump]
    for fault in run.rng.choices(faults, k=ROUNDS):
        run.settle()
        world.note(f"round {fault.__name__}")
        fault()
        run.settle()
        run.read()
    states = Counter(each.state for each in run.blobs)
    world.found(f"{states['stored']} blobs stored, {states['deleted']} deleted")

"""Tests a large table on weak devices: with small disks, bad sectors, slow links and no battery for the clock."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.core.scrub import ScrubExtension
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.volume import DiskSpace
from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from gossamer.transport.base import SECOND, StorageFault

RECORDS = 600  # enough for a table in blocks
RECORD_BYTES = 1800
BATCH = 25
VOLUME_BYTES = 4 << 20  # so small that one commit can replace only a part of the table
SLOW_BYTES_PER_S = 32_000  # 256 kbit/s
YEAR_S = 365 * 86400
RECOVER_WITHIN_S = 600.0
# Limits in proportion to that volume.
SMALL_LOGS = NodeConfig(state=StateConfig(fold_bytes=64 << 10, fold_frames=256, absent_log_bytes_max=32 << 10))


@dataclass
class Scan:
    image: bytes


class Archive:
    """Changes the table through any node, and keeps a plain dict of what it must contain."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.rng = world.seed.stream("story")
        self.expected: dict[str, Scan] = {}
        self._used_ids: set[str] = set()

    def table(self, member: SimNode[Any]) -> Any:
        return member.node.table("scans", Scan)

    def new_scan(self) -> Scan:
        return Scan(self.rng.randbytes(RECORD_BYTES))

    def _store(self, member: SimNode[Any], write: Callable[[], object]) -> None:
        """Repeat ``write`` until a flush acknowledges it."""
        deadline = self._world.now + RECOVER_WITHIN_S
        while self._world.now < deadline:
            with suppress(MeshError, StorageFault):
                write()
                self._world.run(member.node.space().flush(), within=60.0)
                return
            self._world.run_for(2.0)
        raise AssertionError(f"{member.name} has refused a write for {RECOVER_WITHIN_S:g} s")

    def put(self, member: SimNode[Any], ids: Iterable[str]) -> None:
        scans = {id: self.new_scan() for id in ids}
        self._store(member, lambda: self.table(member).update(scans))
        self.expected.update(scans)

    def add(self, member: SimNode[Any]) -> None:
        scan = self.new_scan()
        ids: list[str] = []
        self._store(member, lambda: ids.append(self.table(member).add(scan)))
        assert ids[-1] not in self._used_ids, "add has returned an id for the second time"
        self._used_ids.add(ids[-1])
        self.expected[ids[-1]] = scan

    def delete(self, member: SimNode[Any], ids: list[str]) -> None:
        self._store(member, lambda: [self.table(member).pop(id, None) for id in ids])
        for id in ids:
            del self.expected[id]

    def refill(self, member: SimNode[Any]) -> None:
        while len(self.expected) < RECORDS:
            self.put(member, [self.rng.randbytes(6).hex() for _ in range(BATCH)])

    def is_on(self, member: SimNode[Any]) -> bool:
        try:
            return len(self.table(member)) == len(self.expected) and dict(self.table(member).items()) == self.expected
        except StorageFault:  # a damaged block, which the node now fetches
            return False

    def await_everywhere(self) -> None:
        """Wait until each member has the expected records, and has them on its disk."""
        deadline = self._world.now + RECOVER_WITHIN_S
        for member in self._world.nodes:
            while not self.is_on(member):
                assert self._world.now < deadline, f"{member.name} does not get the expected records"
                self._world.run_for(5.0)
            self._store(member, lambda: None)

    def cut_power(self, member: SimNode[Any], within_s: float) -> None:
        self._world.run_for(self.rng.uniform(0, within_s))
        member.crash(self.rng.choice(["kept", "lost"]))
        self._world.run_for(self.rng.uniform(0, 3))
        member.restart()


def _fill_the_disk(world: World, archive: Archive) -> None:
    """The kiosk's disk becomes full, and deletes that are spread over the whole table must free it."""
    office, kiosk, *_ = world.nodes
    rng = archive.rng
    disk = kiosk.machine.disk
    disk.capacity = VOLUME_BYTES
    free_bytes = int(rng.uniform(0.3, 1.5) * DiskSpace(VOLUME_BYTES, 0, 0).headroom)
    disk.foreign_bytes = VOLUME_BYTES - disk.size() - free_bytes
    is_off = rng.random() < 0.3
    if is_off:
        kiosk.crash("lost")  # it then needs a snapshot
    deleter = office if is_off or rng.random() < 0.5 else kiosk
    archive.put(office, rng.sample(sorted(archive.expected), rng.randrange(20)) if deleter is office else ())
    with kiosk.slow_disk(0.1):  # so that a power cut can come between the commits of one compaction
        share = rng.uniform(0.5, 0.9)
        archive.delete(deleter, [id for id in sorted(archive.expected) if rng.random() < share])
        if is_off:
            world.run_for(30.0)
            kiosk.restart()
        for _ in range(rng.randrange(3)):
            archive.cut_power(kiosk, within_s=2.0)
        archive.await_everywhere()
    for number in range(3):
        archive.put(kiosk, [f"kiosk-{world.now}-{number}-{part}" for part in range(BATCH)])
    disk.capacity = None


def _join_slowly(world: World, archive: Archive) -> None:
    """A new member fetches the table over a link that is slow, and is reset before the table can have arrived."""
    others = list(world.nodes)
    name = f"branch-{len(others)}"
    rng = archive.rng
    with world.bandwidth(SLOW_BYTES_PER_S, between=([name], others)):
        (branch,) = world.spawn(1, names=[name], config=SMALL_LOGS)
        deadline = world.now + RECOVER_WITHIN_S
        while not archive.is_on(branch):
            assert world.now < deadline, "the join does not finish"
            if rng.random() < 0.2:
                archive.cut_power(branch, within_s=12.0)
            else:
                world.run_for(rng.uniform(6.0, 12.0))
                world.reset_connections(branch, others).asked = False
            if rng.random() < 0.3:
                archive.put(others[0], rng.sample(sorted(archive.expected), 5))


def damage_blocks(world: World, archive: Archive) -> None:
    """Some blocks of one member are damaged, and the others continue to write. A check repairs it."""
    rng = archive.rng
    victim, writer = rng.sample(world.nodes, 2)
    victim.rot(10**6, spare=lambda table, key: table != records.BLOCKS or rng.random() < 0.8)
    archive.put(writer, rng.sample(sorted(archive.expected), 10))
    # What was read before the damage is in memory, and hides it until the next start.
    archive.cut_power(victim, within_s=5.0)
    world.run_until(everybody_sees_everybody, within=60.0)
    lost = world.run_in(victim, ScrubExtension.of(victim.node).check(accepts=False), within=RECOVER_WITHIN_S)
    assert not lost, f"{victim.name} was not repaired: {lost}"


def boot_with_wrong_clocks(world: World, archive: Archive) -> None:
    """A member boots in 1970 or years ahead, adds records, and is corrected."""
    rng = archive.rng
    member = rng.choice(world.nodes)
    for _ in range(2):
        member.crash("kept")
        unset = 20.0 - member.machine.clock.read(world.loop.now) / SECOND
        with member.skew(rng.choice([unset, unset, 5 * YEAR_S])):
            member.restart()
            archive.add(member)
            archive.put(member, rng.sample(sorted(archive.expected), 2 * BATCH))
            world.run_for(5.0)


@scenario(nodes=2, seeds=range(10), config=SMALL_LOGS)
def weak_devices(world: World) -> None:
    """A large table meets full disks, damaged blocks, slow links that are reset, wrong clocks and power cuts. After
    each of them, all members have exactly the acknowledged records."""
    archive = Archive(world)
    troubles = [_fill_the_disk, _join_slowly, damage_blocks, boot_with_wrong_clocks]
    archive.rng.shuffle(troubles)
    for trouble in troubles:
        archive.refill(world.nodes[0])
        archive.await_everywhere()
        world.run_for(5.0)
        trouble(world, archive)
        archive.await_everywhere()
    for member in world.nodes:
        member.crash("lost")
    for member in world.nodes:
        member.restart()
        assert archive.is_on(member), f"{member.name} has lost records in a power cut"
    world.run_until(converged, within=60.0)

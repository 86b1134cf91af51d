"""Generates the history of a mesh with default settings from a seed, and checks its members against the oracle.

A history is a few episodes, in each of which members edit apart while time passes. It uses only what 0.8 has too, so
that it can be run on that release, where it fails.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from importlib import import_module
from random import Random
from typing import Any
from unittest.mock import patch

from gossamer import Node, StateConfig
from gossamer.crdt import Document
from gossamer.sim import SimNode, World
from tests.mesh.state.merges import edits
from tests.mesh.state.merges.edits import Choice, Done
from tests.mesh.state.merges.oracle import Oracle

# The package of the mesh has another name in 0.8.
write_mark = import_module(Node.__module__.removesuffix("node") + "state.disk.restore_mark").write_mark

MINUTE = 60
DAY = 86_400
ABSENCES_S = (2 * MINUTE, 21 * MINUTE, 21 * MINUTE, DAY, 9 * DAY, 9 * DAY, 40 * DAY, 200 * DAY)
OUTAGES_S = (0, 0, 21 * MINUTE, 21 * MINUTE, 40 * DAY)
NAPS = 4  # an absence of 21 minutes has a clean-up after each
AWAKE_S_MAX = 21 * MINUTE  # the simulator skips no time while a compaction waits for an absent member
MEET_WITHIN_S = 600
EPISODES = 4
RUNNING_MAX = 4
# The kinds that discard something by themselves are drawn more often.
KINDS = (*edits.EDITS, *["table"] * 4, "trash", "counters")
BALLAST = Random(0).randbytes(StateConfig().fold_bytes // 5 + 1000)  # five of them make a compaction due
TROUBLE = ("StateDiverged", "WritesLost", "WritesRefused", "LogForked", "PeerMisbehaved", "SpaceStalled")

# What the default seeds must contain.
INGREDIENTS = (
    "absence of over a week",
    "absence of months",
    "absence while the others are awake",
    "stop",
    "kill",
    "crash",
    "first edit made offline",
    "edit without a disk",
    "edit without a disk, cut off for minutes",
    "departure without a disk",
    "edits passed on by a hub",
    "edit of a partial space",
    "partial space closed",
    "newcomer joins by snapshot",
    "returning member joins a snapshot",
    "large snapshot",
    "restore of a backup",
    "edit in a restored backup, offline",
    "edit rolled back",
    "counters: increment that a delete misses for minutes",
    "counters: two deletes miss increments of one member",
    *(f"{kind}: remove beside write" for kind in edits.EDITS),
    "table: expire beside write",
    "table: expire beside remove",
    "table: remove beside store",
    "trash: undelete",
)


class Differs(AssertionError):
    """A member shows something else than the plain merge of its edits, or an edit is lost."""


class RolledBack(Exception):
    """Ends a transaction."""


class History:
    def __init__(self, world: World, seed: int, say: Callable[[str], object]) -> None:
        self.world = world
        self.rng = Random(seed)
        self.say = say
        self.seen: Counter[str] = Counter()  # the ingredients
        self.oracle = Oracle()
        self.kinds = sorted(set(self.rng.sample(KINDS, self.rng.choice((1, 2, 3)))))
        self.is_partial = self.rng.random() < 0.25
        self.has_hub = self.rng.random() < 0.25
        self.hub: SimNode | None = None  # it only reads, and always runs
        self.members: list[SimNode] = []  # all others
        self.diskless: list[SimNode] = []
        self.writers: set[str] = set()  # the names of the members that have edited
        self.done: dict[int, tuple[str, Done]] = {}  # the kind and the effect of each edit, by its number
        self.late_increments = 0  # of deleted counters, since the members last met
        self.joins: list[tuple[str, bool]] = []  # for each snapshot that added edits: the actor, and if it had some
        self.trouble: list[str] = []
        world.on_boot.append(self.observe)

    # -- checks ------------------------------------------------------------------------------------------------------

    def observe(self, member: SimNode) -> None:
        def on_event(event: object) -> None:
            if type(event).__name__ in TROUBLE:
                self.trouble.append(f"{member.name} reports {event!r}")

        member.node.observe(on_event)

    @contextmanager
    def noting_joins(self) -> Iterator[None]:
        """Note which documents receive edits in a snapshot. No event or metric reports that."""
        join = Document.join

        def noted_join(document: Document, *arguments: Any, **options: Any) -> Any:
            before = self.oracle.included(document.clock)
            events = join(document, *arguments, **options)
            if self.oracle.included(document.clock) != before:
                self.joins.append((document.actor, bool(before)))
            return events

        with patch.object(Document, "join", noted_join):
            yield

    def compare(self, member: SimNode, plain: Document) -> None:
        space = self.space(member)
        for kind in self.kinds:
            shown = edits.view(space, kind)
            expected = edits.view(plain, kind)
            if shown != expected:
                raise Differs(f"{kind}: {member.name} shows {shown!r}, and a plain merge {expected!r}")

    def check_end(self) -> None:
        members = self.running() if self.hub is None else [*self.running(), self.hub]
        self.meet(members)
        for member in members:
            space = self.space(member)
            lost = set(range(len(self.oracle.edits))) - self.oracle.included(space.clock)
            if lost or space.rejected_writes():
                raise Differs(f"lost: {member.name} lacks the edits {sorted(lost)}, with {space.rejected_writes()}")
            self.compare(member, self.oracle.document("all", space.clock))
        if len({self.space(member).digest() for member in members}) > 1:
            raise Differs("digests: the members have the same changes, but different digests")
        if self.trouble:
            raise Differs(f"trouble: {self.trouble[0]}")

    # -- edits -------------------------------------------------------------------------------------------------------

    def space(self, member: SimNode) -> Any:
        return member.node.space("partial", replicas=2) if self.is_partial else member.node.space()

    def write(self, member: SimNode, action: Callable[[Any], Any]) -> Any:
        """Compare, and then do the same in the member's space and in its plain document."""
        space = self.space(member)
        actor = space.actor
        plain = self.oracle.document(actor, space.clock)
        self.compare(member, plain)
        before = plain.clock
        action(space)
        result = action(plain)
        self.oracle.record(actor, space.clock.get(actor, 0), before)
        self.world.run_in(member, space.flush())
        self.world.run_for(0.002)
        self.writers.add(member.name)
        return result

    def edit(self, member: SimNode) -> None:
        space = self.space(member)
        number = len(self.oracle.edits)
        kind = self.rng.choice(self.kinds)
        choice = Choice(kind, self.rng.random(), chr(0x100 + number), self.rights(space) if kind == "bounded" else 0)
        if self.rng.random() < 0.1:
            with suppress(RolledBack), space.transaction():
                verb, name = edits.edit(space, Choice(kind, self.rng.random(), choice.new, choice.rights))
                raise RolledBack
            self.say(f"    {member.name} {kind}: {verb} {name}, rolled back")
            self.seen["edit rolled back"] += 1
        unseen = self.done.keys() - self.oracle.included(space.clock)
        done = self.write(member, lambda doc: edits.edit(doc, choice))
        self.say(f"    {member.name} {kind}: {done.verb} {done.name} -> {edits.view(space, kind)!r}")
        self.count_edit(member, kind, done, [self.done[other] for other in unseen])
        self.done[number] = kind, done

    def rights(self, space: Any) -> int:
        """Return what both may spend. A node also has the rights of its former logs."""
        documents = (space, self.oracle.document(space.actor, space.clock))
        return min(document.map("bounded").bounded_counter("stock").rights for document in documents)

    def count_edit(self, member: SimNode, kind: str, done: Done, concurrent: Sequence[tuple[str, Done]]) -> None:
        self.seen["edit"] += 1
        self.seen["edit without a disk"] += member in self.diskless
        self.seen["edit of a partial space"] += self.is_partial
        self.seen["trash: undelete"] += done.verb == "undelete"
        for verb in {other.verb for other_kind, other in concurrent if (other_kind, other.name) == (kind, done.name)}:
            collision = f"{kind}: {' beside '.join(sorted((verb, done.verb)))}"
            self.seen[collision] += 1
            self.late_increments += collision == "counters: remove beside write"

    def work(self, members: Sequence[SimNode], most: int = 6) -> None:
        for _ in range(self.rng.randint(most // 2, most)):
            self.edit(self.rng.choice(members))

    def outgrow_log(self, member: SimNode) -> None:
        """Write and delete so much that the members compact their logs, without waiting for absent ones."""
        self.say(f"  {member.name} writes enough for a compaction")
        space = self.space(member)
        for _ in range(5):
            space.register("ballast").set(BALLAST)
            self.world.run_in(member, space.flush())
        if self.rng.random() < 0.7:
            space.delete("ballast")
        else:
            self.seen["large snapshot"] += 1  # which is joined in another way
        self.world.run_in(member, space.flush())
        self.world.run_for(5)

    # -- members and time --------------------------------------------------------------------------------------------

    def running(self) -> list[SimNode]:
        return [member for member in self.members if member.alive]

    def with_disks(self) -> list[SimNode]:
        return [member for member in self.running() if member not in self.diskless]

    def others(self, member: SimNode) -> list[SimNode]:
        return [other for other in self.running() if other is not member]

    def add(self, *, has_disk: bool) -> SimNode:
        name = f"{'disk' if has_disk else 'diskless'}-{len(self.members)}"
        self.say(f"  {name} joins")
        options: dict[str, Any] = {} if has_disk else {"data": None}
        if self.has_hub:
            options["invite"] = self.world.invite(name, "writer")
        (member,) = self.world.spawn(names=[name], **options)
        self.members.append(member)
        if not has_disk:
            self.diskless.append(member)
        return member

    def meet(self, members: Sequence[SimNode] = ()) -> None:
        """Wait until the members, by default those that run, have the same changes."""
        members = members or self.running()
        deadline = self.world.now + MEET_WITHIN_S
        while True:
            self.world.run_for(0.25)
            clocks = [self.space(member).clock for member in members]
            if all(clock == clocks[0] for clock in clocks):
                break
            if self.world.now > deadline:
                raise Differs(f"stuck: the members have not exchanged their changes in {MEET_WITHIN_S} s")
        self.late_increments = 0
        self.say("  all have met")

    def switch_off(self, member: SimNode) -> None:
        how = self.rng.choice(("stop", "stop", "kill", "crash"))
        self.say(f"  {member.name}: {how}")
        self.seen[how] += 1
        getattr(member, how)()

    def switch_on(self, member: SimNode) -> None:
        self.say(f"  {member.name} starts")
        member.restart()
        self.space(member)

    @contextmanager
    def cut_off(self, member: SimNode) -> Iterator[None]:
        self.say(f"  {member.name} is cut off")
        with self.world.partition([member]) as partition:
            partition.asked = False  # after an earlier outage, no member may dial while it lasts
            yield
        self.say(f"  {member.name} is connected")

    def pass_time(self, seconds: float, *, may_stay_awake: bool = True) -> None:
        """Let time pass. Heartbeats are costly to simulate, so the machines mostly sleep, and wake to clean up."""
        is_awake = may_stay_awake and self.rng.random() < 0.1
        self.say(f"  {seconds / MINUTE:.0f} minutes pass, {'at first awake' if is_awake else 'mostly asleep'}")
        self.seen["absence of over a week"] += seconds > 7 * DAY
        self.seen["absence of months"] += seconds > 61 * DAY
        self.seen["absence while the others are awake"] += is_awake
        self.seen["counters: increment that a delete misses for minutes"] += self.late_increments * (seconds > 600)
        self.late_increments = 0
        if is_awake:
            self.world.run_for(min(seconds, AWAKE_S_MAX))
            seconds -= AWAKE_S_MAX
            if seconds <= 0:
                return
        for _ in range(NAPS):
            for machine in self.world.nodes:
                if machine.alive:
                    machine.pause(seconds / NAPS)
            self.world.run_for(seconds / NAPS + 0.5)

    # -- episodes ----------------------------------------------------------------------------------------------------

    def trip(self, member: SimNode | None = None) -> None:
        """A member with a disk edits offline, and is switched off. The others continue."""
        member = member or self.rng.choice(self.with_disks())
        starts_offline = self.rng.random() < 0.5
        if starts_offline:
            self.switch_off(member)
        with self.cut_off(member):
            if starts_offline:
                self.switch_on(member)
            self.seen["first edit made offline"] += member.name not in self.writers
            self.work([member])
            if self.rng.random() < 0.3:
                self.pass_time(21 * MINUTE, may_stay_awake=False)  # it cleans up alone
                self.work([member], 2)
            self.world.run_for(1)
            self.switch_off(member)
        others = self.running()
        self.work(others)
        self.pass_time(self.rng.choice(ABSENCES_S))
        self.work(others, 2)
        if self.rng.random() < 0.3:
            self.outgrow_log(self.rng.choice(others))
        self.switch_on(member)

    def turns(self) -> None:
        """Two members with disks work in turns, and do not meet until the end."""
        self.meet()
        if len(self.running()) > len(self.with_disks()):
            self.world.run_for(1)  # until the edits of the members without a disk are on the disks of the others
        disks = self.with_disks()
        for member in self.running():
            self.switch_off(member)
        first, second = self.rng.sample(disks, 2)
        for member in (first, second):
            self.switch_on(member)
            self.work([member])
            self.pass_time(self.rng.choice(ABSENCES_S))
            has_all = len(self.oracle.included(self.space(member).clock)) == len(self.oracle.edits)
            self.seen["edits passed on by a hub"] += member is second and has_all
            self.work([member], 2)
            self.switch_off(member)
        for member in disks:
            self.switch_on(member)

    def outage(self) -> None:
        """A running member, if possible one without a disk, is cut off. Both sides edit."""
        member = self.rng.choice([member for member in self.running() if member in self.diskless] or self.running())
        seconds = self.rng.choice(OUTAGES_S)
        with self.cut_off(member):
            self.seen["first edit made offline"] += member.name not in self.writers
            self.work([member])
            self.work(self.others(member))
            self.world.run_for(15 if seconds else 0.1)  # until the members have noticed it
            if seconds:
                self.seen["edit without a disk, cut off for minutes"] += member in self.diskless
                self.pass_time(seconds, may_stay_awake=False)  # the simulator would not skip that time
                self.work(self.running(), 4)

    def arrival(self) -> None:
        """A member joins, often after a compaction, and is away before it has written."""
        is_compacted = self.rng.random() < 0.5
        if is_compacted:
            self.outgrow_log(self.rng.choice(self.running()))
        joins_before = len(self.joins)
        member = self.add(has_disk=self.rng.random() < 0.5)
        self.meet()
        actor = self.space(member).actor
        self.seen["newcomer joins by snapshot"] += is_compacted and (actor, False) in self.joins[joins_before:]
        if member in self.diskless:
            if self.rng.random() < 0.5:
                self.work(self.running(), 4)
            self.outage()
        else:
            self.trip(member)

    def departure(self) -> None:
        """A member without a disk ends, or a holder closes the partial space. Either gives up its log."""
        member = self.rng.choice([member for member in self.running() if member in self.diskless] or self.running())
        self.work([member], 4)
        self.meet()
        if member in self.diskless:
            self.seen["departure without a disk"] += 1
            self.switch_off(member)
        elif self.is_partial:
            self.say(f"  {member.name} closes the space")
            self.seen["partial space closed"] += 1
            self.world.run_in(member, self.space(member).close())
            self.world.run_for(1)
        self.outage()

    def resets(self) -> None:
        """A counter is deleted twice while one member continues it. The first time, that member is away for long."""
        member = self.rng.choice(self.running())
        name = self.rng.choice(edits.NAMES)
        self.increment(member, name)
        for seconds in (21 * MINUTE if member in self.diskless else 40 * DAY, 0):
            self.meet()
            with self.cut_off(member):
                other = self.rng.choice(self.others(member))
                self.say(f"    {other.name} deletes the counter {name}")
                self.write(other, lambda doc: doc.map("counters").delete(name))
                self.increment(member, name)
                if seconds:
                    self.world.run_for(15)  # until the members have noticed the partition
                    self.pass_time(seconds, may_stay_awake=False)
        self.seen["counters: two deletes miss increments of one member"] += 1

    def increment(self, member: SimNode, name: str) -> None:
        amount = self.rng.randint(1, 9)
        self.say(f"    {member.name} adds {amount} to the counter {name}")
        self.write(member, lambda doc: doc.map("counters").counter(name).increment(amount))

    def restore(self) -> None:
        """A member loses its disk some time after a backup. It starts from that, and may edit offline."""
        member = self.rng.choice(self.with_disks())
        self.say(f"  {member.name} is backed up")
        disk = member.machine.disk
        backup = disk.copy()
        self.work(self.running())
        self.pass_time(self.rng.choice(ABSENCES_S))
        self.meet()  # so the disk has no edit that is only there
        self.world.run_for(1)
        member.crash()
        self.work(self.running(), 4)
        if self.rng.random() < 0.3:
            self.outgrow_log(self.rng.choice(self.running()))
        self.say(f"  {member.name} is restored")
        self.seen["restore of a backup"] += 1
        disk.restore(backup)
        with closing(disk.open("data")) as storage:
            write_mark(storage)  # as ``gossamer restore`` does
        is_offline = self.rng.random() < 0.6
        with self.cut_off(member) if is_offline else nullcontext():
            self.switch_on(member)
            self.work([member], 4)
            if is_offline:
                self.seen["edit in a restored backup, offline"] += 1
                self.world.run_for(1)
                self.pass_time(21 * MINUTE, may_stay_awake=False)

    def run(self) -> None:
        self.say(f"{', '.join(self.kinds)}; partial: {self.is_partial}; hub: {self.has_hub}")
        if self.has_hub:
            (self.hub,) = self.world.spawn(names=["hub"], invite=self.world.invite("hub", "reader"))
        first = self.add(has_disk=True)
        self.add(has_disk=True)
        self.meet()
        for kind in self.kinds:
            self.write(first, lambda doc, kind=kind: edits.fill(doc, kind))
        self.meet()
        for _ in range(EPISODES):
            episodes = [self.trip, self.trip, self.turns, self.outage, self.restore]
            if len(self.running()) + self.has_hub < RUNNING_MAX:
                episodes += [self.arrival] * 2
            if self.is_partial or len(self.running()) > len(self.with_disks()):
                episodes += [self.departure] * 2
            if "counters" in self.kinds:
                episodes.append(self.resets)
            episode = self.rng.choice(episodes)
            self.say(episode.__name__)
            episode()
            if self.rng.random() < 0.5:
                self.work(self.running(), 4)  # while the members catch up
            if self.rng.random() < 0.8:
                self.meet()
        self.check_end()
        self.seen["returning member joins a snapshot"] += sum(
            had_edits and actor in {edit.actor for edit in self.oracle.edits} for actor, had_edits in self.joins
        )


def run_history(seed: int, say: Callable[[str], object] = lambda line: None) -> Counter[str]:
    """Run the history of ``seed``, and return how often each ingredient occurred. Raises ``Differs``."""
    with World(seed, skip_idle=True) as world:
        history = History(world, seed, say)
        with history.noting_joins():
            history.run()
    return history.seen

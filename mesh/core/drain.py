"""Gives the last messages and writes of a stopping node time to arrive, and reports those that may be lost.

Sending only queues a message. Without this wait, a script that publishes and exits would close its links first.
"""

from gossamer.mesh.core.arrival_check import DATA_LANES, FIRST_NUMBER, ArrivalCheck, probe
from gossamer.mesh.core.node_parts import NodeParts
from gossamer.mesh.core.timers import STALL_NS, Timers
from gossamer.mesh.protocol.effects import Slot
from gossamer.mesh.protocol.members import LEFT
from gossamer.mesh.state.holders.directory import may_be_partial
from gossamer.transport.base import MILLISECOND, SECOND, Lane
from gossamer.transport.link import EstablishedLink
from gossamer.transport.upkeep import next_of

POLL_S = 0.005  # between checks of the lanes, since a link does not report that one has become empty
# A stop waits this many times as long for the program's data on a link that still works, by default 60 s. Its peer is
# then reading, though its network or its handlers may be slow: a link on which nothing arrives ends within seconds.
SLOW_LINK_FACTOR = 30
RELINK_NS = 10 * SECOND  # a node that stops within this time after a stall checks that its neighbours have its data
CLOSING_NS = 250 * MILLISECOND  # after a stall, a node learns within this time of the links that others have closed


class Drain:
    """Tracks what may not have reached a neighbour. Each of its waits lasts ``limit_s``, unless a link is slow."""

    def __init__(self, runtime: NodeParts, timers: Timers, limit_s: float) -> None:
        self._runtime = runtime
        self._env = runtime.env
        self._timers = timers
        self._limit_ns = int(limit_s * SECOND)
        never = self._env.mono() - RELINK_NS
        self._unlinked_at = never  # when a neighbour was last lost
        self._heard_at = never  # when a lost neighbour was last heard
        self._published_at = never
        self._written_at = never
        self._is_partitioned = False  # the neighbour that was lost last fell silent, so it may still run
        self._has_reported = False  # ``after_stall`` has warned of a loss
        self._expects_disk = False  # it has met a member with a disk, or a script that relies on the mesh
        self._sees_disk = False  # a member with a disk is present
        self._stored: dict[Slot, int] = {}  # the heads of the logs when the last member with a disk went away

    def on_members(self) -> None:
        """Note from when on writes reach no disk. Only a node without one calls this."""
        table = self._runtime.stack.swim.table
        sees_disk = any(member.record.durable and member.state.is_present for member in table)
        if self._sees_disk and not sees_disk:
            replicas = self._runtime.spaces.of_program()
            self._stored = {log.slot: log.head.seq for replica in replicas for log in replica.logs.values()}
        self._sees_disk = sees_disk
        if not self._expects_disk:
            others = (member.record for member in table if member.record.node != table.me)
            self._expects_disk = any(record.durable or record.is_guest for record in others)

    def on_unlinked(self, cause: str, heard_at: int) -> None:
        self._is_partitioned = cause == "timeout"
        self._unlinked_at = self._env.mono()
        self._heard_at = max(self._heard_at, heard_at)

    def on_own_frame(self, slot: Slot) -> None:
        if self._runtime.topics.holds(slot):
            self._published_at = self._env.mono()
        elif may_be_partial(slot.stream):
            self._written_at = self._env.mono()

    async def arrivals(self, timeout_s: float) -> None:
        """Wait for a round trip on each link. The answer arrives behind all that the peer has written before."""
        if not self._runtime.delivery.registry.has_program_handlers:
            return  # nothing would handle what is on its way
        table = self._runtime.stack.swim.table
        number = FIRST_NUMBER - 1
        links = list(self._runtime.dialer.links.values())
        for link in links:
            probe(link, number)
        limit_s = min(self._limit_ns / SECOND, timeout_s)
        if limit_s > 0:
            await self._env.sleep(POLL_S)  # for the node's messages to itself
        await self._runtime.progress.wait_until(
            lambda: not any(link.awaits_answer(number) and table.is_alive(link.peer) for link in links), limit_s
        )

    async def after_stall(self) -> None:
        """After a recent stall of the event loop, wait until a neighbour has this node's messages and writes.

        Neighbours may have closed their links during the stall, and what was sent on those links is lost.
        """
        runtime = self._runtime
        env = self._env
        logs = runtime.stack.logs
        neighbours = runtime.neighbours
        written = runtime.spaces.holders.written()
        if runtime.spaces.journal.is_closed or not runtime.stack.swim.table.others:
            return
        if not (written or runtime.topics.published):
            return
        if self._timers.may_be_stalled:
            await env.sleep(POLL_S)
        stalled_at = self._timers.stalled_at
        if stalled_at is None or env.mono() > stalled_at + RELINK_NS:
            return
        for replica in written:
            replica.writer.seal()
        slots = [runtime.topics.own_slot, *(replica.writer.own.slot for replica in written)]
        closed_at = min(env.mono() + self._limit_ns, stalled_at + CLOSING_NS)

        def is_done() -> bool:
            has_kept_links = self._unlinked_at < stalled_at - STALL_NS
            is_heard = has_kept_links or all(
                any(logs.knows(peer, slot) >= logs.head(slot).seq for peer in neighbours) for slot in slots
            )
            return (is_heard and env.mono() >= closed_at) or not self._do_others_stay()

        limit_s = self._limit_ns / SECOND
        await runtime.progress.wait_until(is_done, limit_s, lambda: next_of([(closed_at - env.mono()) / SECOND]))
        if not is_done() and not neighbours:
            self._has_reported = True
            runtime.left_behind.append(
                "it has not reached a member since its event loop was blocked: "
                "its last messages and writes may be on no other node. Move blocking calls to asyncio.to_thread"
            )

    async def large_frames(self) -> None:
        """Wait until a member has this node's large transactions. Peers fetch those, so they are in no lane."""
        runtime = self._runtime
        if runtime.spaces.journal.is_closed:
            return
        written = [replica for replica in runtime.spaces.holders.written() if replica.writer.has_large_frame]

        def pending() -> list[str]:
            return [repr(replica.title) for replica in written if runtime.spaces.opened.pending.exist(replica)]

        def may_be_fetched() -> bool:
            # Writing or applying it blocks an event loop, and the links may have ended meanwhile.
            may_relink = self._env.mono() < self._unlinked_at + RELINK_NS and self._do_others_stay()
            return bool(runtime.neighbours) or may_relink

        if not (written and may_be_fetched()):
            return
        deadline = self._env.mono() + self._limit_ns * SLOW_LINK_FACTOR
        while pending() and may_be_fetched() and self._env.mono() < deadline:
            await self._env.sleep(POLL_S)
        if titles := pending():
            self._has_reported = True
            fate = "may be lost" if runtime.spaces.holders.only_here() else "stays on its disk until it starts again"
            runtime.left_behind.append(
                f"no member has confirmed a large transaction in {', '.join(titles)}, which {fate}. "
                "If the network is slow, call confirm() before the stop, or raise messaging.drain_s"
            )

    async def lanes(self) -> None:
        """Wait until the peers have received what is queued, and report what may not have arrived."""
        runtime = self._runtime
        topics = runtime.topics
        began = self._env.mono()
        check = ArrivalCheck()
        exceeded_ns = None  # the limit that has ended the wait
        while True:
            check.ask(runtime.dialer.links.values())
            is_serving = runtime.stack.tree.routes.is_behind or (
                topics.is_unheard and (runtime.neighbours or runtime.joining.awaits("writes"))
            )
            # The news that this node has left must not overtake relayed messages.
            is_relaying = runtime.delivery.out.retransmission.is_draining(began)
            if not (is_serving or is_relaying or self._awaits_answer(check)):
                break
            is_under_way = any(not link.end_cause for link in self._at_risk(check))
            limit_ns = self._limit_ns * (SLOW_LINK_FACTOR if is_under_way else 1)
            if self._env.mono() >= began + limit_ns:
                exceeded_ns = limit_ns
                break
            await self._env.sleep(POLL_S)
            if is_serving:
                check.include_more(Lane.SYNC)  # what a peer has missed, it gets in this lane
        if topics.is_unheard and len(runtime.stack.swim.table) == 1 and runtime.joining.awaits("first member"):
            runtime.left_behind.append(
                "it has not met a member: no other node gets what it has published. "
                "Check the addresses that it was given, or call node.wait_for_members(2) first"
            )
        elif not runtime.neighbours and not self._has_reported and (lost := self._unheard()):
            runtime.left_behind.append(f"it reaches no member: {' and '.join(lost)} may be lost")
        elif not runtime.neighbours and (titles := self._only_in_memory()):
            runtime.left_behind.append(
                f"it has no disk and reaches no member: writes to {', '.join(map(repr, titles))} have reached no "
                "disk, and may be lost. Keep a member with a data directory running"
            )
        elif unconfirmed := self._unconfirmed(check, is_relaying):
            if exceeded_ns is not None:
                cause = f"within {exceeded_ns / SECOND:g} s. If the network is slow, raise messaging.drain_s"
            else:
                cause = "before the link ended"
            runtime.left_behind.append(f"{' and '.join(unconfirmed)} {cause}")
        elif self._has_sent_into_closed_link() and not self._has_reported:
            runtime.left_behind.append(
                "a member closed its link while this node's event loop was blocked: its last messages may be lost. "
                "Move blocking calls to asyncio.to_thread, or send with durable=True"
            )

    def _has_sent_into_closed_link(self) -> bool:
        """Whether both the last ``send`` and the loss of a link came at the end of a stall."""
        stalled_at = self._timers.stalled_at
        sent_at = self._runtime.delivery.direct.sent_at
        if stalled_at is None or sent_at is None:
            return False
        return all(abs(at - stalled_at) <= CLOSING_NS for at in (sent_at, self._unlinked_at))

    def _message_lanes(self) -> set[Lane]:
        """Return the lanes that may have carried messages of the program."""
        lanes: set[Lane] = set()
        if self._runtime.delivery.direct.messages_sent:
            lanes |= {Lane.DIRECT, Lane.SYNC}  # the latter for low priority
        if self._runtime.topics.published:
            lanes |= {Lane.BROADCAST, Lane.SYNC}
        return lanes

    def _unstored_lanes(self) -> set[Lane]:
        """Return the lanes that may have carried writes which members cannot fetch from this node's disk later."""
        return {Lane.BROADCAST, Lane.SYNC} if self._runtime.spaces.holders.only_here() else set()

    def _at_risk(self, check: ArrivalCheck) -> list[EstablishedLink]:
        """Return the links with unconfirmed data that would be lost with this node."""
        return check.unconfirmed(self._message_lanes() | self._unstored_lanes())

    def _awaits_answer(self, check: ArrivalCheck) -> bool:
        """Whether a peer has yet to confirm frames. A suspected one is awaited only for what could be lost."""
        table = self._runtime.stack.swim.table
        at_risk = self._at_risk(check)
        open_links = (link for link in check.unconfirmed(DATA_LANES) if not link.end_cause)
        return any(
            table.is_alive(link.peer) or link in at_risk or any(map(link.queued, DATA_LANES)) for link in open_links
        )

    def _unconfirmed(self, check: ArrivalCheck, is_relaying: bool) -> list[str]:
        """Describe the program's data that may not have arrived."""
        runtime = self._runtime
        unsent = [link for link in runtime.dialer.links.values() if link.queued(Lane.DIRECT)]  # such as answers
        receivers = self._names([*check.unconfirmed(self._message_lanes()), *unsent])
        if is_relaying and runtime.delivery.direct.messages_sent:
            receivers.append("members without a link")
        found = [f"its last messages may not have reached {', '.join(receivers)}"] if receivers else []
        if receivers := self._names(check.unconfirmed(self._unstored_lanes())):
            found.append(f"its last writes (it has no disk) may not have reached {', '.join(receivers)}")
        return found

    def _names(self, links: list[EstablishedLink]) -> list[str]:
        """Return the names of the peers of ``links``, except for those that have left."""
        names = set()
        for link in links:
            member = self._runtime.stack.swim.table.get(link.peer)
            if member is None:
                names.add(link.peer.short)
            elif member.state is not LEFT:
                names.add(repr(member.record.name))
        return sorted(names)

    def _only_in_memory(self) -> list[str]:
        """The spaces that any member has written to while none with a disk was present."""
        if self._sees_disk or not self._expects_disk:
            return []
        spaces = self._runtime.spaces
        # Partial spaces have a hand-over and a warning of their own.
        ordinary = [replica for replica in spaces.of_program() if replica.name not in spaces.holders.holdings]
        return [
            replica.title
            for replica in ordinary
            if any(log.head.seq > self._stored.get(log.slot, 0) for log in replica.logs.values())
        ]

    def _do_others_stay(self) -> bool:
        table = self._runtime.stack.swim.table
        return any(member.state is not LEFT and member.record.node != table.me for member in table)

    def _unheard(self) -> list[str]:
        """Describe the data that only this node has, of all that it has sent since it last heard a neighbour."""
        if not self._is_partitioned:  # the neighbours have ended, and had what was sent before that
            runtime = self._runtime
            has_lost_mesh = runtime.joining.has_met and runtime.joining.misses_mesh()
            is_lost = has_lost_mesh and self._written_at > self._unlinked_at and runtime.spaces.holders.only_here()
            return ["its last writes (it has no disk)"] if is_lost else []
        found = ["its last messages"] if self._published_at > self._heard_at else []
        if self._written_at > self._heard_at and self._runtime.spaces.holders.only_here():
            found.append("its last writes (it has no disk)")
        return found

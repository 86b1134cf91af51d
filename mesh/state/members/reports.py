"""Collects the members' reports of how far they have each log on disk. Compactions and confirmations depend on them.

A report comes over its sender's link, or is relayed under its sender's key (``messaging.relay``). So no other member
can forge or change it.

Compaction asks for no report until a space is worth compacting. All members reach that point at about the same time. So
each waits for a random part of ``durable_every_s``, and asks only those that have not reported meanwhile. A request
carries its sender's own report, so two members exchange one pair of messages per compaction.

While no compaction results, the pause doubles up to ``durable_slow_s``. No request is sent while the last report of an
absent member allows no compaction, until the logs are too long to wait for that member. From then on, a member
that is online but stores nothing new from others, as with a full disk, is stalled: for compaction it counts as absent.

Around a read-only hub, absent members are awaited for longer (``backlogs.py``).
"""

from collections.abc import Callable, Container, Iterable, Sequence

from gossamer.mesh.base.messages import Durable, DurableAsk, Have
from gossamer.mesh.protocol.effects import Head, Slot
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.members.backlogs import Backlogs
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.replica.compaction.compactor import is_overdue, is_urgent
from gossamer.mesh.state.replica.logs import backup
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.repair import salvage
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.base import SECOND, Timer
from gossamer.transport.identity import NodeId, Origin

ENTRIES_MAX = 1024  # logs in one request or report: a relayed message has 256 KiB, an entry at most 200 B
STALL_NS = 10 * SECOND  # guess: a healthy member stores at least one frame in this time


class Reports:
    """The last report of each member, and the rounds of requests for new ones."""

    def __init__(
        self,
        services: Services,
        quorum: Quorum,
        backlogs: Backlogs,
        log_of: Callable[[Slot], Log | None],
        counted: Callable[[str], list[NodeId]],
    ) -> None:
        self.counted = counted  # the other members that count for a stream
        self._services = services
        self._quorum = quorum
        self._backlogs = backlogs
        self._log_of = log_of
        self._rng = services.env.rng("reports")
        self._known: dict[NodeId, dict[Slot, Head]] = {}  # what each member has reported
        self._heard: dict[tuple[NodeId, str], int] = {}  # monotonic ns of a member's last report on a stream
        self._polls: dict[str, _Poll] = {}  # by stream
        # Since when a member has lacked frames of a stream without storing any, in monotonic ns.
        self._behind_since: dict[tuple[NodeId, str], int] = {}
        self._stalled: set[tuple[NodeId, str]] = set()
        self.on_stalled: Callable[[Replica], None] = lambda replica: None  # ``Upkeep`` sets it

    # -- what is known -----------------------------------------------------------------------------------------------

    def on_report(self, peer: NodeId, report: Durable | DurableAsk) -> None:
        """Record what ``peer`` has on disk, and which absent members it knows."""
        # An older peer does not report which members are newer than itself.
        older = [key for key, _, _ in report.absent] if self._quorum.is_older(peer) else report.older
        self._quorum.learn(report.absent, report.non_voters, older, report.incarnations)
        known = self._known.setdefault(peer, {})
        now = self._services.env.mono()
        for entry in report.entries:
            slot = Slot(entry.stream, Origin(entry.origin))
            if self._log_of(slot) is not None:  # so a peer cannot fill the memory with invented logs
                if entry.seq and not self.has(peer, slot, entry.seq) and self._shows_progress(peer, slot):
                    self._forget_stall(peer, entry.stream)
                known[slot] = Head(entry.seq, entry.head)
                self._heard[peer, entry.stream] = now

    def _shows_progress(self, peer: NodeId, slot: Slot) -> bool:
        """Whether new frames in ``slot`` end a stall. A full disk may still have room for its own small writes."""
        poll = self._polls.get(slot.stream)
        if slot.origin.node != peer or poll is None:
            return True
        others = (log for log in poll.replica.logs.values() if log.slot.origin.node != peer)
        return all(self.has(peer, log.slot, log.saved.seq) for log in others if log.saved.seq > log.floor.seq)

    def store(self, peer: NodeId, replica: Replica) -> None:
        """Keep the last report of ``peer`` for the time when it is offline, if this node keeps frames for it."""
        self._backlogs.on_report(peer, replica, self._known.get(peer, {}))

    def has(self, node: NodeId, slot: Slot, seq: int) -> bool:
        """Whether ``node`` has reported that its disk has ``slot`` up to ``seq``."""
        head = self._known.get(node, {}).get(slot)
        return head is not None and head.seq >= seq

    def _awaited(self, replica: Replica) -> list[NodeId]:
        """Return the members that must have a frame on disk before it is compacted.

        These are the counted members whose lease has not ended, until the logs have grown too long (``is_overdue``).
        Then the absent and the stalled ones are left out where that is safe, and get a snapshot when they return. A
        volume that is running out of space cannot wait for any report.
        """
        quorum = self._quorum
        # In a large mesh, a holder may be online before the quorum lists it.
        counted = [node for node in self.counted(replica.name) if quorum.is_expected(node) or not quorum.counts(node)]
        # If this disk may be a restored backup, its writes may soon be withdrawn. Once compacted, they could not be
        # returned to the program one by one.
        if not is_overdue(replica.state) or replica.state.backup.disputed:
            return counted
        online = () if is_urgent(replica.state) else filter(self._quorum.is_present, counted)
        present = [node for node in online if (node, replica.name) not in self._stalled]
        rights = self._services.rights
        if rights is None:
            return present
        side = [self._services.identity.id, *present]
        # The snapshot of a reader is refused, so the absent members could never get what only readers have compacted.
        has_writer = any(rights.vouches(node, replica.title) for node in side)
        # Rights are ended on the larger side of a partition. The other side must remain able to undo writes.
        absent = len(counted) - len(present)
        is_larger_side = len(side) > absent or absent == 1
        return present if has_writer and is_larger_side else counted

    def _keeps_frames(self, replica: Replica) -> bool:
        """Whether no frame is compacted, because another member may still fill the holes below them, or have
        another history of this node's log."""
        state = replica.state
        is_needed = salvage.needs_frames(state) or (backup.needs_frames(state) and not is_urgent(state))
        return is_needed and self._quorum.knows_other_disk()

    def stable(self, replica: Replica) -> dict[Origin, Head]:
        """Return how far all awaited members have each log on disk, where that is above its floor.

        This compares only sequence numbers. The caller must check by the hashes that the histories are the same.
        """
        if self._keeps_frames(replica):
            return {}
        dependents = self._backlogs.awaited(replica)
        # For an absent member the stored report is enough, which may be from an earlier run.
        stored = {node for node in dependents if not self._quorum.is_present(node)}
        known = [
            self._backlogs.heads(node, replica) if node in stored else self._known.get(node, {})
            for node in dict.fromkeys((*self._awaited(replica), *dependents))
        ]
        cut: dict[Origin, Head] = {}
        for log in replica.logs.values():
            heads = [report.get(log.slot) for report in known]
            if any(head is None for head in heads):
                continue
            lowest = min([log.saved, *(head for head in heads if head is not None)])
            if lowest.seq > log.floor.seq:
                cut[log.slot.origin] = lowest
        return cut

    # -- asking ------------------------------------------------------------------------------------------------------

    def start_asking(self, replica: Replica) -> None:
        """Start to ask for reports, because the space is worth compacting and the known ones do not suffice."""
        waiting = self._polls.get(replica.name)
        if waiting is not None and not waiting.is_overdue and is_overdue(replica.state):
            # Its pause has grown while a member was absent, and the logs would grow for as long.
            self.stop_asking(replica)
        if replica.name not in self._polls:
            poll = _Poll(replica, self._every_ns())
            self._polls[replica.name] = poll
            self._arm(poll, int(self._rng.random() * poll.pause_ns))

    def stop_asking(self, replica: Replica) -> None:
        """Stop asking about ``replica``, and forget the reports on pruned logs."""
        if replica.state.pruned:
            for node, known in self._known.items():
                self._known[node] = {slot: head for slot, head in known.items() if self._log_of(slot) is not None}
        poll = self._polls.pop(replica.name, None)
        if poll is not None and poll.timer is not None:
            poll.timer.cancel()

    def end(self, replica: Replica) -> None:
        """Forget the reports on a space that was dropped or closed."""
        self.stop_asking(replica)
        for known in self._known.values():
            for slot in [slot for slot in known if slot.stream == replica.name]:
                del known[slot]
        self._heard = {(node, stream): when for (node, stream), when in self._heard.items() if stream != replica.name}
        for node, stream in list(self._behind_since):
            if stream == replica.name:
                self._forget_stall(node, stream)

    def keep_only(self, stream: str, holders: Container[NodeId]) -> None:
        """Forget the reports on a partial space by members other than ``holders``, which have deleted their copies."""
        for node in [node for node in self._known if node not in holders and (node, stream) in self._heard]:
            del self._heard[node, stream]
            self._known[node] = {slot: head for slot, head in self._known[node].items() if slot.stream != stream}

    def members(self, came: Iterable[NodeId]) -> None:
        """Forget the reports of former members. If any member ``came`` online, ask again without the long pause."""
        for node in [node for node in self._known if node not in self._quorum]:
            del self._known[node]
        for node, stream in list(self._heard):
            if node not in self._quorum:
                del self._heard[node, stream]
        for node, stream in list(self._behind_since):
            if not self._quorum.is_present(node):
                self._forget_stall(node, stream)
        if any(came):
            for poll in list(self._polls.values()):
                self.stop_asking(poll.replica)
                self.start_asking(poll.replica)

    def _every_ns(self) -> int:
        return int(self._services.config.durable_every_s * SECOND)

    def _arm(self, poll: _Poll, after_ns: int) -> None:
        poll.timer = self._services.env.call_at(self._services.env.mono() + after_ns, lambda: self._on_time(poll))

    def _on_time(self, poll: _Poll) -> None:
        replica = poll.replica
        if not replica.may_compact():
            del self._polls[replica.name]
            return
        logs = [log for log in replica.logs.values() if log.saved.seq > log.floor.seq]
        awaited = self._awaited(replica)
        dependents = self._backlogs.awaited(replica)
        absent = [node for node in (*awaited, *dependents) if not self._quorum.is_present(node)]
        can_compact = all(self._allows(node, logs) for node in absent)
        poll.pause_ns = min(2 * poll.pause_ns, int(self._services.config.durable_slow_s * SECOND))
        if logs and not self._keeps_frames(replica):
            # Stalled members are asked too, since only a report shows that they have recovered.
            for node in filter(self._quorum.is_present, self.counted(replica.name)):
                is_wanted = can_compact or (node in dependents and self._is_report_due(node, poll))
                if is_wanted and not all(self.has(node, log.slot, log.saved.seq) for log in logs):
                    self._ask(node, replica, logs)
                    self._watch_for_stall(node, poll)
        self._arm(poll, int(self._rng.uniform(0.8, 1.2) * poll.pause_ns))

    def _is_report_due(self, node: NodeId, poll: _Poll) -> bool:
        """Whether to ask ``node`` although nothing can be compacted now: it may be offline when the others return."""
        config = self._services.config
        is_recent = poll.pause_ns < int(config.durable_slow_s * SECOND)  # a poll begins anew when a member returns
        return is_recent or self._backlogs.size([node], poll.replica) >= config.absent_log_bytes_max

    def _ask(self, node: NodeId, replica: Replica, logs: Sequence[Log]) -> None:
        """Ask ``node`` for a report, unless it has just sent one."""
        heard = self._heard.get((node, replica.name))
        if heard is None or heard <= self._services.env.mono() - self._every_ns():
            for at in range(0, len(logs), ENTRIES_MAX):
                entries = [have(log) for log in logs[at : at + ENTRIES_MAX]]
                self._services.reach(node, DurableAsk(entries, *self._absent(node)))

    def _watch_for_stall(self, node: NodeId, poll: _Poll) -> None:
        """Note that ``node`` lacks frames, and stop waiting for it once it has stored none for too long."""
        key = node, poll.replica.name
        if key in self._stalled or not is_overdue(poll.replica.state):
            return
        now = self._services.env.mono()
        if now - self._behind_since.setdefault(key, now) >= STALL_NS:
            self._stalled.add(key)
            self.on_stalled(poll.replica)
        else:
            poll.pause_ns = min(poll.pause_ns, self._every_ns())  # the verdict must rest on recent answers

    def _forget_stall(self, node: NodeId, stream: str) -> None:
        self._behind_since.pop((node, stream), None)
        self._stalled.discard((node, stream))

    def _allows(self, node: NodeId, logs: Iterable[Log]) -> bool:
        """Whether the last report of an absent member leaves anything to compact."""
        return any(self.has(node, log.slot, log.floor.seq + 1) for log in logs)

    def on_ask(self, peer: NodeId, ask: DurableAsk) -> None:
        """Answer with what this disk has of the logs that ``peer`` wants to compact."""
        logs = [self._log_of(Slot(entry.stream, Origin(entry.origin))) for entry in ask.entries[:ENTRIES_MAX]]
        held = [log for log in logs if log is not None and log.saved.seq]
        if held:
            self.send(peer, held)

    def send(self, peer: NodeId, logs: Iterable[Log], number: int = 0) -> None:
        """Send this node's report on ``logs``, which also names the absent members."""
        self._services.reach(peer, Durable(number, [have(log) for log in logs], *self._absent(peer)))

    def _absent(self, peer: NodeId) -> tuple[list[tuple[bytes, bool, int]], list[bytes], list[bytes], list[int]]:
        absent = self._quorum.absent(ENTRIES_MAX)
        non_voters = [key for key, _, _ in absent if not self._quorum.votes(NodeId(key))]
        # An older peer would take members of its own release for older than itself, and hold features back for them.
        is_older = self._quorum.is_older
        older = [] if is_older(peer) else [key for key, _, _ in absent if is_older(NodeId(key))]
        return absent, non_voters, older, [self._quorum.incarnation_of(NodeId(key)) for key, _, _ in absent]

    def close(self) -> None:
        for poll in list(self._polls.values()):
            self.stop_asking(poll.replica)


class _Poll:
    """The repeated requests about one space, until it is compacted."""

    __slots__ = ("is_overdue", "pause_ns", "replica", "timer")

    def __init__(self, replica: Replica, pause_ns: int) -> None:
        self.replica = replica
        self.pause_ns = pause_ns
        self.is_overdue = is_overdue(replica.state)  # when the poll began
        self.timer: Timer | None = None


def have(log: Log) -> Have:
    """Return the entry of a report for ``log``."""
    return Have(log.slot.stream, log.slot.origin, log.saved.seq, log.saved.hash)

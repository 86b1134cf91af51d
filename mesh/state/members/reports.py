"""The reports of members: up to where each has every log on disk."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable

from mesh.base.messages import Durable, DurableAsk, Have
from mesh.protocol.effects import Head, Slot
from mesh.state.base.services import Services
from mesh.state.members.quorum import Quorum
from mesh.state.replica.folding import is_overdue
from mesh.state.replica.log import Log
from mesh.state.replica.replica import Replica
from mesh.transport.base import SECOND, Timer
from mesh.transport.identity import NodeId, Origin

ENTRIES_MAX = 1024  # of one question or answer: a relayed message has 256 KiB, an entry at most 200 B


class Reports:
    """What members said they have on disk, and the questions that folding asks.

    Law: an entry is the word of the disk's owner. It comes over the owner's link, or sealed by the owner's key through
    others (``messaging.relay``), so nobody between can make one or change it.

    Cost: nothing at all until a space is worth folding. Then every member has the same frames and wants to know the
    same: each waits a random part of ``durable_every_s``, and asks who was not heard of meanwhile; a question brings
    the asker's own report, so two members exchange one pair of small messages a fold. While that brings no fold (a
    disk is behind) the pause doubles up to ``durable_slow_s``; nobody is asked while a member is away whose last word
    allows no cut, until the logs are too long to wait for it.
    """

    def __init__(
        self,
        services: Services,
        quorum: Quorum,
        log_of: Callable[[Slot], Log | None],
        counted: Callable[[str], list[NodeId]],
    ) -> None:
        self.counted = counted  # the other members that count for a stream
        self._services, self._quorum, self._log_of = services, quorum, log_of
        self._rng = services.env.rng("reports")
        self._known: dict[NodeId, dict[Slot, Head]] = {}
        self._heard: dict[tuple[NodeId, str], int] = {}  # monotonic ns of a member's last report on a stream
        self._rounds: dict[str, _Round] = {}

    # -- what is known -----------------------------------------------------------------------------------------------

    def on_report(self, peer: NodeId, report: Durable | DurableAsk) -> None:
        """``peer`` says what it has on disk, and which members it waits for."""
        self._quorum.learn(report.absent, report.non_voters)
        known = self._known.setdefault(peer, {})
        now = self._services.env.mono()
        for entry in report.entries:
            slot = Slot(entry.stream, Origin(entry.origin))
            if self._log_of(slot) is not None:
                known[slot] = Head(entry.seq, entry.head)
                self._heard[peer, entry.stream] = now

    def has(self, node: NodeId, slot: Slot, seq: int) -> bool:
        """Whether ``node`` said that its disk has ``slot`` up to ``seq``."""
        head = self._known.get(node, {}).get(slot)
        return head is not None and head.seq >= seq

    def _awaited(self, replica: Replica) -> list[NodeId]:
        """Return the members that must have a frame on disk before it is folded. The others get a snapshot."""
        counted = self.counted(replica.name)
        # Writes in doubt may be withdrawn in a moment, and folded ones cannot be returned one by one.
        if not is_overdue(replica.state) or replica.state.backup.doubted:
            return counted
        present = [node for node in counted if self._quorum.is_present(node)]
        rights = self._services.rights
        if rights is None:
            return present
        side = [self._services.identity.id, *present]
        # The snapshot of a reader is refused, so the absent members could never get what only readers have folded.
        has_writer = any(rights.vouches(node, replica.title) for node in side)
        # Rights are ended on the larger side of a cut. The other side must remain able to undo writes.
        absent = len(counted) - len(present)
        is_larger_side = len(side) > absent or absent == 1
        return present if has_writer and is_larger_side else counted

    def stable(self, replica: Replica) -> dict[Origin, Head]:
        """Up to where every awaited member has each log on disk, when that is above its floor.

        Only a lower bound by sequence; that the histories are the same is the caller's to check, by the hashes.
        """
        known = [self._known.get(node, {}) for node in self._awaited(replica)]
        cut: dict[Origin, Head] = {}
        for log in replica.logs.values():
            heads = [each.get(log.slot) for each in known]
            if any(head is None for head in heads):
                continue
            lowest = min([log.saved, *(head for head in heads if head is not None)])
            if lowest.seq > log.floor.seq:
                cut[log.slot.origin] = lowest
        return cut

    # -- asking ------------------------------------------------------------------------------------------------------

    def want(self, replica: Replica) -> None:
        """The space is worth folding, and what is known does not suffice: ask, soon."""
        waiting = self._rounds.get(replica.name)
        if waiting is not None and not waiting.is_overdue and is_overdue(replica.state):
            # Its pause has grown while a member was absent, and the logs would grow for as long.
            self.settled(replica)
        if replica.name not in self._rounds:
            self._rounds[replica.name] = each = _Round(replica, self._every_ns())
            self._arm(each, int(self._rng.random() * each.pause_ns))

    def settled(self, replica: Replica) -> None:
        """It is being folded, or needs no folding any more."""
        if replica.state.pruned:
            for node, known in self._known.items():
                self._known[node] = {slot: head for slot, head in known.items() if self._log_of(slot) is not None}
        if (each := self._rounds.pop(replica.name, None)) is not None and each.timer is not None:
            each.timer.cancel()

    def end(self, replica: Replica) -> None:
        """The space was dropped: what was said of it is forgotten."""
        self.settled(replica)
        for known in self._known.values():
            for slot in [slot for slot in known if slot.stream == replica.name]:
                del known[slot]
        self._heard = {key: when for key, when in self._heard.items() if key[1] != replica.name}

    def keep_only(self, stream: str, holders: Container[NodeId]) -> None:
        """Forget what others said of a partial space: they have deleted their copies."""
        for node in [node for node in self._known if node not in holders and (node, stream) in self._heard]:
            del self._heard[node, stream]
            self._known[node] = {slot: head for slot, head in self._known[node].items() if slot.stream != stream}

    def members(self, came: Iterable[NodeId]) -> None:
        """The members that count changed; these came back, so that asking makes sense again."""
        for node in [node for node in self._known if node not in self._quorum]:
            del self._known[node]
        for key in [key for key in self._heard if key[0] not in self._quorum]:
            del self._heard[key]
        if any(came):
            for each in list(self._rounds.values()):
                self.settled(each.replica)
                self.want(each.replica)

    def _every_ns(self) -> int:
        return int(self._services.config.durable_every_s * SECOND)

    def _arm(self, each: _Round, after_ns: int) -> None:
        each.timer = self._services.env.call_at(self._services.env.mono() + after_ns, lambda: self._on_time(each))

    def _on_time(self, each: _Round) -> None:
        replica, now = each.replica, self._services.env.mono()
        if not replica.may_fold():
            del self._rounds[replica.name]
            return
        logs = [log for log in replica.logs.values() if log.saved.seq > log.floor.seq]
        awaited = self._awaited(replica)
        hopeful = all(self._quorum.is_present(node) or self._allows(node, logs) for node in awaited)
        if hopeful and logs:
            fresh = now - self._every_ns()
            for node in awaited:
                heard = self._heard.get((node, replica.name))
                lacks = any(not self.has(node, log.slot, log.saved.seq) for log in logs)
                if lacks and self._quorum.is_present(node) and (heard is None or heard <= fresh):
                    for at in range(0, len(logs), ENTRIES_MAX):
                        entries = [have(log) for log in logs[at : at + ENTRIES_MAX]]
                        self._services.reach(node, DurableAsk(entries, *self._absent()))
        each.pause_ns = min(2 * each.pause_ns, int(self._services.config.durable_slow_s * SECOND))
        self._arm(each, int(self._rng.uniform(0.8, 1.2) * each.pause_ns))

    def _allows(self, node: NodeId, logs: Iterable[Log]) -> bool:
        """Whether the last word of a member that is away leaves anything to fold."""
        return any(self.has(node, log.slot, log.floor.seq + 1) for log in logs)

    def on_ask(self, peer: NodeId, ask: DurableAsk) -> None:
        """``peer`` wants to fold: it says what it has of these logs, and is told what this disk has."""
        logs = [self._log_of(Slot(entry.stream, Origin(entry.origin))) for entry in ask.entries[:ENTRIES_MAX]]
        held = [log for log in logs if log is not None and log.saved.seq]
        if held:
            self._services.reach(peer, self.of(held))

    def of(self, logs: Iterable[Log], number: int = 0) -> Durable:
        """What this disk has of these, and who else has to be waited for."""
        return Durable(number, [have(log) for log in logs], *self._absent())

    def _absent(self) -> tuple[list[tuple[bytes, bool, int]], list[bytes]]:
        absent = self._quorum.absent(ENTRIES_MAX)
        return absent, [key for key, _, _ in absent if not self._quorum.votes(NodeId(key))]

    def close(self) -> None:
        for each in list(self._rounds.values()):
            self.settled(each.replica)


class _Round:
    """Questions about one space, until it is folded."""

    __slots__ = ("is_overdue", "pause_ns", "replica", "timer")

    def __init__(self, replica: Replica, pause_ns: int) -> None:
        self.replica, self.pause_ns = replica, pause_ns
        self.is_overdue = is_overdue(replica.state)  # when the round began
        self.timer: Timer | None = None


def have(log: Log) -> Have:
    """What this disk has of ``log``."""
    return Have(log.slot.stream, log.slot.origin, log.saved.seq, log.saved.hash)

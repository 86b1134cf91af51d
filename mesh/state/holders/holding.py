"""The life cycle of this node's copy of a partially replicated space: fetch, replication and hand-over.

A holder is a member with a copy, and a keeper is a holder that was chosen to store the space. Keepers exchange changes
with all holders, and other holders only with the keepers. Each holder invites the keepers that are missing, so one copy
is enough for repair.

A holder that is no keeper and does not use the space deletes its copy. It notes its log heads, and then waits until
enough keepers have answered that they have these on disk, and that they consider themselves keepers. This is the
*hand-over*.

Holders may disagree on who the keepers are, but two of them never both delete their copies in reliance on the other.
A holder that is leaving does not answer as a keeper. So one that did can only begin its own hand-over later, and that
hand-over includes all that it has confirmed.
"""

from collections.abc import Callable, Mapping
from itertools import starmap
from typing import NamedTuple

from gossamer.mesh.base.messages import Compare, Holds, Position
from gossamer.mesh.protocol.effects import Held
from gossamer.mesh.state.holders.audience import Audience
from gossamer.mesh.state.holders.directory import SPACE as DIRECTORY
from gossamer.mesh.state.holders.directory import Directory, HolderEntry, may_be_partial
from gossamer.mesh.state.holders.exchange import TIMEOUT_MAX_NS, Exchange, Partner
from gossamer.mesh.state.holders.placement import choose_keepers, keeper_of
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.trust.statements import is_own_space
from gossamer.transport.base import MILLISECOND, SECOND, Timer
from gossamer.transport.identity import NodeId, Origin
from gossamer.transport.upkeep import UpkeepCall, next_of

GATHER_NS = 20 * MILLISECOND  # delays a step, so that it handles a burst of member changes or failed pushes at once
BUSY_NS = 250 * MILLISECOND  # between steps while something is awaited
ROUND_NS = 10 * SECOND  # between comparisons with one keeper otherwise
PASSED_OVER_NS = 60 * SECOND  # a member that ignored three invitations gets no other for this long
RIGHTS_NS = 300 * SECOND  # between checks whether a copy still has rights in bounded counters; each visits all values
SOURCES_MAX = 16  # with more holders than this online, a node that opens the space asks only the keepers


class _Leaving(NamedTuple):
    """A running hand-over. The keepers must have each log on disk up to its position in ``seqs``.

    ``number`` is that of the last ``Compare`` before the hand-over began. Only answers to later ones count.
    """

    number: int
    seqs: dict[Origin, int]


class Holding:
    """The state machine of one copy. Events only ``wake`` it, and each step then decides from the present state."""

    def __init__(
        self,
        replica: Replica,
        exchange: Exchange,
        directory: Directory,
        audience: Audience,
        quorum: Quorum,
        on_step: Callable[[Holding], None],
    ) -> None:
        self.replica = replica
        self.exchange = exchange
        self.stream = replica.name
        self._directory = directory
        self._audience = audience
        self._quorum = quorum
        self._on_step = on_step
        self._env = replica.services.env
        self._network = replica.services.network
        self._me = replica.services.identity.id
        self._rng = self._env.rng("holders")
        self.replicas = 1  # the number of keepers: the highest that any holder has asked for
        self.keepers: list[NodeId] = []  # as this node has chosen them, sorted
        self.is_open = False  # by the program
        self.is_given_up = False  # the program has closed it, and expects the copy to be deleted
        self.borrowers = 0  # commands that use it
        self.stays_until = 0  # an unused copy is kept until then, in monotonic ns
        self.is_stopping = False
        self.is_ready = False  # fetched since it was opened
        self.has_warned_empty = False  # see ``offline_sources.py``
        self.is_placed = False  # the directory has arrived, and no member has changed since ``keepers`` were chosen
        mine = self.entries.get(self._me)
        has_copy = any(log.head.seq for log in replica.logs.values()) or replica.was_stored  # else its disk was lost
        self._is_complete = mine is not None and mine.is_complete and has_copy  # it was fetched at some time
        self._leaving: _Leaving | None = None  # set during a hand-over
        self._online: dict[NodeId, int] = {}  # the other holders, and their incarnations
        self._stored: dict[Origin, int] = {}  # how far each log is known to be on the disk of another holder
        self._announced: dict[NodeId, dict[Origin, int]] = {}  # the logs of each holder during the first fetch
        self._passed_over: dict[NodeId, int] = {}  # until when each is not invited, since it has ignored invitations
        self._timer: Timer | None = None
        self._step_at = 0  # when the timer fires
        self._polled_at = 0  # when the awaited holders were last asked
        self._round_at = 0  # when the next routine comparison is due
        self._is_closed = False

    # -- who holds it ------------------------------------------------------------------------------------------------

    @property
    def entries(self) -> Mapping[NodeId, HolderEntry]:
        """All holders, online or not."""
        if (fixed := self._audience.fixed(self.stream)) is not None:
            return dict.fromkeys(sorted(fixed), HolderEntry(replicas=1, is_keeper=True, is_complete=False))
        return self._directory.holders.get(self.stream, {})

    @property
    def is_keeper(self) -> bool:
        return self._me in self.keepers and not self.is_stopping

    @property
    def is_used(self) -> bool:
        return self.is_open or self.borrowers > 0

    @property
    def is_leaving(self) -> bool:
        return self._leaving is not None

    @property
    def is_excluded(self) -> bool:
        """Whether this node has lost the right to hold the space, so that no holder answers it."""
        return self.replica.services.is_revoked or not self._audience.allows(self._me, self.stream)

    def listed(self) -> list[NodeId]:
        """Return the other holders that may still write, and the invited keepers."""
        nodes = dict.fromkeys((*self.entries, *self.keepers))
        is_present = self._network.table.is_present
        return [node for node in nodes if node != self._me and (is_present(node) or self._quorum.counts(node))]

    def counted(self) -> list[NodeId]:
        """Return the other members that count for ``confirm`` and compaction."""
        listed = self.listed()
        is_present = self._network.table.is_present
        if self._audience.fixed(self.stream) is not None:
            return listed
        if len(listed) < max(1, self.replicas - 1) and not self._quorum.has_majority():
            # This minority knows too few holders, so any offline member may be a keeper.
            return [node for node in self._quorum.counted() if node in listed or not is_present(node)]
        able = [node for node in listed if is_present(node) and not self._is_full(node)]
        if len(able) == len(listed):
            return listed
        # A majority with enough keepers does not wait for holders that are offline or full. A minority must wait, or
        # it would confirm writes with keepers that only it knows.
        return able if len(self.keepers) >= self.replicas and self._quorum.has_majority() else listed

    def _is_full(self, node: NodeId) -> bool:
        member = self._network.table.get(node)
        return member is not None and member.record.status == "full"

    @property
    def has_disk(self) -> bool:
        member = self._network.table.get(self._me)
        return member is not None and member.record.durable

    @property
    def awaits_successor(self) -> bool:
        """Whether this node has a complete copy of a partial space, and no other keeper is known to have one."""
        if self._audience.fixed(self.stream) is not None or not self._is_complete:
            return False
        successors = [self.entries.get(node) for node in self.keepers if node != self._me]
        return not any(entry is not None and entry.is_complete for entry in successors)

    def disks(self) -> list[NodeId]:
        """Return the holders with a disk that count for ``confirm``, including this node."""
        if self._audience.fixed(self.stream) is not None:
            return []
        counted = [self._me] if self.has_disk else []
        counted += filter(self._quorum.has_disk, self.counted())
        # Offline holders still count if only members without a disk have replaced them.
        return counted or [*filter(self._quorum.has_disk, self.listed())]

    def place(self) -> None:
        """Choose keepers and partners from the members and holders that are known now."""
        entries = self.entries
        table = self._network.table
        exchange = self.exchange
        now = self._env.mono()
        self.replicas = max([self.replicas, *(entry.replicas for entry in entries.values())])
        self._passed_over = {node: end for node, end in self._passed_over.items() if end > now and node not in entries}
        for node, partner in exchange.partners.items():
            if node in self.keepers and node not in entries and partner.timeout_ns >= TIMEOUT_MAX_NS:
                self._passed_over[node] = now + PASSED_OVER_NS
        if self._audience.fixed(self.stream) is not None:
            keepers = [*filter(table.is_present, entries)] if self._me in entries else []
        else:
            present = {node for node, entry in entries.items() if entry.is_keeper}
            keepers = choose_keepers(self.stream, self.replicas, present, table, self._may_keep)
        online = {
            node: member.incarnation
            for node in sorted(entries)
            if node != self._me and (member := table.get(node)) is not None and member.state.is_present
        }
        asks_all = self._me in keepers or not keepers or (not self.is_ready and len(online) <= SOURCES_MAX)
        invited = [
            node
            for node in keepers
            if node in online or (node != self._me and not self._network.joining.awaits("directory"))
        ]
        is_allowed = self._audience.allows(self._me, self.stream)
        exchange.set_partners([*invited, *(online if asks_all and is_allowed else ())])
        if set(keepers) != set(self.keepers) or not self._online.items() <= online.items():
            exchange.start_over()  # a frame may have reached only some, or moved to a holder that has answered
        self.keepers = sorted(keepers)
        self._online = online

    def _may_keep(self, node: NodeId) -> bool:
        return node not in self._passed_over and self._audience.may_keep(node, self.replica.title)

    def register(self) -> bool:
        """Update this node's entry in the directory. Returns ``False`` if the write fails."""
        if self._audience.fixed(self.stream) is not None:
            return True
        if self._is_complete and not self.replica.doc.clock:
            self.replica.writer.keep_name()  # or the next start would take an empty space for a lost one
        before = self.entries.get(self._me)
        is_decided = not self._network.joining.awaits("directory") and not self.is_stopping
        is_keeper = self.is_keeper if is_decided else before is not None and before.is_keeper
        entry = HolderEntry(self.replicas, is_keeper, self._is_complete)
        self._directory.set_holder(self._me, self.stream, entry)
        if before is None:
            self._directory.seal()  # after a crash, frames without an entry would be taken for an ordinary space
        return self.entries.get(self._me) == entry

    # -- steps -------------------------------------------------------------------------------------------------------

    def wake(self, after_ns: int = 0) -> None:
        """Schedule a step for ``after_ns`` from now, unless one is due sooner."""
        at = self._env.mono() + after_ns
        if not self._is_closed and (self._timer is None or at < self._step_at):
            if self._timer is not None:
                self._timer.cancel()
            step = UpkeepCall(self._step).until(self._stay_left_s) if at == self._round_at else self._step
            self._timer = self._env.call_at(at, step)
            self._step_at = at

    def _stay_left_s(self) -> float:
        return next_of([(self.stays_until - self._env.mono()) / SECOND])

    def close(self) -> None:
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()

    def _step(self) -> None:
        self._timer = None
        now = self._env.mono()
        exchange = self.exchange

        # Choose the keepers, and check whether the fetch is complete.
        self.place()
        self.is_placed = not self._network.joining.awaits("directory") or self._audience.fixed(self.stream) is not None
        if not self.is_ready and not self._network.joining.awaits("directory") and not self.awaited():
            self.is_ready = True
            self._is_complete = True
            self.announcers()  # forgets those whose logs have arrived
            self.place()

        # Begin or cancel the hand-over.
        self._stay_for_rights(now)
        is_full = self._is_full(self._me)  # it can neither delete its copy nor change its entry, so it does not try
        if not self.is_stopping and (self.is_keeper or self.is_used or is_full or now < self.stays_until):
            self._leaving = None
        elif self._leaving is None:
            self.replica.writer.seal()
            heads = {origin: log.head.seq for origin, log in self.replica.logs.items()}
            self._leaving = _Leaving(exchange.number, heads)
            exchange.compare(self.keepers or self.stopping(has_disk=True))

        # Ask the other holders: often while something is awaited, and otherwise one keeper in each round.
        is_registered = self.register()
        is_waiting = not (is_registered or is_full) or self.is_leaving or not self.is_ready or not self.is_placed
        is_waiting &= not self.is_excluded
        if not is_waiting:
            self._polled_at = now
        elif now - self._polled_at >= 2 * BUSY_NS:
            self._polled_at = now
            keepers = self.keepers or self.stopping(has_disk=True)
            exchange.compare(keepers if self.is_ready else [*keepers, *self.awaited()])
        if now >= self._round_at:
            self._round_at = now + int(ROUND_NS * self._rng.uniform(0.8, 1.2))
            if others := [node for node in self.keepers if node != self._me]:
                exchange.compare([self._rng.choice(others)])
        exchange.step(lambda node: self.replicas if node in self.keepers else 0, is_leaving=self.is_leaving)
        self.wake(BUSY_NS if is_waiting or exchange.is_busy else self._round_at - now)
        if now < self.stays_until:
            self.wake(self.stays_until - now)
        self._on_step(self)

    def _stay_for_rights(self, now: int) -> None:
        """Keep a copy that has rights in bounded counters. They belong to its log, which would end with the copy."""
        if self.is_open or (self.is_keeper and self.is_placed):
            self.is_given_up = False
        if self.may_delete and not self.is_given_up and self.replica.doc.held_counters():
            self.stays_until = now + RIGHTS_NS

    # -- fetching and handing over -----------------------------------------------------------------------------------

    def use(self) -> None:
        """Cancel any hand-over and fetch again, because the program or a command is about to use the space."""
        if not self.is_used:
            self.is_ready = False
            self._leaving = None
            self.replica.writer.is_suspended = False
            self.exchange.start_over()
            self.wake()

    def stop(self) -> None:
        """Prepare for the stop of the node. It hands over what it has now, so later writes are refused."""
        self.is_stopping = True
        # The mesh's own spaces stay writable, also in a private namespace: a quota is handed over by writing to one.
        self.replica.writer.is_stopping = may_be_partial(self.stream) and not is_own_space(self.replica.title)
        self.replica.writer.seal()

    def awaited(self) -> list[NodeId]:
        """Return the members without which the copy is not complete."""
        if not self._is_complete and (announcers := self._network.announcers(DIRECTORY, self._quorum.may_deliver)):
            return announcers  # the missing part of the directory may list holders
        partners = self.exchange.partners
        if behind := [node for node, partner in partners.items() if not self.exchange.has_fetched(partner)]:
            return behind
        answers = (partner.answer for partner in partners.values())
        if self._is_complete or any(answer is not None and answer.is_complete for answer in answers):
            return []
        sources = [node for node, entry in self.entries.items() if entry.is_complete and node != self._me]
        return [node for node in sources if not self._quorum.why_gone(node)]

    def announcers(self) -> list[NodeId]:
        """Return the holders, online or not, that announced more during the first fetch than has arrived.

        Only the program waits for them. A new keeper must not, or the loss of one holder would stop all hand-overs.
        """
        self._announced = {
            node: seqs
            for node, seqs in self._announced.items()
            if self._quorum.may_deliver(node) and any(starmap(self.exchange.lacks, seqs.items()))
        }
        return sorted(self._announced)

    def _note_announced(self, peer: NodeId, logs: Mapping[Origin, Position]) -> None:
        """Remember what ``peer`` had at its first answer."""
        first = self._announced.get(peer)
        if first is not None:
            # The positions never rise, so the wait ends even in a busy space. They fall if the holder has lost data.
            self._announced[peer] = {
                origin: min(seq, logs[origin].seq) for origin, seq in first.items() if origin in logs
            }
        elif not self._is_complete:
            self._announced[peer] = {origin: position.seq for origin, position in logs.items()}

    def confirmed(self) -> list[NodeId]:
        """Return the other keepers that have all that this node has to hand over."""
        if self._leaving is None:
            return []
        logs = self.replica.logs
        own = self.replica.state.own
        seqs = {origin: min(seq, logs[origin].head.seq) for origin, seq in self._leaving.seqs.items() if origin in logs}
        if not self.is_stopping:
            seqs[own.slot.origin] = self.replica.doc.clock.get(own.actor, 0)
        confirmed = []
        for node, partner in self.exchange.partners.items():
            answer = partner.answer
            if node not in self.keepers or node not in self.entries or answer is None:
                continue
            # An answer from before this hand-over does not count: that keeper may have left since, relying on us.
            if answer.number <= self._leaving.number or not answer.is_keeper:
                continue
            if self._is_complete and not answer.is_complete:
                continue
            if all(self._has_saved(partner, origin, seq) for origin, seq in seqs.items()):
                confirmed.append(node)
        return confirmed

    def _has_saved(self, partner: Partner, origin: Origin, seq: int) -> bool:
        if origin in partner.logs:
            return partner.logs[origin].saved >= seq
        return not seq or self._is_pruned_by(partner, origin)

    def _is_pruned_by(self, partner: Partner, origin: Origin) -> bool:
        """Whether ``partner`` omits a log from its answer because it has pruned it, and not because it lacks it.

        A finished log is closed by an operation in another log, which depends on all of it. So a partner that has saved
        all unfinished logs has the content of this one too.
        """
        state = self.replica.state
        if not state.is_finished(str(origin)) or state.doc.clock.get(state.own.actor) > state.own.head.seq:
            return False
        others = {other: log.head.seq for other, log in state.logs.items() if not state.is_finished(log.actor)}
        return all(self._has_saved(partner, other, seq) for other, seq in others.items())

    def unconfirmed(self) -> list[NodeId]:
        """Return the other keepers that stay, and have not confirmed the hand-over yet."""
        confirmed = self.confirmed()
        members = map(self._network.table.get, self.keepers)
        staying = [member.record.node for member in members if member is not None and not member.record.status]
        return [node for node in staying if node != self._me and node not in confirmed]

    def stopping(self, *, has_disk: bool) -> list[NodeId]:
        """Return the other holders that are stopping and still online: those with a disk, or those without."""
        members = map(self._network.table.get, self._online)
        records = (member.record for member in members if member is not None and member.state.is_present)
        return [record.node for record in records if record.status == "stopping" and record.durable == has_disk]

    @property
    def is_in_memory_only(self) -> bool:
        """Whether this copy has writes that are not known to be on any disk."""
        return not self.has_disk and any(
            log.head.seq > self._stored.get(origin, 0) and not self._quorum.has_disk(origin.node)
            for origin, log in self.replica.logs.items()
        )

    @property
    def awaits_last_writes(self) -> bool:
        """Whether all keepers stop, and holders without a disk may still give their writes to those with one."""
        if self.keepers:
            return False
        if self.has_disk:
            return bool(self.stopping(has_disk=False))
        return self.is_in_memory_only and bool(self.stopping(has_disk=True))

    @property
    def may_delete(self) -> bool:
        """Whether the copy is no longer needed, and nothing of it is still on its way to the disk."""
        replica = self.replica
        if not self.is_leaving or self.is_stopping or len(self.confirmed()) < self.replicas:
            return False
        is_idle = replica.state.may_replace_base and replica.services.sweeper.is_idle
        return is_idle and replica.writer.open_transaction is None

    # -- changes -----------------------------------------------------------------------------------------------------

    def on_compare(self, peer: NodeId, compare: Compare) -> None:
        base = self.replica.state.base
        may_need_peer = bool(base.holes) and peer not in base.lacking_alike  # it may have the data that was lost here
        is_keeper = self.is_keeper and not self.is_leaving and not may_need_peer
        self.exchange.answer(peer, compare, is_keeper=is_keeper, is_complete=self._is_complete)
        if self.exchange.is_busy:
            self.wake()

    def on_answer(self, peer: NodeId, answer: Holds) -> None:
        self.exchange.on_answer(peer, answer)
        partner = self.exchange.partners.get(peer)
        if partner is not None and partner.answer is answer:
            self._note_announced(peer, partner.logs)
        if partner is not None and not self.has_disk and self._quorum.has_disk(peer):
            for origin, position in partner.logs.items():
                self._stored[origin] = max(self._stored.get(origin, 0), position.saved)
        self.wake()

    def on_held(self, held: Held) -> None:
        """Push a new frame. Its writer sends it to all partners, and keepers forward it to the other holders."""
        exchange = self.exchange
        keepers = self.keepers
        writer = held.slot.origin.node
        if exchange.on_held(held):
            self.wake()
        if held.source is None:
            exchange.push(held, exchange.partners)
        elif self._me in keepers and not (held.source == writer and writer in keepers):
            others = [node for node in exchange.partners if node not in (*keepers, writer, held.source)]
            exchange.push(held, [node for node in others if keeper_of(node, keepers) == self._me])
        if exchange.is_busy:
            self.wake(GATHER_NS)

"""``space.confirm()``: asks other members whether a write is on their disk."""

import asyncio
from collections.abc import Callable, Container, Iterable

from gossamer.mesh.base.errors import MeshError, NotConfirmed
from gossamer.mesh.base.messages import ConfirmAsk
from gossamer.mesh.protocol.effects import Slot
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.members.majority import shortfall
from gossamer.mesh.state.members.quorum import Quorum, needed
from gossamer.mesh.state.members.reports import Reports
from gossamer.mesh.state.replica.model.log import Log
from gossamer.transport.backoff import pause_after
from gossamer.transport.base import SECOND, Timer
from gossamer.transport.identity import NodeId, Origin
from gossamer.transport.tasks import resolve_if_pending

ASKS_MAX = 4096  # requests that wait for a commit here; beyond that the oldest is dropped
AGAIN_S = 0.5  # a member without a link is asked again after this time, since a relay may drop the request
AGAIN_MAX_S = 4.0


class _Confirm:
    """One waiting call of ``confirm``."""

    __slots__ = ("again", "disks", "level", "rounds", "seq", "slot", "timer", "verdict")

    def __init__(self, slot: Slot, seq: int, level: str, disks: int, verdict: asyncio.Future[bool]) -> None:
        self.slot = slot
        self.seq = seq
        self.level = level
        self.disks = disks  # the number of machines that must have the writes on disk
        self.verdict = verdict
        self.timer: Timer | None = None  # for the deadline
        self.again: Timer | None = None  # for the next round of requests
        self.rounds = 0

    def give_up(self) -> None:
        """Fail the call, because its deadline has passed or the node stops."""
        resolve_if_pending(self.verdict, False)


class Confirmations:
    """Sends this node's requests for confirmation, and answers those of other members.

    A linked member is asked once, and answers after its commit. Other members are asked through relays, and again while
    they are silent. The first round asks only 1.5 times as many of them as the level needs, to save messages.
    """

    def __init__(
        self,
        services: Services,
        quorum: Quorum,
        reports: Reports,
        is_limited: Callable[[str], bool],
        is_placed: Callable[[str], bool],
        disks: Callable[[str], list[NodeId]],
    ) -> None:
        self._services = services
        self._quorum = quorum
        self._reports = reports
        self._counted = reports.counted
        self._is_limited = is_limited  # whether only some members hold a stream
        self._is_placed = is_placed  # whether the holders of a stream are known well enough to count them
        self._disks = disks  # the holders of a partial space that have a disk
        self._rng = services.env.rng("confirm")
        self._links: dict[NodeId, None] = {}
        # Requests of others that wait for a commit: the sequence number, by log, and by sender and request number.
        self._asks: dict[Slot, dict[tuple[NodeId, int], int]] = {}
        self.awaited: Container[Slot] = self._asks  # the logs of those requests
        self._asks_count = 0
        self._confirms: dict[int, _Confirm] = {}  # this node's requests, by number
        self._last_number = 0

    # -- others ask --------------------------------------------------------------------------------------------------

    def fill(self) -> tuple[int, int]:
        """Return the number of requests that wait for a commit, and its limit."""
        return self._asks_count, ASKS_MAX

    def on_ask(self, peer: NodeId, ask: ConfirmAsk, log: Log | None) -> None:
        """Answer ``peer`` as soon as the writes are on this disk. ``log`` is ``None`` if none of it has arrived."""
        slot = Slot(ask.stream, Origin(ask.origin))
        if log is not None and log.saved.seq >= ask.seq:
            self._reports.send(peer, [log], ask.number)
            return
        if self._asks_count >= ASKS_MAX:
            oldest = next(iter(self._asks))
            self._drop(oldest, next(iter(self._asks[oldest])))
        asks = self._asks.setdefault(slot, {})
        if (peer, ask.number) not in asks:
            self._asks_count += 1
        asks[peer, ask.number] = ask.seq
        self._services.journal.hasten()

    def _drop(self, slot: Slot, key: tuple[NodeId, int]) -> None:
        del self._asks[slot][key]
        self._asks_count -= 1
        if not self._asks[slot]:
            del self._asks[slot]

    def on_durable(self, logs: Iterable[Log]) -> None:
        """Answer the requests that a commit to ``logs`` has satisfied."""
        if not self._asks:
            return
        for log in logs:
            for (peer, number), seq in list(self._asks.get(log.slot, {}).items()):
                if log.saved.seq >= seq:
                    self._drop(log.slot, (peer, number))
                    self._reports.send(peer, [log], number)

    # -- links and members -------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        """Send all waiting requests over the new link to ``peer``."""
        self._links[peer] = None
        for number, confirm in self._confirms.items():
            self._ask(peer, number, confirm)

    def unlinked(self, peer: NodeId) -> None:
        """Forget the requests of ``peer``, whose link has ended. It asks again by another route."""
        self._links.pop(peer, None)
        for slot, asks in list(self._asks.items()):
            for asker, number in list(asks):
                if asker == peer:
                    self._drop(slot, (asker, number))

    def members(self, came: Iterable[NodeId]) -> None:
        """Ask the members that ``came`` online, and check all calls against the members that count now."""
        for node in came:
            for number, confirm in self._confirms.items():
                self._ask(node, number, confirm)
        self.settle()

    # -- this node asks ----------------------------------------------------------------------------------------------

    async def confirm(self, log: Log, level: str, deadline_ns: int, disks: int = 0) -> None:
        """Wait until ``level`` of the members, and ``disks`` machines, have all of ``log`` that is on this disk now.

        Raises ``NotConfirmed`` at the monotonic time ``deadline_ns``.
        """
        self._last_number += 1
        number = self._last_number
        confirm = _Confirm(log.slot, log.saved.seq, level, disks, asyncio.get_running_loop().create_future())
        self._confirms[number] = confirm
        try:
            self.settle()
            if not confirm.verdict.done():
                confirm.timer = self._services.env.call_at(deadline_ns, confirm.give_up)
                self._ask_first(number, confirm)
            if not await confirm.verdict:
                raise self._failure(confirm)
        finally:
            del self._confirms[number]
            for timer in (confirm.timer, confirm.again):
                if timer is not None:
                    timer.cancel()

    def is_reported(self, log: Log) -> bool:
        """Whether another member has reported all of ``log``."""
        return any(self._reports.has(node, log.slot, log.head.seq) for node in self._counted(log.slot.stream))

    def request_reports(self, log: Log) -> None:
        """Ask the neighbours, or the holders, to report once they have what this disk has of ``log``. Nothing waits."""
        self._last_number += 1
        stream = log.slot.stream
        peers = filter(self._quorum.is_present, self._counted(stream)) if self._is_limited(stream) else self._links
        for peer in [*peers]:
            self._send_ask(peer, ConfirmAsk(self._last_number, stream, log.slot.origin, log.saved.seq))

    def has_left_with(self, logs: list[Log]) -> bool:
        """Whether a member that has stopped cleanly has all of ``logs`` on its disk."""
        disks = self._quorum.stopped_disks()
        return any(all(self._reports.has(node, log.slot, log.saved.seq) for log in logs) for node in disks)

    def awaited_disks(self) -> list[NodeId]:
        """Return the absent members with a disk, of which a guest must reach one before it confirms.

        The list is empty if this node is not a guest, or if a member with a disk is present.
        """
        return self._quorum.missed_disks() if self._is_guest else []

    @property
    def _is_guest(self) -> bool:
        """Whether this node has no disk and has ``alone=False``, as a short-lived script may."""
        return not (self._services.has_disk or self._services.network.joining.may_be_alone)

    def failure_alone(self, space: str, level: str, *, is_syncing: bool = False) -> NotConfirmed:
        """Return the error for a node that cannot assume that the members it reaches are the whole mesh."""
        return NotConfirmed(
            space,
            level,
            needed=2,
            having=[self._services.identity.id],
            missing=self.awaited_disks(),
            name_of=self._quorum.name_of,
            is_alone=not self._services.network.joining.describe_expiry(),
            is_syncing=is_syncing,
            has_disk=self._services.has_disk,
            offline=self._offline(self.awaited_disks()),
        )

    def _offline(self, members: list[NodeId]) -> list[NodeId]:
        quorum = self._quorum
        return [
            node for node in members if quorum.counts(node) and quorum.has_disk(node) and not quorum.is_present(node)
        ]

    def _failure(self, confirm: _Confirm) -> NotConfirmed:
        """Return the error for the first condition that is not met: holders with a disk, members, or machines."""
        stream = confirm.slot.stream
        counted = self._disks(stream)
        having = self._having(confirm)
        lacking = self._lacking_disks(confirm, having)
        machines = None
        if lacking:
            having = [node for node in counted if node in having]
        else:
            counted = self._counted(stream)
            lacking = self._lacking_members(confirm, having)
        if not lacking:
            reached = len(self._machines(having))
            if reached < confirm.disks:
                counted = [*filter(self._quorum.has_disk, counted)]
                lacking = confirm.disks - reached
                machines = reached, confirm.disks
        required = len(having) + max(1, lacking)
        missing = [node for node in counted if node not in having]
        is_revoked = self._services.is_revoked or self._services.is_presumed_revoked()
        is_alone = not (self._services.network.table.others or self._services.network.joining.describe_expiry())
        title, _ = read_stream(stream)
        return NotConfirmed(
            title,
            confirm.level,
            required,
            having,
            missing,
            self._quorum.name_of,
            is_revoked=is_revoked,
            is_alone=is_alone,
            machines=machines,
            is_limited=self._is_limited(stream),
            offline=self._offline(missing),
            has_disk=self._services.has_disk,
        )

    def _ask_first(self, number: int, confirm: _Confirm) -> None:
        if self._is_limited(confirm.slot.stream):
            self._ask_again(number, confirm)
            return
        far = [node for node in self._quorum.counted() if node not in self._links and self._quorum.is_present(node)]
        for peer in self._links:
            self._ask(peer, number, confirm)
        by_level = needed(confirm.level, len(self._counted(confirm.slot.stream)))
        wanted = max(by_level, confirm.disks) - len(self._links)
        for node in self._rng.sample(far, min(len(far), max(0, wanted + (wanted + 1) // 2))):
            self._ask(node, number, confirm)
        self._arm(number, confirm)

    def _arm(self, number: int, confirm: _Confirm) -> None:
        confirm.rounds += 1
        pause_s = pause_after(confirm.rounds, AGAIN_S, AGAIN_MAX_S, self._services.env.rng("backoff"))
        when = self._services.env.mono() + int(pause_s * SECOND)
        confirm.again = self._services.env.call_at(when, lambda: self._ask_again(number, confirm))

    def _ask_again(self, number: int, confirm: _Confirm) -> None:
        """Ask the present members that have not confirmed, and schedule the next round.

        Linked members are skipped, since they were asked over their link. In a limited stream they are asked too,
        because its holders change.
        """
        is_limited = self._is_limited(confirm.slot.stream)
        for node in self._counted(confirm.slot.stream):
            is_far = (is_limited or node not in self._links) and self._quorum.is_present(node)
            if is_far and not self._reports.has(node, confirm.slot, confirm.seq):
                self._ask(node, number, confirm)
        self._arm(number, confirm)

    def _having(self, confirm: _Confirm) -> list[NodeId]:
        """Return this node, and the counted members that have the writes."""
        counted = self._counted(confirm.slot.stream)
        others = [node for node in counted if self._reports.has(node, confirm.slot, confirm.seq)]
        return [self._services.identity.id, *others]

    def _lacking(self, level: str, members: list[NodeId], having: list[NodeId]) -> int:
        """Return how many more of ``members`` must have the writes for ``level``."""
        reached = set(having).intersection(members)
        if level == "quorum":
            return shortfall(members, reached, self._quorum.votes)
        if level == "one":
            return 0 if reached - {self._services.identity.id} else 1
        return len(members) - len(reached)

    def _lacking_members(self, confirm: _Confirm, having: list[NodeId]) -> int:
        me = self._services.identity.id
        others = self._counted(confirm.slot.stream)
        lacking = self._lacking(confirm.level, [me, *others], having)
        if not self._is_guest:
            return lacking
        # Guests that run at the same time must not confirm each other, so the level must also be reached without the
        # other guests. The majority of all members is still needed, since other nodes rely on overlapping with it.
        table = self._services.network.table
        hosts = [node for node in others if (member := table.get(node)) is None or not member.record.is_guest]
        return max(lacking, self._lacking(confirm.level, [me, *hosts], having))

    def _lacking_disks(self, confirm: _Confirm, having: list[NodeId]) -> int:
        """In a partial space, the holders with a disk have to reach the level by themselves too."""
        disks = self._disks(confirm.slot.stream)
        if disks in ([], [self._services.identity.id]):
            return 0
        return self._lacking(confirm.level, disks, having)

    def _machines(self, having: list[NodeId]) -> set[str]:
        """Return the machines on which one of these members has a disk."""
        members = filter(None, map(self._services.network.table.get, having))
        return {member.record.machine for member in members if member.record.durable}

    def _is_confirmed(self, confirm: _Confirm) -> bool:
        having = self._having(confirm)
        if self._lacking_members(confirm, having) or self._lacking_disks(confirm, having):
            return False
        return not confirm.disks or len(self._machines(having)) >= confirm.disks

    def _ask(self, peer: NodeId, number: int, confirm: _Confirm) -> None:
        self._send_ask(peer, ConfirmAsk(number, confirm.slot.stream, confirm.slot.origin, confirm.seq))

    def _send_ask(self, peer: NodeId, ask: ConfirmAsk) -> None:
        if not self._is_limited(ask.stream):
            self._services.reach(peer, ask)
        elif peer in self._counted(ask.stream):
            self._services.network.post(peer, ask)

    def settle(self) -> None:
        """Complete the calls that are confirmed now. Call it after a report, and when the members change."""
        for confirm in self._confirms.values():
            is_open = not confirm.verdict.done() and self._is_placed(confirm.slot.stream)
            if is_open and self._is_confirmed(confirm):
                confirm.verdict.set_result(True)

    def end(self, stream: str, over: MeshError) -> None:
        """Fail the calls and forget the requests for ``stream``, which was dropped or closed."""
        for confirm in self._confirms.values():
            if confirm.slot.stream == stream and not confirm.verdict.done():
                confirm.verdict.set_exception(over)
        for slot in [slot for slot in self._asks if slot.stream == stream]:
            for key in list(self._asks[slot]):
                self._drop(slot, key)

    def close(self) -> None:
        for confirm in self._confirms.values():
            confirm.give_up()

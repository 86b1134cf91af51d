"""Anti-entropy: repairs what the broadcast has missed, by comparing logs with a neighbour and fetching the rest.

A node's version vector has the head of each of its logs. A node sends a digest of it on each new link, and to one
random neighbour in each round. If the digests differ, the two exchange the entries that have changed since their last
exchange (request skipping, as in ssb-ebt). Each then requests what it lacks, from one neighbour for each log.

Equal sequence numbers with different hashes mean that an origin has signed two histories. The neighbour's last frame is
then requested, so that ``mesh/state`` has both frames and can prove the fork. If the neighbour is ahead on the other
branch, ``mesh/state`` notices that its next frame does not fit the hash chain.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from random import Random
from typing import TypeAlias, assert_never, cast, get_args

from gossamer.mesh.base.messages import Digest, Have, Vector, Want
from gossamer.mesh.protocol.effects import (
    Arriving,
    CancelTimer,
    Effect,
    Emit,
    Forked,
    Held,
    Leave,
    LinkClosed,
    LinkUp,
    LoopLate,
    Received,
    Send,
    SetTimer,
    Slot,
    Started,
    TimerFired,
    slot_of,
)  # fmt: skip
from gossamer.mesh.protocol.facts import Dropped
from gossamer.mesh.protocol.logs import Logs
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.identity import NodeId

Event: TypeAlias = Started | LinkUp | LinkClosed | Received | Arriving | LoopLate | Held | Forked | TimerFired | Leave

ROUND = ("repair", "round")  # the timer that sends a digest to a random neighbour
SWEEP = ("repair", "sweep")  # the timer that checks the open requests for timeouts
SCAN_MAX = 1024  # queued logs that one event examines, which bounds the work that a hostile vector can cause


@dataclass(frozen=True, slots=True, kw_only=True)
class AntiEntropyConfig:
    """Settings of anti-entropy: peers compare their logs, and fetch the frames that they lack."""

    # Seconds between comparisons. One costs 16 bytes if nothing changed. The default is an estimate.
    round_s: float = 5.0
    # Logs that are listed in one message. The default makes about 100 KiB, which does not delay probes for long.
    entries_max: int = 1024
    # Logs that are requested from one peer at a time. Further requests wait on this node.
    asks_max: int = 256
    # Round-trip times without any data from a peer, after which another peer is asked. The default is an estimate.
    patience_rtts: int = 10
    # The shortest such timeout, in milliseconds. A busy peer has to read its disk first.
    patience_floor_ms: int = 500
    # How often the timeout doubles if no other peer has the frames. With the defaults it is 0.5, 1, 2, 4, then 8 s.
    patience_doublings_max: int = 4
    # Milliseconds between checks for requests that have timed out.
    sweep_ms: int = 250
    # Logs that one peer may report as missing on this node. Further ones are reported as `Dropped`, and learned later.
    claims_max: int = 8192
    # Suspected forks of logs that are remembered, so that each is investigated once.
    forks_max: int = 1024

    def __post_init__(self) -> None:
        if self.round_s <= 0 or self.sweep_ms <= 0 or min(self.entries_max, self.asks_max, self.claims_max) < 1:
            raise ValueError(f"intervals and limits must be positive, got {self}")


Message: TypeAlias = Digest | Vector


class AntiEntropy:
    """Compares vectors and fetches what is missing. It also retries the grafts of the broadcast that time out."""

    handles = get_args(Message)

    def __init__(
        self, config: AntiEntropyConfig, logs: Logs, rng: Random, *, rtt_ns: Callable[[NodeId], int]
    ) -> None:  # fmt: skip
        self._config = config
        self._logs = logs
        self._rng = rng
        self._rtt_ns = rtt_ns
        self._sent_version: dict[NodeId, int] = {}  # the ``Logs.version`` that each neighbour has received
        # By neighbour: how often its digest differed although this node had no new entry to send.
        self._unequal: dict[NodeId, int] = {}
        self._progress: dict[NodeId, int] = {}  # by neighbour: when requested frames last arrived from it
        self.queue: dict[Slot, int] = {}  # the logs to request, each with its number of failed attempts
        self._forks: dict[tuple[NodeId, Slot], bytes] = {}  # the conflicting hashes that were investigated
        self._sweeping = False  # whether the timer ``SWEEP`` is set
        self._started = False

    def explain(self) -> dict[str, object]:
        """Return the numbers of held, missing and requested logs."""
        return {
            "logs": len(self._logs.heads),
            "lacking": len(self._logs.lacking),
            "asked": {str(peer): count for peer, count in sorted(self._logs.loads.items()) if count},
            "queued": len(self.queue),
        }

    def handle(self, event: Event, now: int) -> list[Effect]:
        match event:
            case Held():
                if event.slot in self.queue and event.slot not in self._logs.lacking:
                    del self.queue[event.slot]
                return self._pump(now) if self.queue else []
            case Received():
                if event.peer not in self._sent_version:
                    return []
                return self._on_message(event.peer, cast(Message, event.message), now)
            case Started():
                if self._started:
                    return []
                self._started = True
                return [SetTimer(ROUND, self._until_round())]
            case LinkUp(peer):
                self._sent_version[peer] = self._unequal[peer] = 0
                return [Send(peer, Digest(self._logs.digest(), ask=False))]
            case LinkClosed(peer):
                for table in (self._sent_version, self._unequal, self._progress):
                    table.pop(peer, None)
                return self._requeue(now)
            case Arriving(peer):
                if peer in self._sent_version:
                    self._progress[peer] = now
                return []
            case LoopLate():
                # The answers may be waiting in this node's own queues, so all timeouts begin again.
                self._progress.update(dict.fromkeys(self._sent_version, now))
                return []
            case Forked(origin):
                self.queue = {slot: tries for slot, tries in self.queue.items() if slot.origin != origin}
                return []
            case TimerFired(("repair", "round")):
                return self._round()
            case TimerFired(("repair", "sweep")):
                return self._sweep(now)
            case TimerFired():
                return []
            case Leave():
                self._sweeping = False
                return [CancelTimer(ROUND), CancelTimer(SWEEP)]
            case _:
                assert_never(event)

    # -- comparing ---------------------------------------------------------------------------------------------------

    def _until_round(self) -> int:
        return int(self._config.round_s * self._rng.uniform(0.8, 1.2) * SECOND)

    def _round(self) -> list[Effect]:
        out: list[Effect] = [SetTimer(ROUND, self._until_round())]
        if self._logs.overflowed:
            out.append(Emit(Dropped(DropReason.CLAIMS_MAX, self._logs.overflowed)))
            self._logs.overflowed = 0
        if self._sent_version:
            out.append(Send(self._rng.choice(list(self._sent_version)), Digest(self._logs.digest(), ask=False)))
        return out

    def _on_message(self, peer: NodeId, message: Message, now: int) -> list[Effect]:
        match message:
            case Digest(digest, ask):
                if digest == self._logs.digest():
                    self._sent_version[peer] = self._logs.version
                    self._unequal[peer] = 0
                    self._logs.agreed(peer)
                    return [Send(peer, Digest(digest, ask=False))] if ask else []
                return self._answer(peer)
            case Vector(entries):
                out = self._on_vector(peer, entries, now)
                if message.whole:
                    self._logs.listed(peer)
                return out
            case _:
                assert_never(message)

    def _answer(self, peer: NodeId) -> list[Effect]:
        """Answer a digest that differs with the entries that have changed."""
        if self._sent_version[peer] == self._logs.version:
            self._unequal[peer] += 1
            if self._unequal[peer] > 1:
                # The changes alone have not settled it, perhaps because the peer dropped some. Send the whole vector.
                self._sent_version[peer] = self._unequal[peer] = 0
        # Even an empty vector makes the peer reply with its own changes.
        return self._send_changes(peer) or [Send(peer, Vector([], whole=False))]

    def _send_changes(self, peer: NodeId) -> list[Effect]:
        """Send the entries that ``peer`` has not received and is not known to hold."""
        sent_version = self._sent_version[peer]
        self._sent_version[peer] = self._logs.version
        entries = [
            self._logs.have(slot)
            for slot in self._logs.changed_since(sent_version)
            if sent_version == 0 or self._logs.knows(peer, slot) < self._logs.heads[slot].seq
        ]
        size = self._config.entries_max
        whole = sent_version == 0 and len(entries) <= size
        return [Send(peer, Vector(entries[at : at + size], whole=whole)) for at in range(0, len(entries), size)]

    def _on_vector(self, peer: NodeId, entries: list[Have], now: int) -> list[Effect]:
        """Request the logs in which ``peer`` is ahead, check for forks, and reply with this node's changes."""
        out: list[Effect] = []
        for entry in entries:
            slot = slot_of(entry.stream, entry.origin)
            if 0 < entry.seq <= self._logs.pruned_end(slot):
                continue  # this node has pruned the log: it has these writes, but no hash to compare
            head = self._logs.head(slot)
            if self._logs.claim(peer, slot, entry.seq):
                if slot not in self._logs.asked:
                    self.queue.setdefault(slot, 0)
            elif entry.seq == head.seq > 0 and entry.head != head.hash and slot.origin not in self._logs.forked:
                out += self._ask_fork(peer, slot, head.seq, entry.head)
        return out + self._pump(now) + self._send_changes(peer)

    def _ask_fork(self, peer: NodeId, slot: Slot, seq: int, other: bytes) -> list[Effect]:
        """Request the peer's version of the frame that ends at ``seq``, once for each conflicting hash."""
        if self._forks.get((peer, slot)) == other:
            return []
        if len(self._forks) >= self._config.forks_max:
            del self._forks[next(iter(self._forks))]
        self._forks[peer, slot] = other
        return [Send(peer, Want(slot.stream, slot.origin, seq - 1))]

    # -- fetching ----------------------------------------------------------------------------------------------------

    def _pump(self, now: int) -> list[Effect]:
        """Request the queued logs, each from the neighbour that holds it and has the fewest open requests."""
        out: list[Effect] = []
        for slot in list(islice(self.queue, SCAN_MAX)):
            if self._are_all_busy():
                break  # each log that arrives calls this again, and must not examine all that still wait
            tries = self.queue.pop(slot)
            if slot in self._logs.asked:
                continue
            holders = dict(self._logs.holders(slot))
            if not holders:
                continue
            # A retry takes the first holder, because ``_sweep`` has moved the peer that timed out to the end. If it
            # chose by load, that peer would look idle and be asked for ever.
            peer = next(iter(holders))
            if not tries:
                peer = min(holders, key=lambda holder: self._logs.loads.get(holder, 0))
            if self._logs.loads.get(peer, 0) >= self._config.asks_max:
                self.queue[slot] = tries  # at the end, so that it does not block requests to other peers
                continue
            self._logs.ask(peer, slot, holders[peer], now, tries)
            out.append(Send(peer, Want(slot.stream, slot.origin, self._logs.head(slot).seq)))
        return out + self.schedule_sweep()

    def _are_all_busy(self) -> bool:
        """Whether there are neighbours, and none of them can be sent another request."""
        loads = [self._logs.loads.get(peer, 0) for peer in self._sent_version]
        return min(loads, default=0) >= self._config.asks_max

    def schedule_sweep(self) -> list[Effect]:
        """Set the timer that checks for timeouts, if any log is missing or requested."""
        if self._sweeping or not (self._logs.lacking or self._logs.asked):
            return []
        self._sweeping = True
        # A sweep visits every missing log. A peer can invent thousands, so sweeps get rarer as their number grows.
        slowdown = 1 + len(self._logs.lacking) // SCAN_MAX
        return [SetTimer(SWEEP, self._config.sweep_ms * slowdown * MILLISECOND)]

    def _timeout_ns(self, peer: NodeId, tries: int) -> int:
        base = max(self._config.patience_floor_ms * MILLISECOND, self._config.patience_rtts * self._rtt_ns(peer))
        return base << min(tries, self._config.patience_doublings_max)

    def _sweep(self, now: int) -> list[Effect]:
        """Cancel the requests that have timed out, and request all missing logs that have no open request."""
        self._sweeping = False
        for slot, ask in [*self._logs.asked.items()]:
            # A peer that is serving other requests of this node is busy, and has not failed.
            since = max(ask.asked_ns, self._progress.get(ask.peer, 0))
            if now - since <= self._timeout_ns(ask.peer, ask.tries):
                continue
            self._logs.unask(slot)
            claims = self._logs.lacking.get(slot)
            if claims and ask.peer in claims:
                claims[ask.peer] = claims.pop(ask.peer)  # the other holders are tried first
            self.queue[slot] = ask.tries + 1
        return self._requeue(now)

    def _requeue(self, now: int) -> list[Effect]:
        for slot in self._logs.lacking:
            if slot not in self._logs.asked:
                self.queue.setdefault(slot, 0)
        return self._pump(now)

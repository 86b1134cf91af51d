"""The simulated network: which machines reach each other, with which delay, and what happened to each packet.

Each direction between two machines is a ``Path`` with its own random numbers, so traffic on one path does not change
the delays on another. ``stream.py`` builds TCP connections on paths.

Datagrams draw their delays from their sender instead. Otherwise each multicast would create a path to every machine,
which makes a million paths for a thousand nodes.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any, Final, Protocol

from gossamer.sim.base.faults import Bandwidth, Duplicates, Fault, Firewall, Partition, Rule
from gossamer.sim.base.seed import Seed, Source, chance, exponentials
from gossamer.sim.base.trace import Trace, mark
from gossamer.sim.loop.loop import SimLoop
from gossamer.sim.machine.machine import Machine, Process

LOOPBACK_NS: Final = 50_000
DROPPED: Final = -1  # this and ``HELD`` are returned by ``Path.judge`` instead of a delay
HELD: Final = -2
WAVES: Final = 16  # a multicast to at least twice as many machines arrives in this many batches
WAVE_NS: Final = 250_000  # batches arrive at multiples of this, so that a machine reads many datagrams at a time
Tally = dict[str, int]  # counts of packets, by outcome
type Recipient = tuple[Machine, Callable[[], None]]  # a machine, and the function that delivers a datagram there


class GroupMember(Protocol):
    """A discovery that has joined a multicast group. Each group has its own types of sender and message."""

    process: Process

    def on_datagram(self, sender: Any, message: Any, /) -> None: ...


class HeldFlow(Protocol):
    """One direction of a connection, which waits for a rule to be removed."""

    def wake(self) -> None: ...


class Path:
    """One direction between two machines. It applies the network's rules to each packet."""

    __slots__ = (
        "_partitions",
        "_rules",
        "_scope",
        "_streams",
        "_version",
        "bytes",
        "delays",
        "dials",
        "frames",
        "limit",
        "name",
        "network",
        "receiver",
        "sender",
        "source",
    )

    def __init__(self, network: Network, sender: Machine, receiver: Machine, scope: str = "net") -> None:
        self._scope = scope  # paths of different scopes draw different numbers
        self.network = network
        self.sender = sender
        self.receiver = receiver
        self.name = f"{sender.name}>{receiver.name}"
        self.delays = exponentials(LOOPBACK_NS, 0) if sender is receiver else network.delays
        self.source = network.seed.source(f"{scope}/{self.name}")
        self.dials = 0  # connections opened so far, which numbers them in the trace
        self.frames = 0  # sent on connections
        self.bytes = 0  # total size of those frames
        self._version = -1  # ``network.version`` at the last call of ``_select_rules``
        self._rules: list[Rule] = []  # the rules that cover this path
        self._partitions: list[Rule] = []  # those among them that may sever it
        self.limit: Bandwidth | None = None  # the lowest bandwidth among them
        self._streams: dict[Rule, Random] = {}  # each rule's random numbers for this path

    def _select_rules(self) -> None:
        self._version = self.network.version
        sender = self.sender.name
        receiver = self.receiver.name
        self._rules = [rule for rule in self.network.rules if rule.covers(sender, receiver)]
        self._partitions = [rule for rule in self._rules if type(rule).severs is not Rule.severs]
        limits = [rule for rule in self._rules if isinstance(rule, Bandwidth)]
        self.limit = min(limits, key=lambda rule: rule.bytes_per_s, default=None)

    def _stream(self, rule: Rule) -> Random:
        found = self._streams.get(rule)
        if found is None:
            found = self._streams[rule] = self.network.seed.stream(f"{self._scope}/{self.name}/{rule.key}")
        return found

    def severed(self) -> bool:
        """Whether nothing can arrive now: a partition, or a receiver without power.

        A partition that causes the answer is counted as having fired.
        """
        if not self.receiver.powered:
            return True
        if self.sender is self.receiver:
            return False
        if self._version != self.network.version:
            self._select_rules()
        for rule in self._partitions:
            if rule.severs(self.sender.name, self.receiver.name):
                rule.fire()
                return True
        return False

    def judge(self, size: int, tally: Tally, source: Source | None = None) -> int:
        """Return the delay in ns of a packet that leaves now, or ``DROPPED``, or ``HELD``.

        The base delay is drawn from ``source``, by default the path's own.
        """
        delay = (source or self.source).pick(self.delays)
        if self.sender is self.receiver:
            return delay
        if not self.receiver.powered:
            tally["cut"] += 1
            return DROPPED
        if self._version != self.network.version:
            self._select_rules()
        for rule in self._rules:
            verdict = rule.judge(size, self._stream(rule))
            if verdict.drop:
                rule.fire()
                tally["cut" if isinstance(rule, Partition) else "lost"] += 1
                return DROPPED
            if verdict.hold:
                rule.fire()
                tally["held"] += 1
                return HELD
            if verdict.after:
                rule.fire()
                tally["delayed"] += 1
                delay += verdict.after
        return delay

    def repeats(self) -> bool:
        """Draw whether the datagram that was just judged is duplicated."""
        found = False
        for rule in self._rules:
            if isinstance(rule, Duplicates) and chance(self._stream(rule), rule.probability):
                rule.fire()
                found = True
        return found


class Network:
    """The simulated network between all machines. ``frames`` and ``datagrams`` count packets by their outcome.

    Internal: ``delays``, ``machines``, ``rules``, ``version``, ``holding``, ``segment``, ``responders``, ``blocked``,
    ``overhear``, ``path``, ``add``, ``drop``, ``datagram``, ``multicast``, ``is_firewalled``, ``process_ended``,
    ``on_process_end``.
    """

    def __init__(self, loop: SimLoop, seed: Seed, trace: Trace, least_ns: int, mean_ns: int) -> None:
        if min(least_ns, mean_ns) < 0:
            raise ValueError("delays must not be negative")
        self.loop = loop
        self.seed = seed
        self.trace = trace
        self.delays = exponentials(least_ns, mean_ns)  # of a packet that meets no rule
        self.machines: dict[str, Machine] = {}  # by address
        self.rules: list[Rule] = []
        self.version = 0  # rises with each change of ``rules``
        self.frames: Tally = dict.fromkeys(("sent", "delivered", "delayed", "lost", "cut", "held", "bytes"), 0)
        self.datagrams: Tally = dict.fromkeys(("sent", "delivered", "delayed", "lost", "cut", "held"), 0)
        self.holding: dict[HeldFlow, None] = {}  # the flows that a clog holds back
        self.segment: dict[GroupMember, None] = {}  # the group of multicast discovery
        self.responders: dict[GroupMember, None] = {}  # the multicast group of mDNS
        self.blocked: dict[str, Fault] = {}  # by the name of the discovery method that is filtered
        self.overhear: Callable[[str, bytes], None] | None = None  # gets each message's name in the trace and bytes
        self.on_process_end: list[Callable[[Machine, bool], None]] = []  # the flag is true for a power cut
        self._waves: dict[int, list[tuple[Machine, Sequence[Recipient], str]]] = {}  # by time of arrival
        self._held: list[Callable[[], None]] = []  # each sends a datagram that a rule has held back
        self._paths: dict[tuple[Machine, Machine], Path] = {}
        self._datagram_sources: dict[Machine, Source] = {}  # by sender

    def path(self, sender: Machine, receiver: Machine) -> Path:
        found = self._paths.get((sender, receiver))
        if found is None:
            found = self._paths[sender, receiver] = Path(self, sender, receiver)
        return found

    def add(self, rule: Rule) -> None:
        self.rules.append(rule)
        self.version += 1

    def drop(self, rule: Rule) -> None:
        """Remove a rule, and send all held packets again. A remaining rule may hold them once more."""
        self.rules.remove(rule)
        self.version += 1
        waiting = self.holding
        self.holding = {}
        held = self._held
        self._held = []
        for flow in waiting:
            flow.wake()
        for send in held:
            send()

    def is_firewalled(self, sender: Machine, receiver: Machine) -> bool:
        """Whether ``receiver`` drops a packet that is not mDNS, and belongs to no open connection."""
        for rule in self.rules:
            if isinstance(rule, Firewall) and rule.covers(sender.name, receiver.name):
                rule.fire()
                return True
        return False

    def datagram(
        self, sender: Machine, receiver: Machine, raw: bytes, deliver: Callable[[], None], name: str = ""
    ) -> None:
        """Send one datagram. It may be lost, duplicated, or overtaken by later ones.

        The trace has ``name`` instead of a checksum, if it is given.
        """
        self.datagrams["sent"] += 1
        text = f"{len(raw)} {name or mark(raw)}"
        self.trace.record(self.loop.now, f"{sender.name}>{receiver.name}", f"datagram {text}")
        self._send_datagram(sender, receiver, len(raw), text, deliver)
        if self.rules and self.path(sender, receiver).repeats():
            self._send_datagram(sender, receiver, len(raw), text, deliver)

    def multicast(self, kind: str, sender: Machine, recipients: Sequence[Recipient], raw: bytes) -> None:
        """Send a datagram of the discovery method ``kind`` to all recipients."""
        if len(recipients) >= 2 * WAVES and not self.rules and kind not in self.blocked:
            self._multicast_in_waves(sender, recipients, raw)
            return
        for receiver, deliver in recipients:
            fault = self.blocked.get(kind)
            if fault is not None and sender is not receiver:
                fault.fire()
                self.datagrams["cut"] += 1
            elif kind != "mdns" and self.is_firewalled(sender, receiver):
                self.datagrams["cut"] += 1
            else:
                self.datagram(sender, receiver, raw, deliver)

    def _multicast_in_waves(self, sender: Machine, recipients: Sequence[Recipient], raw: bytes) -> None:
        """Send to a large group in a few batches, which saves an event and a line of the trace for each recipient."""
        self.datagrams["sent"] += len(recipients)
        text = f"{len(raw)} {mark(raw)}"
        self.trace.record(self.loop.now, f"{sender.name}>all", f"datagram {text}")
        source = self._datagram_source(sender)
        for first in range(WAVES):
            when = (self.loop.now + source.pick(self.delays)) // WAVE_NS * WAVE_NS + WAVE_NS
            if when not in self._waves:
                self.loop.at(when, partial(self._waves_arrive, source), source)
            self._waves.setdefault(when, []).append((sender, recipients[first::WAVES], f"{text} wave {first}"))

    def _waves_arrive(self, source: Source) -> None:
        """Deliver the due datagrams machine by machine, so that a node's data stays in the CPU cache."""
        arrived: defaultdict[Machine, list[Callable[[], None]]] = defaultdict(list)
        for sender, recipients, text in self._waves.pop(self.loop.now):
            self.trace.record(self.loop.now, f"{sender.name}>all", f"heard {text}")
            for receiver, deliver in recipients:
                is_severed = self.path(sender, receiver).severed() if self.rules else not receiver.powered
                if is_severed:
                    self.datagrams["cut"] += 1
                else:
                    arrived[receiver].append(deliver)
        # Each machine gets a nanosecond of its own, since too many steps in one instant count as a livelock.
        for delay, datagrams in enumerate(arrived.values(), 1):
            self.datagrams["delivered"] += len(datagrams)
            self.loop.at(self.loop.now + delay, partial(_deliver, datagrams), source)

    def _datagram_source(self, sender: Machine) -> Source:
        source = self._datagram_sources.get(sender)
        if source is None:
            source = self._datagram_sources[sender] = self.seed.source(f"net/{sender.name}")
        return source

    def _send_datagram(
        self, sender: Machine, receiver: Machine, size: int, text: str, deliver: Callable[[], None]
    ) -> None:
        source = self._datagram_source(sender)
        if self.rules or sender is receiver:
            delay = self.path(sender, receiver).judge(size, self.datagrams, source)
        elif receiver.powered:
            delay = source.pick(self.delays)
        else:
            self.datagrams["cut"] += 1
            return
        if delay == HELD:
            self._held.append(partial(self._send_datagram, sender, receiver, size, text, deliver))
        elif delay >= 0:
            arrives = partial(self._datagram_arrives, sender, receiver, text, deliver)
            self.loop.at(self.loop.now + delay, arrives, source)

    def _datagram_arrives(self, sender: Machine, receiver: Machine, text: str, deliver: Callable[[], None]) -> None:
        is_severed = self.path(sender, receiver).severed() if self.rules else not receiver.powered
        if is_severed:
            self.datagrams["cut"] += 1
            return
        self.datagrams["delivered"] += 1
        self.trace.record(self.loop.now, f"{sender.name}>{receiver.name}", f"heard {text}")
        deliver()

    def process_ended(self, process: Process, power: bool) -> None:
        """Close the ports and connections of a process. If ``power`` was cut, its peers are not notified."""
        machine = process.machine
        for port in [port for port, listener in machine.listeners.items() if listener.process.leader is process]:
            del machine.listeners[port]
        for member in [member for member in self.segment if member.process.leader is process]:
            del self.segment[member]
        for responder in [responder for responder in self.responders if responder.process.leader is process]:
            del self.responders[responder]
        for conduit in list(process.conduits):
            conduit.abandon(power)
        process.conduits.clear()
        for callback in self.on_process_end:
            callback(machine, power)


def _deliver(datagrams: list[Callable[[], None]]) -> None:
    for deliver in datagrams:
        deliver()

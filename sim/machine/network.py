"""The simulated network: which machines reach each other, with which delay, and what happened to each packet.

Each directed pair of machines that have a connection is a ``Path`` with streams of chance and ties of its own. Streams
that behave as TCP does are in ``stream``; datagrams are just lost. Those draw from a stream of their sender: a question
to everybody would else make a path to everybody, and a thousand nodes have a million.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final, TypeAlias

from sim.base.faults import Bandwidth, Cut, Duplicates, Fault, Firewall, Rule
from sim.base.seed import Seed, Source, chance, exponentials
from sim.base.trace import Trace, mark
from sim.loop.loop import SimLoop
from sim.machine.machine import Machine, Process

if TYPE_CHECKING:
    from sim.machine.mdns import SimMdns
    from sim.machine.scout import SimScout
    from sim.machine.stream import Flow

LOOPBACK_NS: Final = 50_000
DROPPED: Final = -1
HELD: Final = -2
WAVES: Final = 16  # moments at which a multicast to at least twice as many arrives
WAVE_NS: Final = 250_000  # these are multiples of it, so that a machine reads many datagrams at a time
Tally = dict[str, int]
Listener: TypeAlias = tuple[Machine, Callable[[], None]]  # and what delivers a datagram there


class Path:
    """The way from one machine to another: its own streams of chance, its own ties."""

    __slots__ = (
        "_cuts",
        "_judges",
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
    )  # fmt: skip

    def __init__(self, network: Network, sender: Machine, receiver: Machine, scope: str = "net") -> None:
        self._scope = scope  # paths of different scopes draw different numbers
        self.network = network
        self.sender, self.receiver = sender, receiver
        self.name = f"{sender.name}>{receiver.name}"
        self.delays = exponentials(LOOPBACK_NS, 0) if sender is receiver else network.delays
        self.source = network.seed.source(f"{scope}/{self.name}")
        self.dials = 0
        self.frames = self.bytes = 0  # sent on connections
        self._version = -1
        self._judges: list[Rule] = []
        self._cuts: list[Rule] = []  # those that may sever it
        self._streams: dict[Rule, Random] = {}  # what each draws from here
        self.limit: Bandwidth | None = None  # the tightest one, as of the last packet that was judged

    def _look(self) -> None:
        """Rules came or went: which cover this path now, and which limit it."""
        self._version = self.network.version
        sender, receiver = self.sender.name, self.receiver.name
        self._judges = [rule for rule in self.network.rules if rule.covers(sender, receiver)]
        self._cuts = [rule for rule in self._judges if type(rule).severs is not Rule.severs]
        limits = [rule for rule in self._judges if isinstance(rule, Bandwidth)]
        self.limit = min(limits, key=lambda rule: rule.bytes_per_s, default=None)

    def _stream(self, rule: Rule) -> Random:
        found = self._streams.get(rule)
        if found is None:
            found = self._streams[rule] = self.network.seed.stream(f"{self._scope}/{self.name}/{rule.key}")
        return found

    def severed(self) -> bool:
        """Whether nothing can arrive now: a cut, or a receiver without power."""
        if not self.receiver.powered:
            return True
        if self.sender is self.receiver:
            return False
        if self._version != self.network.version:
            self._look()
        for rule in self._cuts:
            if rule.severs(self.sender.name, self.receiver.name):
                rule.fire()
                return True
        return False

    def judge(self, size: int, tally: Tally, source: Source | None = None) -> int:
        """Delay in ns of a packet that leaves now, or ``DROPPED``, or ``HELD``. ``source``: instead of the path's."""
        delay = (source or self.source).pick(self.delays)
        if self.sender is self.receiver:
            return delay
        if not self.receiver.powered:
            tally["cut"] += 1
            return DROPPED
        if self._version != self.network.version:
            self._look()
        for rule in self._judges:
            verdict = rule.judge(size, self._stream(rule))
            if verdict.drop:
                rule.fire()
                tally["cut" if isinstance(rule, Cut) else "lost"] += 1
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
        """Whether a datagram that leaves now arrives once more."""
        found = False
        for rule in self._judges:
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
            raise ValueError("delays are not negative")
        self.loop, self.seed, self.trace = loop, seed, trace
        self.delays = exponentials(least_ns, mean_ns)  # of a packet that meets no rule
        self.machines: dict[str, Machine] = {}
        self.rules: list[Rule] = []
        self.version = 0
        self.frames: Tally = dict.fromkeys(("sent", "delivered", "delayed", "lost", "cut", "held", "bytes"), 0)
        self.datagrams: Tally = dict.fromkeys(("sent", "delivered", "delayed", "lost", "cut", "held"), 0)
        self.holding: dict[Flow, None] = {}
        self.segment: dict[SimScout, None] = {}  # who listens to the scout's multicast group
        self.responders: dict[SimMdns, None] = {}  # who listens to that of mDNS
        self.blocked: dict[str, Fault] = {}  # kinds of discovery that no switch lets through, by name
        self.overhear: Callable[[str, bytes], None] | None = None  # each message's name in the trace, and its bytes
        self.on_process_end: list[Callable[[Machine, bool], None]] = []  # and whether the power was cut
        self._waves: dict[int, list[tuple[Machine, Sequence[Listener], str]]] = {}  # by when they arrive
        self._held: list[Callable[[], None]] = []
        self._paths: dict[tuple[Machine, Machine], Path] = {}
        self._airs: dict[Machine, Source] = {}  # what the datagrams of each draw from

    def path(self, sender: Machine, receiver: Machine) -> Path:
        found = self._paths.get((sender, receiver))
        if found is None:
            found = self._paths[sender, receiver] = Path(self, sender, receiver)
        return found

    def add(self, rule: Rule) -> None:
        self.rules.append(rule)
        self.version += 1

    def drop(self, rule: Rule) -> None:
        """The rule is gone: what it held goes on, in a burst."""
        self.rules.remove(rule)
        self.version += 1
        waiting, self.holding = list(self.holding), {}
        held, self._held = self._held, []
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
        """Send one datagram: it arrives once, or never; late ones arrive out of order.

        The trace has ``name`` instead of a checksum, if it is given.
        """
        self.datagrams["sent"] += 1
        text = f"{len(raw)} {name or mark(raw)}"
        self.trace.record(self.loop.now, f"{sender.name}>{receiver.name}", f"datagram {text}")
        self._datagram(sender, receiver, len(raw), text, deliver)
        if self.rules and self.path(sender, receiver).repeats():
            self._datagram(sender, receiver, len(raw), text, deliver)

    def multicast(self, kind: str, sender: Machine, listeners: Sequence[Listener], raw: bytes) -> None:
        """A datagram of one kind of discovery, which may be blocked, to all of these."""
        if len(listeners) >= 2 * WAVES and not self.rules and kind not in self.blocked:
            self._multicast_in_waves(sender, listeners, raw)
            return
        for receiver, deliver in listeners:
            if (fault := self.blocked.get(kind)) is not None and sender is not receiver:
                fault.fire()
                self.datagrams["cut"] += 1
            elif kind != "mdns" and self.is_firewalled(sender, receiver):
                self.datagrams["cut"] += 1
            else:
                self.datagram(sender, receiver, raw, deliver)

    def _multicast_in_waves(self, sender: Machine, listeners: Sequence[Listener], raw: bytes) -> None:
        """To many at once: it reaches several at one moment, as behind one switch, and is one line of the trace."""
        self.datagrams["sent"] += len(listeners)
        text = f"{len(raw)} {mark(raw)}"
        self.trace.record(self.loop.now, f"{sender.name}>all", f"datagram {text}")
        source = self._air(sender)
        for first in range(WAVES):
            when = (self.loop.now + source.pick(self.delays)) // WAVE_NS * WAVE_NS + WAVE_NS
            if when not in self._waves:
                self.loop.at(when, partial(self._waves_arrive, source), source)
            self._waves.setdefault(when, []).append((sender, listeners[first::WAVES], f"{text} wave {first}"))

    def _waves_arrive(self, source: Source) -> None:
        """One machine after the other reads all that came for it: its node is in the processor's cache then."""
        arrived: defaultdict[Machine, list[Callable[[], None]]] = defaultdict(list)
        for sender, listeners, text in self._waves.pop(self.loop.now):
            self.trace.record(self.loop.now, f"{sender.name}>all", f"heard {text}")
            for receiver, deliver in listeners:
                if self.path(sender, receiver).severed() if self.rules else not receiver.powered:
                    self.datagrams["cut"] += 1
                else:
                    arrived[receiver].append(deliver)
        for delay, datagrams in enumerate(arrived.values(), 1):  # not in one instant, which has a limit of steps
            self.datagrams["delivered"] += len(datagrams)
            self.loop.at(self.loop.now + delay, partial(_deliver, datagrams), source)

    def _air(self, sender: Machine) -> Source:
        air = self._airs.get(sender)
        if air is None:
            air = self._airs[sender] = self.seed.source(f"net/{sender.name}")
        return air

    def _datagram(
        self, sender: Machine, receiver: Machine, size: int, text: str, deliver: Callable[[], None]
    ) -> None:  # fmt: skip
        source = self._air(sender)
        if self.rules or sender is receiver:
            delay = self.path(sender, receiver).judge(size, self.datagrams, source)
        elif receiver.powered:
            delay = source.pick(self.delays)
        else:
            self.datagrams["cut"] += 1
            return
        if delay == HELD:
            self._held.append(partial(self._datagram, sender, receiver, size, text, deliver))
        elif delay >= 0:
            arrives = partial(self._datagram_arrives, sender, receiver, text, deliver)
            self.loop.at(self.loop.now + delay, arrives, source)

    def _datagram_arrives(self, sender: Machine, receiver: Machine, text: str, deliver: Callable[[], None]) -> None:
        if self.path(sender, receiver).severed() if self.rules else not receiver.powered:
            self.datagrams["cut"] += 1
            return
        self.datagrams["delivered"] += 1
        self.trace.record(self.loop.now, f"{sender.name}>{receiver.name}", f"heard {text}")
        deliver()

    def process_ended(self, process: Process, power: bool) -> None:
        """``power``: its machine went dark and nobody is told. Else the kernel closes what it held open."""
        machine = process.machine
        for port in [port for port, door in machine.doors.items() if door.process.leader is process]:
            del machine.doors[port]
        for scout in [scout for scout in self.segment if scout.process.leader is process]:
            del self.segment[scout]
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

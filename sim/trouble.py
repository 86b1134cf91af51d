"""Injects the faults of the network, and lists all faults of a world so that its end can check that each has fired.

The faults of a single machine are in ``node.py``.
"""

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import combinations
from typing import Any, Literal

from gossamer.sim.base import shapes
from gossamer.sim.base.errors import SimError
from gossamer.sim.base.faults import (
    Bandwidth,
    Clog,
    Duplicates,
    Fault,
    Firewall,
    Flapping,
    Latency,
    Loss,
    OneWay,
    Partition,
    Rule,
)
from gossamer.sim.base.plan import Plan, Planned
from gossamer.sim.base.seed import Seed, Source, chance
from gossamer.sim.machine.network import Network
from gossamer.sim.machine.stream import SimConduit
from gossamer.sim.node import SimNode
from gossamer.sim.sockets.loop import KernelLoop

SWIZZLE_CHANCE = 0.5  # the probability that a swizzle clogs a node, as in FoundationDB
NEVER_FIRED = "asked for and never fired"


class NeverFired(SimError, AssertionError):
    """An injected fault had no effect, so the run did not test it."""


class Trouble:
    """The part of a ``World`` that breaks its network. Each fault is a context manager and has ``remove``.

    Internal: ``planned``, ``connections``.
    """

    loop: KernelLoop
    network: Network
    nodes: list[SimNode[Any]]
    plan: Plan
    seed: Seed
    source: Source

    def __init__(self) -> None:
        self.faults: list[Fault] = []
        self.planned: list[Planned] = []  # the faults that were drawn from the seed
        self._copied_faults: list[Planned] = []  # those with a place that the test itself gave to a ``Nemesis``
        self._is_edited = False  # whether line numbers and text have disagreed about the place of a fault
        self._draws = 0  # the calls of ``draw_plan`` so far
        self._storms: set[int] = set()  # the numbers of those that were storms
        self._naming = ""  # the key for new faults, inside ``naming``

    def note(self, text: str, source: str = "world") -> None:
        """Add a line to the trace."""
        raise NotImplementedError

    # -- the list of faults ------------------------------------------------------------------------------------------

    def fault(self, kind: str, text: str) -> Fault:
        """Register a custom fault. It must fire before the world ends, unless it is ``muted``."""
        fault = Fault(text)
        fault.kind = kind
        return self._register(fault)

    def _register[F: Fault](self, fault: F) -> F:
        """Give ``fault`` its key, such as "crash#2", and list it. It is muted if the plan leaves that key out."""
        same = sum(earlier.kind == fault.kind for earlier in self.faults)
        fault.key = self._naming or (fault.kind if same == 0 else f"{fault.kind}#{same + 1}")
        fault.began = self.loop.now
        fault.on_end = lambda: setattr(fault, "ended", self.loop.now)
        if fault.key in self.plan.left_out:
            fault.muted = True
            fault.asked = False
            fault.active = False
            fault.ended = fault.began
        self.faults.append(fault)
        return fault

    def _rule(self, rule: Rule) -> Rule:
        self._register(rule)
        if rule.muted:
            return rule
        self.network.add(rule)

        def undo() -> None:
            self.note(f"end {rule.key}")
            self.network.drop(rule)

        rule.undo_with(undo)
        self.note(f"begin {rule.key} {rule.text}")
        return rule

    @contextmanager
    def naming(self, name: str) -> Iterator[None]:
        """Give the faults that start in this block the name ``name``. Their names and random numbers then stay the same
        when a replay leaves out other faults."""
        before = self._naming
        self._naming = name
        try:
            yield
        finally:
            self._naming = before

    def _demand_fired(self) -> list[str]:
        """Raise ``NeverFired`` if a fault had no effect. In the replay of another failure, return a warning instead."""
        idle = [fault for fault in self.faults if fault.asked and not fault.fired]
        if not idle:
            return []
        text = f"{NEVER_FIRED}: {', '.join(map(repr, idle))}"
        recorded = self.plan.broke
        if recorded is None or recorded.text.startswith(NeverFired.__name__):
            raise NeverFired(text)
        # The recorded run ended before this check, and shrinking may have left a fault too little time to fire.
        return [f"{text}. A replay may be too short for that, so also run the whole seed {self.seed.value}"]

    @property
    def _missed(self) -> str:
        """Names the recorded faults that did not strike, if any. One with length 0 did not in the recording either."""
        faults = [*(self.plan.faults or ()), *self._copied_faults]
        expected = Counter(fault.name or fault.kind for fault in faults if fault.length or not fault.is_aimed)
        if self.plan.preemptions and "preemption" not in self.plan.left_out:
            expected["preemption"] = 1
        names = ", ".join(expected - Counter(fault.key.partition("#")[0] for fault in self.faults))
        return f"{names} did not strike (its line is gone, or the run did not get there)" if names else ""

    # -- faults of the network ---------------------------------------------------------------------------------------

    def partition(self, *groups: Iterable[SimNode[Any] | str] | shapes.Shape) -> Rule:
        """Partition the network between the groups of nodes, until the fault is removed.

        A single group is cut off from all other nodes so far. A node that is spawned later reaches all sides, unless a
        group has its name. Instead of groups, you can pass a shape from ``bridge`` or ``ring``.
        """
        if len(groups) == 1 and isinstance(groups[0], shapes.Shape):
            return self._rule(Partition(groups[0].text, groups[0].pairs))
        sides = [names_of(group) for group in groups]
        if len(sides) == 1:
            sides.append([node.name for node in self.nodes if node.name not in sides[0]])
        twice = [name for one, other in combinations(sides, 2) for name in one if name in other]
        if twice:
            raise ValueError(f"{', '.join(twice)} cannot be on two sides of a partition")
        shape = shapes.islands(*sides)
        return self._rule(Partition(shape.text, shape.pairs))

    def one_way(self, sender: Any, receiver: Any) -> Rule:
        """Drop everything from ``sender`` to ``receiver``. Each is one node or several."""
        return self._rule(OneWay(*_from_to(sender, receiver)))

    def flapping(self, one: Any, other: Any, *, down: float = 1.0, up: float = 1.0) -> Rule:
        """Repeatedly partition two nodes for ``down`` seconds, and reconnect them for ``up`` seconds."""
        shape = shapes.islands(names_of(one), names_of(other))
        clock = lambda: self.loop.now  # noqa: E731
        return self._rule(Flapping(shape.text, shape.pairs, round(down * 1e9), round(up * 1e9), clock))

    def clog(self, sender: Any, receiver: Any) -> Rule:
        """Hold back everything from ``sender`` to ``receiver``. It arrives in a burst when the fault is removed."""
        return self._rule(Clog(*_from_to(sender, receiver)))

    def reset_connections(self, one: Any, other: Any) -> Fault:
        """Reset the open connections between two nodes or groups, as a firewall or a proxy may.

        Data that is under way is lost, and both ends get ``ECONNRESET``. New connections work at once.
        """
        fault = self.fault("reset", shapes.islands(names_of(one), names_of(other)).text)
        if not fault.muted:
            self.note(f"{fault.key} {fault.text}")
            for conduit in [*self.connections(one, other), *self.connections(other, one)]:
                if not conduit.gone:
                    conduit.reset()
                    fault.fire()
            fault.remove()
        return fault

    def connections(self, one: Any, other: Any) -> list[SimConduit]:
        """Return ``one``'s end of each open connection with ``other``, be it a link of a node or a socket of an app."""
        machines = [node.machine for node in self.nodes if node.name in names_of(one)]
        processes = [process for machine in machines for process in machine.processes]
        processes += [self.loop.kernels.of(machine).process for machine in machines]
        ends = [end for process in processes for end in process.conduits if isinstance(end, SimConduit)]
        return [end for end in ends if end.is_established and end.flow.path.receiver.name in names_of(other)]

    def swizzle(self, seconds: float, nodes: Sequence[SimNode[Any] | str] | None = None) -> Fault:
        """Clog nodes one after another during the first half of the time, then release them in another order.

        Traffic to and from a clogged node is held back. By default, each running node is chosen with probability 0.5,
        and at least one. This is FoundationDB's swizzle-clogging.
        """
        fault = self.fault("swizzle", f"for {seconds:g} s")
        if fault.muted:
            return fault
        rng = self.seed.stream(f"swizzle/{fault.key}")
        all_names = [node.name for node in self.nodes]
        live = [node.name for node in self.nodes if node.alive] or all_names
        chosen = names_of(nodes) if nodes is not None else [name for name in live if chance(rng, SWIZZLE_CHANCE)]
        chosen = chosen or [rng.choice(live)]
        half = round(seconds * 1e9) // 2
        clogs = []
        for name in rng.sample(chosen, len(chosen)):
            pairs = {pair for other in all_names if other != name for pair in ((name, other), (other, name))}
            clog = Clog(name, pairs)
            clog.key = f"{fault.key}/{name}"
            clog.active = False
            clogs.append(clog)
        fault.text = f"{','.join(clog.text for clog in clogs)} {fault.text}"
        fault.gauge = lambda: sum(clog.fired for clog in clogs)

        def begin(clog: Clog) -> None:
            if fault.active:
                clog.active = True
                self.network.add(clog)
                self.note(f"begin {clog.key}")

        def end(clog: Clog) -> None:
            if clog.active:
                clog.active = False
                self.note(f"end {clog.key}")
                self.network.drop(clog)

        for number, clog in enumerate(clogs):
            self.loop.at(self.loop.now + half * number // len(clogs), partial(begin, clog), self.source)
        for number, clog in enumerate(rng.sample(clogs, len(clogs)), 1):
            self.loop.at(self.loop.now + half + half * number // len(clogs), partial(end, clog), self.source)

        def undo() -> None:
            for clog in clogs:
                end(clog)

        fault.undo_with(undo)
        self.note(f"begin {fault.key} {fault.text}")
        return fault

    def block(self, discovery: Literal["scout", "mdns"]) -> Fault:
        """Drop all datagrams of one discovery method between machines, like a switch that filters multicast."""
        fault = self.fault("block", discovery)
        if not fault.muted:
            self.network.blocked[discovery] = fault

            def undo() -> None:
                if self.network.blocked.get(discovery) is fault:
                    del self.network.blocked[discovery]

            fault.undo_with(undo)
            self.note(f"begin {fault.key} {discovery}")
        return fault

    def firewall(self, nodes: Any) -> Rule:
        """Put nodes behind a firewall like ufw's, which drops incoming connections and multicast discovery.

        It admits mDNS and open connections. A name may be that of a node that starts later.
        """
        return self._rule(Firewall(names_of(nodes)))

    def loss(self, probability: float, *, burst: float = 0.0, between: tuple[Any, Any] | None = None) -> Rule:
        """Drop packets with the given probability, between two nodes or groups, or everywhere.

        After a lost packet, the next one on that link is lost with probability ``burst``, if that is higher.
        """
        return self._rule(Loss(probability, _both_ways(between), burst))

    def duplicates(self, probability: float, *, between: tuple[Any, Any] | None = None) -> Rule:
        """Deliver datagrams twice with the given probability. The copy may arrive before or after the original."""
        return self._rule(Duplicates(probability, _both_ways(between)))

    def latency(
        self,
        mean: float = 0.05,
        *,
        least: float = 0.0,
        tail: float = 0.0,
        tail_chance: float = 0.01,
        between: tuple[Any, Any] | None = None,
    ) -> Rule:
        """Delay packets by ``least`` seconds plus an exponentially distributed time with mean ``mean``. Some packets
        get a further delay with mean ``tail``."""
        rule = Latency(
            round(least * 1e9), round(mean * 1e9), round(tail * 1e9), tail_chance if tail else 0.0, _both_ways(between)
        )
        return self._rule(rule)

    def bandwidth(
        self, bytes_per_s: float, *, queue_bytes: int | None = None, between: tuple[Any, Any] | None = None
    ) -> Rule:
        """Limit each directed link to ``bytes_per_s``. Further data is queued. Data beyond ``queue_bytes`` is lost, and
        must be retransmitted."""
        return self._rule(Bandwidth(math.ceil(bytes_per_s), _both_ways(between), queue_bytes))


def names_of(nodes: Any) -> list[str]:
    """Return the names of one node or of several. A node may be given by its name, even before it is spawned."""
    if hasattr(nodes, "name") or isinstance(nodes, str):
        nodes = (nodes,)
    return [node if isinstance(node, str) else node.name for node in nodes]


def _from_to(sender: Any, receiver: Any) -> tuple[str, set[tuple[str, str]]]:
    senders = names_of(sender)
    receivers = names_of(receiver)
    return f"{','.join(senders)}>{','.join(receivers)}", {(a, b) for a in senders for b in receivers}


def _both_ways(between: tuple[Any, Any] | None) -> frozenset[tuple[str, str]] | None:
    return None if between is None else shapes.islands(names_of(between[0]), names_of(between[1])).pairs

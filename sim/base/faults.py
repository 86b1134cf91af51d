"""The handle of an injected fault, and the faults of the network.

A network fault is a ``Rule``, which returns a ``Verdict`` for each packet: pass it, delay it, drop it, or hold it until
the rule is removed. Each rule has its own random stream for each directed link, so a replay can leave one rule out
without changing the random numbers of the others.

A fault fires when it has an effect. A run fails if a fault that the test asked for never fired, because the test
would otherwise pass without testing anything.
"""

from collections.abc import Callable, Collection, Sequence
from random import Random
from types import TracebackType
from typing import Any, NamedTuple

from gossamer.sim.base.seed import chance, exponential
from gossamer.transport.base import SECOND


class Verdict(NamedTuple):
    """What a rule does to one packet. After ``drop`` or ``hold`` no further rule is asked. Delays add up."""

    drop: bool = False
    hold: bool = False
    after: int = 0  # the delay, in ns


PASS = Verdict()
DROP = Verdict(drop=True)
HOLD = Verdict(hold=True)


class Fault:
    """An injected fault. It lasts until ``remove``, or until the end of its ``with`` block.

    A fault that a replay leaves out is ``muted``: it is still listed, but has no effect.

    Internal: ``key``, ``asked``, ``gauge``, ``on_end``, ``source_line``.
    """

    kind = "fault"

    def __init__(self, text: str) -> None:
        self.key = self.kind  # its name in the trace and in a replay file; the world sets it
        self.text = text
        self.source_line = ""  # the line of the app at which the fault struck
        self.active = True
        self.muted = False
        self.began = 0  # ns of the world's time
        self.ended: int | None = None
        self.asked = True  # whether the run fails if the fault never fires
        self.gauge: Callable[[], int] = lambda: self._fired  # returns ``fired``; a fault that counts elsewhere sets it
        self._fired = 0
        self._undo: Callable[[], None] = lambda: None
        self.on_end: Callable[[], None] = lambda: None  # the world sets it, to record ``ended``

    def fire(self) -> None:
        """Record that the fault had an effect."""
        self._fired += 1

    @property
    def fired(self) -> int:
        """How often the fault has had an effect."""
        return self.gauge()

    def undo_with(self, undo: Callable[[], None]) -> None:
        """Register the function that ``remove`` calls."""
        self._undo = undo

    def remove(self) -> None:
        """End the fault. Further calls do nothing."""
        if self.active:
            self.active = False
            self.on_end()
            self._undo()

    def __enter__(self) -> Fault:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.remove()

    def __repr__(self) -> str:
        return f"{self.key}({self.text}; fired {self.fired})"


class Overrides:
    """A setting of a machine that several faults may override at once. The newest active fault decides its value."""

    def __init__(self, apply: Callable[[Any], object], default: Any) -> None:
        self._apply = apply
        self._default = default
        self._values: dict[Fault, Any] = {}  # oldest first

    def begin(self, fault: Fault, value: Any) -> None:
        """Override the setting with ``value`` until ``fault`` is removed."""
        self._values[fault] = value
        self._apply(value)
        fault.undo_with(lambda: self._end(fault))

    def change(self, fault: Fault, value: Any) -> None:
        """Change the value of an active fault. A newer fault keeps its precedence."""
        self._values[fault] = value
        self._apply_newest()

    def _end(self, fault: Fault) -> None:
        del self._values[fault]
        self._apply_newest()

    def _apply_newest(self) -> None:
        self._apply(next(reversed(self._values.values()), self._default))


class Rule(Fault):
    """A network fault. ``pairs`` are the directed links (sender, receiver) that it affects, or ``None`` for all."""

    def __init__(self, text: str, pairs: Collection[tuple[str, str]] | None) -> None:
        super().__init__(text)
        self._pairs = None if pairs is None else frozenset(pairs)

    def covers(self, sender: str, receiver: str) -> bool:
        return self._pairs is None or (sender, receiver) in self._pairs

    def severs(self, sender: str, receiver: str) -> bool:
        """Whether the link is partitioned now, so that even packets in flight are lost."""
        return False

    def judge(self, size: int, rng: Random) -> Verdict:
        """Decide what happens to a packet of ``size`` bytes on a link that this rule covers."""
        return PASS


class Partition(Rule):
    """Drops all packets, including those in flight."""

    kind = "partition"

    def severs(self, sender: str, receiver: str) -> bool:
        return self.covers(sender, receiver)

    def judge(self, size: int, rng: Random) -> Verdict:
        return DROP


class OneWay(Partition):
    """Blocks one direction. Data still arrives in the other, but its acknowledgements are lost."""

    kind = "one_way"


class Flapping(Partition):
    """A partition that repeats: the links fail for ``down`` ns, and then work for ``up`` ns."""

    kind = "flapping"

    def __init__(
        self, text: str, pairs: Collection[tuple[str, str]], down: int, up: int, clock: Callable[[], int]
    ) -> None:
        if down < 1 or up < 1:
            raise ValueError(f"the down and up times of a link must be positive, got {down} and {up} ns")
        super().__init__(f"{text} {down / 1e9:g} s of {(down + up) / 1e9:g} s", pairs)
        self._down = down
        self._period = down + up
        self._clock = clock

    def severs(self, sender: str, receiver: str) -> bool:
        return self.covers(sender, receiver) and (self._clock() - self.began) % self._period < self._down

    def judge(self, size: int, rng: Random) -> Verdict:
        return DROP if (self._clock() - self.began) % self._period < self._down else PASS


class Firewall(Rule):
    """A desktop firewall on some machines. ``Network.is_firewalled`` applies it, as only some packets are dropped."""

    kind = "firewall"

    def __init__(self, machines: Sequence[str]) -> None:
        super().__init__(",".join(machines), None)
        self._machines = frozenset(machines)

    def covers(self, sender: str, receiver: str) -> bool:
        return receiver in self._machines and sender != receiver


class Clog(Rule):
    """Holds back all packets. They arrive in a burst when the rule is removed."""

    kind = "clog"

    def judge(self, size: int, rng: Random) -> Verdict:
        return HOLD


class Loss(Rule):
    """Drops each packet with the given probability. A connection retransmits it, and a datagram stays lost."""

    kind = "loss"

    def __init__(self, probability: float, pairs: Collection[tuple[str, str]] | None, burst: float = 0.0) -> None:
        if not 0.0 < probability <= 1.0:
            raise ValueError(f"the loss probability must be above 0 and at most 1, got {probability}")
        if not 0.0 <= burst < 1.0:
            raise ValueError(f"the burst probability must be at least 0 and below 1, got {burst}")
        super().__init__(f"{probability:.1%}" + (f" in bursts of {burst:.0%}" if burst else ""), pairs)
        self.probability = probability
        self._probability_after_loss = max(burst, probability)
        self._losing: dict[Random, None] = {}  # the random streams of the links whose last packet was lost

    def judge(self, size: int, rng: Random) -> Verdict:
        probability = self._probability_after_loss if rng in self._losing else self.probability
        if not chance(rng, probability):
            self._losing.pop(rng, None)
            return PASS
        self._losing[rng] = None
        return DROP


class Duplicates(Rule):
    """Delivers each datagram twice with the given probability. Connections are unaffected: TCP drops duplicates."""

    kind = "duplicates"

    def __init__(self, probability: float, pairs: Collection[tuple[str, str]] | None) -> None:
        if not 0.0 < probability <= 1.0:
            raise ValueError(f"the duplication probability must be above 0 and at most 1, got {probability}")
        super().__init__(f"{probability:.1%}", pairs)
        self.probability = probability


class Latency(Rule):
    """Delays packets by ``least`` ns plus an exponential time with ``mean``, and some by another with mean ``tail``."""

    kind = "latency"

    def __init__(
        self, least: int, mean: int, tail: int, tail_chance: float, pairs: Collection[tuple[str, str]] | None
    ) -> None:
        if least < 0 or mean < 0 or tail < 0 or not 0.0 <= tail_chance <= 1.0:
            raise ValueError("delays must be non-negative, and the tail probability between 0 and 1")
        super().__init__(f"{least / 1e6:g} ms + {mean / 1e6:g} ms, tail {tail / 1e6:g} ms", pairs)
        self._least = least
        self._mean = mean
        self._tail = tail
        self._tail_chance = tail_chance

    def judge(self, size: int, rng: Random) -> Verdict:
        delay = self._least + (exponential(rng, self._mean) if self._mean else 0)
        if self._tail_chance and chance(rng, self._tail_chance):
            delay += exponential(rng, self._tail)
        return Verdict(after=delay)


class Bandwidth(Rule):
    """Limits each directed link to ``bytes_per_s``. Further data waits in a queue of at most ``queue_bytes``."""

    kind = "bandwidth"

    def __init__(
        self, bytes_per_s: int, pairs: Collection[tuple[str, str]] | None, queue_bytes: int | None = None
    ) -> None:
        if bytes_per_s < 1 or (queue_bytes is not None and queue_bytes < 1):
            raise ValueError(f"bandwidth and queue size must be positive, got {bytes_per_s} B/s and {queue_bytes} B")
        super().__init__(f"{bytes_per_s} B/s" + ("" if queue_bytes is None else f", {queue_bytes} B wait"), pairs)
        self.bytes_per_s = bytes_per_s
        self.queue_bytes = queue_bytes

    def is_full(self, wait: int) -> bool:
        """Whether the queue is over its limit, given that it needs ``wait`` ns to drain."""
        return self.queue_bytes is not None and wait * self.bytes_per_s > self.queue_bytes * SECOND

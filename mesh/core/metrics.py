"""The registry in which a node and its extensions declare their metrics. An extension exports it.

Recording is an addition on the node's loop, without a lock. Values that a component has anyway are read on export.
"""

from bisect import bisect_left
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

SERIES_MAX = 256  # combinations of labels; further ones are counted together, with ``OTHER`` in each label
OTHER = "(other)"

Kind: TypeAlias = Literal["counter", "gauge", "histogram"]
Unit: TypeAlias = Literal["items", "bytes"]
Labels: TypeAlias = tuple[str, ...]
Fill: TypeAlias = tuple[float, float]  # what a queue holds, and its limit
EMPTY: Fill = 0, 1  # a queue that does not exist yet


@dataclass(slots=True)
class Count:
    """The value of a counter."""

    value: float = 0

    def add(self, amount: float = 1) -> None:
        """Count ``amount`` more."""
        self.value += amount


class Histogram:
    """A histogram: ``counts[n]`` values were at most ``bounds[n]`` and above the previous bound. The last has none."""

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.sum += value

    @property
    def count(self) -> int:
        """The number of values."""
        return sum(self.counts)

    def quantile(self, fraction: float) -> float | None:
        """An estimate within the right bucket, like ``histogram_quantile`` of Prometheus. None without values."""
        rank = fraction * self.count
        lower = 0.0
        if not rank:
            return None
        for upper, count in zip(self.bounds, self.counts, strict=False):
            if rank <= count:
                return lower + (upper - lower) * rank / count
            rank -= count
            lower = upper
        return lower


class Series[T]:
    """The time series of one metric: a record for each combination of label values.

    Never use text from a peer as a label value, since the peer could then use up all ``SERIES_MAX`` combinations.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self.by_labels: dict[Labels, T] = {}

    def of(self, *labels: str) -> T:
        """Return the record for these values, which is exported from now on. A frequent caller should keep it."""
        if labels not in self.by_labels and len(self.by_labels) >= SERIES_MAX:
            labels = (OTHER,) * len(labels)
        if labels not in self.by_labels:
            self.by_labels[labels] = self._create()
        return self.by_labels[labels]

    def reader(self, get: Callable[[T], float | Histogram]) -> Callable[[], dict[Labels, float | Histogram]]:
        """Return a ``read`` for ``Metrics.computed``, which exports ``get(record)`` of each record."""
        return lambda: {labels: get(record) for labels, record in self.by_labels.items()}


@dataclass(frozen=True, slots=True)
class Metric:
    """A declared metric. ``read`` returns numbers or histograms, by the values of ``labels``."""

    kind: Kind
    description: str
    labels: Labels
    read: Callable[[], Mapping[Labels, Any]]


@dataclass(frozen=True, slots=True)
class Queue:
    """A queue with a limit. Where there is one for each peer or reader, ``read`` returns the fullest."""

    unit: Unit
    description: str
    read: Callable[[], Fill]


class Metrics:
    """The metrics of one run of a node. Names follow Prometheus: ``tasks_submitted_total``, ``blobs_stored_bytes``.

    Each declaration raises ``ValueError`` if its name is taken.
    """

    def __init__(self) -> None:
        self._declared: dict[str, Metric] = {}
        self._queues: dict[str, Queue] = {}
        self._deferred: list[Callable[[], object]] = []

    @property
    def declared(self) -> dict[str, Metric]:
        """All metrics by name."""
        self._declare_deferred()
        return self._declared

    @property
    def queues(self) -> dict[str, Queue]:
        """All queues by name."""
        self._declare_deferred()
        return self._queues

    def defer(self, declare: Callable[[], object]) -> None:
        """Call ``declare`` before the metrics are first listed, so that a feature that is not loaded shows zeros."""
        self._deferred.append(declare)

    def _declare_deferred(self) -> None:
        while self._deferred:
            declare = self._deferred.pop()
            declare()

    def read(self, name: str) -> Mapping[Labels, Any]:
        """The series of one metric. There are none while its declaration is deferred, or without its extension."""
        if name not in self._declared:
            return {}
        return self._declared[name].read()

    def counter(self, name: str, description: str) -> Count:
        """Declare a metric that only grows."""
        count = Count()
        self.computed("counter", name, description, (), lambda: {(): count.value})
        return count

    def gauge(self, name: str, description: str, read: Callable[[], float]) -> None:
        """Declare a metric that ``read`` computes when it is asked for."""
        self.computed("gauge", name, description, (), lambda: {(): read()})

    def computed(
        self, kind: Kind, name: str, description: str, labels: Labels, read: Callable[[], Mapping[Labels, Any]]
    ) -> None:
        """Declare a metric of any kind that ``read`` computes, by the values of ``labels``."""
        _declare(self._declared, name, Metric(kind, description, labels, read))

    def queue(self, name: str, unit: Unit, description: str, read: Callable[[], Fill]) -> None:
        """Declare a queue. ``description`` names what waits, and what happens at the limit."""
        _declare(self._queues, name, Queue(unit, description, read))

    def values(self) -> dict[str, float]:
        """The current values of the counters and gauges without labels, by name."""
        values = {}
        for name, metric in sorted(self.declared.items()):
            if not metric.labels and metric.kind != "histogram":
                for value in metric.read().values():
                    values[name] = value
        return values


def _declare[T](declared: dict[str, T], name: str, what: T) -> None:
    if declared.setdefault(name, what) is not what:
        raise ValueError(f"the metric {name!r} is declared twice: give one of them another name")

"""The counters and gauges that extensions declare. ``gossamer status --json`` shows them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal


@dataclass(slots=True)
class Count:
    """The value of a counter."""

    value: float = 0

    def add(self, amount: float = 1) -> None:
        """Count ``amount`` more."""
        self.value += amount


@dataclass(frozen=True, slots=True)
class Metric:
    """One figure. ``description`` is a sentence for people."""

    kind: Literal["counter", "gauge"]
    description: str
    read: Callable[[], float]


class Metrics:
    """The metrics of one run of a node. Names follow Prometheus: ``tasks_submitted_total``, ``blobs_stored_bytes``."""

    def __init__(self) -> None:
        self.declared: dict[str, Metric] = {}

    def counter(self, name: str, description: str) -> Count:
        """Declare a figure that only grows. Raises ``ValueError`` if the name is taken."""
        count = Count()
        self._declare(name, Metric("counter", description, lambda: count.value))
        return count

    def gauge(self, name: str, description: str, read: Callable[[], float]) -> None:
        """Declare a figure that ``read`` computes when it is asked for. Raises ``ValueError`` if the name is taken."""
        self._declare(name, Metric("gauge", description, read))

    def values(self) -> dict[str, float]:
        """The current values, by name."""
        return {name: each.read() for name, each in sorted(self.declared.items())}

    def _declare(self, name: str, metric: Metric) -> None:
        if self.declared.setdefault(name, metric) is not metric:
            raise ValueError(f"the metric {name!r} is declared twice: give one of them another name")

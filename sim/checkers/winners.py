"""Checks that a last-writer-wins register never returns to a value that was seen and then overwritten.

Timestamps may decide only between concurrent writes, even if a clock is years ahead.
"""

from collections.abc import Hashable
from typing import Any

from gossamer.sim.base.verdict import Violated


class Winners:
    """Records each write with the values that it has overwritten. All written values must be unique."""

    def __init__(self) -> None:
        self._overwritten: dict[tuple[Hashable, Any], frozenset[Any]] = {}

    def wrote(self, register: Hashable, value: Any, saw: Any) -> None:
        """Record a write of ``value`` on a node where the register showed ``saw``, or ``None`` if it was empty."""
        overwritten = frozenset() if saw is None else self._overwritten.get((register, saw), frozenset()) | {saw}
        self._overwritten[register, value] = overwritten

    def demand(self, register: Hashable, shown: Any, counted: set[Any]) -> None:
        """Check the value ``shown`` that a node's register has, given the values ``counted`` that it has received.

        Raises ``Violated`` if the write of one of those had overwritten ``shown``.
        """
        for (which, value), overwritten in self._overwritten.items():
            if which == register and value in counted and shown in overwritten:
                raise Violated(f"register {register!r} shows {shown!r}, which {value!r} had overwritten")

"""Keeps a machine on which all commands fail from taking all inputs.

A failed input is not repeated, and a machine that lacks a package or disk space fails far sooner than the others
succeed. But the inputs themselves may be bad, so such a machine is tried again, at growing intervals.
"""

from collections import Counter
from collections.abc import Iterable

from gossamer.transport.identity import NodeId

SUSPECT_AFTER = 3  # failures in a row


class Failures:
    def __init__(self) -> None:
        self._in_a_row = Counter[NodeId]()
        self._successes = 0  # on all machines
        self._successes_at_failure: dict[NodeId, int] = {}

    def note(self, machine: NodeId, *, has_failed: bool) -> bool:
        """Count an input that has ended. Returns whether its machine has become suspect by that."""
        if not has_failed:
            self._successes += 1
            del self._in_a_row[machine]
            return False
        self._in_a_row[machine] += 1
        self._successes_at_failure[machine] = self._successes
        return self._in_a_row[machine] == SUSPECT_AFTER

    def may_take(self, machine: NodeId, usable: Iterable[NodeId]) -> bool:
        """Whether ``machine`` should get an input now. One of the ``usable`` machines always should."""
        failures = self._in_a_row[machine]
        if failures < SUSPECT_AFTER or all(self._in_a_row[other] >= SUSPECT_AFTER for other in usable):
            return True
        return self._successes - self._successes_at_failure[machine] >= 1 << min(failures, 2 * SUSPECT_AFTER)

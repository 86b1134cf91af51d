"""Checks causal consistency, and with it the four session guarantees for a client that stays with one node.

The checker records at each write what the author's node showed. It enforces two rules:

1. No node shows a write without all that its author had seen. This gives monotonic writes and writes follow reads.
2. Until it restarts, a node keeps showing what it has shown. This gives read your writes and monotonic reads.

Source: Terry et al. 1994 (session guarantees); Mahajan, Alvisi and Dahlin 2011 (causal consistency).
"""

from collections.abc import Callable

from gossamer.sim.base.verdict import Violated

Elements = frozenset[str]
NOTHING: Elements = frozenset()


def _excuse_nothing(elements: Elements) -> Elements:
    return NOTHING


class Causality:
    """Checks the writes and reads of a grow-only set. It stores one set for each write."""

    def __init__(self) -> None:
        self._causes: dict[str, Elements] = {}  # by element: what its author had seen
        self._shown: dict[str, tuple[int, Elements]] = {}  # by node: the epoch and the result of its latest read

    def wrote(self, element: str, saw: Elements) -> None:
        """Record that ``element`` was written on a node that showed ``saw``."""
        self._causes[element] = saw

    def read(
        self, node: str, epoch: int, visible: Elements, excused: Callable[[Elements], Elements] = _excuse_nothing
    ) -> list[str]:
        """Check a read of ``node``, and return the elements that are new there, sorted. Raises ``Violated``.

        ``epoch`` counts the node's starts. ``excused`` gets the missing elements, and returns the permitted losses.
        """
        previous_epoch, before = self._shown.get(node, (0, NOTHING))
        if visible is before or visible == before:
            if previous_epoch != epoch:
                self._shown[node] = epoch, visible
            return []
        vanished = before - visible if previous_epoch == epoch else NOTHING
        if vanished:
            vanished -= excused(vanished)
        if vanished:
            raise Violated(f"{node} no longer shows {_abbreviate(vanished)}, which it had: reads are not monotonic")
        fresh = sorted(visible - before)
        for element in fresh:
            causes = self._causes.get(element)
            if causes is None:
                raise Violated(f"{node} shows {element!r}, which was never written")
            missing = causes - visible
            if missing:
                missing -= excused(missing)
            if missing:
                raise Violated(f"{node} shows {element!r} without {_abbreviate(missing)}, which its author had seen")
        self._shown[node] = epoch, visible
        return fresh


def _abbreviate(elements: Elements) -> str:
    shown = ", ".join(sorted(elements)[:5])
    return shown if len(elements) <= 5 else f"{shown} and {len(elements) - 5} more"

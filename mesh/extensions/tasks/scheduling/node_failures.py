"""Circuit breakers that keep tasks away from a node on which they fail, as long as another node can run them."""

from collections.abc import Callable, Iterator

from gossamer.mesh.extensions.agents.breakers import FAILURES_MIN, Breakers
from gossamer.mesh.extensions.tasks.journal.head import ENDED, Head, decode_head

PAUSE_UNIT_S = 5.0  # so a pause lasts from 10 s to 160 s, unless other nodes complete tasks sooner (a guess)
RETRYING_S = 10.0  # longer than the default retries of a step take

Work = tuple[str, str]  # the namespace and the name of a task


class NodeFailures:
    """Counts failures by node. It follows all local records, since the coordinated ones alone would be slower."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.breakers = Breakers[str](PAUSE_UNIT_S)  # by the id of a node
        self._has_retried: dict[str, bool] = {}  # by the key of each unfinished task
        self._running: dict[str, tuple[Work, str]] = {}  # the work and the owner, by key
        # A task holds no slot between its tries, so a broken node would take all tasks before the first has failed.
        self._retries: dict[tuple[Work, str], list[float]] = {}  # when the last tasks there began to retry

    def on_head(self, key: str, encoded: bytes) -> bool:
        """Follow a change of a record, whose head is empty if it was removed. Returns whether its task has ended."""
        head = decode_head(encoded) if encoded else None
        self._running.pop(key, None)
        if head is not None and head.state not in ENDED:
            self._on_unfinished(key, head)
            return False
        is_new = self._has_retried.pop(key, None) is not None
        if head is None or not head.owner or not is_new:
            return False
        work = head.namespace, head.name
        if head.state == "completed":
            self.breakers.succeeded(work, head.owner)
            self._retries.pop((work, head.owner), None)
        elif head.state == "failed":
            self.breakers.failed(work, head.owner, self._clock())
        return True

    def _on_unfinished(self, key: str, head: Head) -> None:
        place = (head.namespace, head.name), head.owner
        # A trial that waits for a person or a child must not keep its node idle.
        if head.state in ("processing", "retrying") and not head.is_joining:
            self._running[key] = place
        if not self._has_retried.setdefault(key, False) and (head.has_failed_try or head.state == "retrying"):
            self._has_retried[key] = True
            now = self._clock()
            self._retries = {other: times for other, times in self._retries.items() if now < times[-1] + RETRYING_S}
            self._retries[place] = [*self._retries.get(place, ()), now][-FAILURES_MIN:]

    def has_failures(self, work: Work) -> bool:
        """Whether any node may be excluded. This is cheap."""
        return bool(self._retries) or self.breakers.has_failures(work)

    def excluded(self, work: Work, nodes: set[str], now: float) -> set[str]:
        """Return those of ``nodes`` that must not get such a task now. That is never all of them."""
        found = {node for node in nodes if now < self._retrying_until(self._retries.get((work, node), []))}
        for node in self.breakers.failing(work, nodes, now):
            if self.breakers.is_paused(work, node, now) or (work, node) in self._running.values():
                found.add(node)
        return set() if found == nodes else found

    def pause_ends(self) -> Iterator[float]:
        """Yield the times at which an excluded node may get tasks again."""
        yield from self.breakers.pause_ends()
        yield from map(self._retrying_until, self._retries.values())

    @staticmethod
    def _retrying_until(times: list[float]) -> float:
        return times[0] + RETRYING_S if len(times) == FAILURES_MIN else 0.0

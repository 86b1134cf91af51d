"""The metrics and queues of tasks. Their labels are the names that this node's program has given."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol

from gossamer.mesh.core.metrics import EMPTY, Fill, Histogram, Labels, Metrics, Series

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.scheduling.pending_count import PendingCount
    from gossamer.mesh.extensions.tasks.scheduling.queue import Queue

TASK = ("namespace", "task")
ENDS = ("completed", "failed", "canceled", "rejected")
PROCESSING_S = (0.001, 0.005, 0.01, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 900, 3600, 21_600, 86_400)


class MeasuredEngine(Protocol):
    """What the gauges read of an ``Engine``."""

    pending: PendingCount
    delayed: PendingCount

    @property
    def worker(self) -> MeasuredWorker: ...
    @property
    def assigner(self) -> MeasuredAssigner: ...


class MeasuredAssigner(Protocol):
    queue: Queue

    def oldest_pending_s(self) -> float: ...
    def held(self) -> int: ...
    def delayed(self) -> Counter[str]: ...


class MeasuredWorker(Protocol):
    def owned(self) -> int: ...
    def running(self) -> int: ...
    def waiting_for_slots(self) -> int: ...
    def fullest_journal(self) -> Fill: ...


class RunMetrics:
    """The runs of one task function on this node."""

    def __init__(self) -> None:
        self.processing_time = Histogram(PROCESSING_S)
        self.retries = 0
        self.ends = Counter[str]()  # by state


class TaskMetrics:
    """Declares the metrics. ``engines`` returns no engine until this node first submits, runs or keeps a task."""

    def __init__(self, metrics: Metrics, engines: Callable[[], Sequence[MeasuredEngine]]) -> None:
        def total(read: Callable[[MeasuredEngine], int]) -> Callable[[], int]:
            return lambda: sum(map(read, engines()))

        def fullest(read: Callable[[MeasuredEngine], Fill]) -> Callable[[], Fill]:
            return lambda: max(map(read, engines()), default=EMPTY)

        self.submitted = metrics.counter(
            "tasks_submitted_total", "Tasks that were created on this node. A repeated key creates none."
        )
        self.functions = Series(RunMetrics)
        # The ends that this node writes as a coordinator have no labels. Their names come from other members, so the
        # number of series would have no bound.
        self.other_ends = Counter[str]()
        metrics.computed(
            "histogram",
            "task_processing_time_seconds",
            "How long an attempt of a task ran on this node, including its sleeps and waits.",
            TASK,
            self.functions.reader(lambda function: function.processing_time),
        )
        metrics.computed(
            "counter",
            "task_retries_total",
            "Attempts that failed, and are repeated.",
            TASK,
            self.functions.reader(lambda function: function.retries),
        )
        metrics.computed(
            "counter",
            "tasks_finished_total",
            "Tasks whose end this node has written: completed, failed, canceled or rejected. These give the task "
            "success rate. Namespace and task are empty if it ended without an agent, for example by its ttl.",
            (*TASK, "state"),
            self._finished,
        )
        metrics.gauge(
            "task_queue_length",
            "Tasks that wait for an agent, of those that this node coordinates, and its own tasks that wait for a slot "
            "to continue. Scale by the sum over all nodes.",
            total(lambda engine: len(engine.assigner.queue) + engine.worker.waiting_for_slots()),
        )
        metrics.gauge(
            "task_oldest_pending_seconds",
            "The age of the oldest task that waits for an agent, of those that this node coordinates. It counts from "
            "the submission, or from the start time.",
            lambda: max((engine.assigner.oldest_pending_s() for engine in engines()), default=0),
        )
        metrics.gauge(
            "tasks_held",
            "Tasks that are held after a deploy or a restore, of those that this node coordinates.",
            total(lambda engine: engine.assigner.held()),
        )
        metrics.gauge(
            "tasks_delayed",
            "Tasks that wait for their start time, of those that this node coordinates.",
            total(lambda engine: engine.assigner.delayed().total()),
        )
        metrics.gauge(
            "tasks_owned", "Tasks that run or wait on this node.", total(lambda engine: engine.worker.owned())
        )
        metrics.gauge(
            "tasks_running",
            "Tasks that use a slot of an agent on this node.",
            total(lambda engine: engine.worker.running()),
        )
        full = "against this node's part of the limit of the mesh. At that limit `submit` raises `TasksFull`."
        metrics.queue(
            "tasks_pending",
            "items",
            f"Tasks of one namespace that wait for an agent, {full}",
            fullest(lambda engine: engine.pending.fill(engine.assigner.queue.by_namespace)),
        )
        metrics.queue(
            "tasks_delayed",
            "items",
            f"Tasks of one namespace that wait for their start time, {full}",
            fullest(lambda engine: engine.delayed.fill(engine.assigner.delayed())),
        )
        metrics.queue(
            "task_journal",
            "bytes",
            "Entries of one task that no majority has yet. At the limit the task waits for its keepers.",
            fullest(lambda engine: engine.worker.fullest_journal()),
        )

    def _finished(self) -> dict[Labels, int]:
        ends = {labels: function.ends for labels, function in self.functions.by_labels.items()}
        ends["", ""] = self.other_ends
        return {(*labels, state): counts[state] for labels, counts in ends.items() for state in ENDS}

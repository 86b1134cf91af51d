"""The counters and histograms of tasks. Their labels are the names that this node's program has given."""

from collections import Counter

from gossamer.mesh.core.metrics import Histogram, Labels, Metrics, Series

TASK = ("namespace", "task")
ENDS = ("completed", "failed", "canceled", "rejected")
PROCESSING_S = (0.001, 0.005, 0.01, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 900, 3600, 21_600, 86_400)


class RunMetrics:
    """The runs of one task function on this node."""

    def __init__(self) -> None:
        self.processing_time = Histogram(PROCESSING_S)
        self.retries = 0
        self.ends = Counter[str]()  # by state


class TaskMetrics:
    """Declares the counters, which the engines of a node share."""

    def __init__(self, metrics: Metrics) -> None:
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

    def _finished(self) -> dict[Labels, int]:
        ends = {labels: function.ends for labels, function in self.functions.by_labels.items()}
        ends["", ""] = self.other_ends
        return {(*labels, state): counts[state] for labels, counts in ends.items() for state in ENDS}

"""The extension that exports the metrics of a node, keeps their last hour, and reports both to other members."""

from typing import Any

from gossamer.mesh.base.version import own_version
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.metrics import Labels, Metrics
from gossamer.mesh.extensions.observe.metrics.history import POINTS_MAX, STEP_S, History
from gossamer.mesh.extensions.observe.metrics.reading import read_figures
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.base import Timer
from gossamer.transport.upkeep import UpkeepCall

HISTORY = "mesh/metrics/history"
AGENTS = "mesh/metrics/agents"


class MetricsExtension(Extension):
    """Reads what the node and the other extensions have declared."""

    control = ("gossamer.mesh.extensions.observe.metrics.control",)

    def __init__(self) -> None:
        self._version = ""
        self._timer: Timer | None = None

    def open(self, context: Context) -> None:
        super().open(context)
        context.metrics.computed(
            "gauge",
            "node_info",
            "Always 1. The labels identify the node.",
            ("mesh", "name", "id", "version"),
            self._info,
        )
        context.metrics.gauge(
            "disk_writable",
            "0 from a failed write to the node's disk until a later one succeeds, else 1.",
            lambda: int(context.disk.can_write),
        )
        context.metrics.computed(
            "gauge",
            "certificate_remaining_seconds",
            "Time until the node's certificate expires and its links close. Absent if it needs none, as on an issuer.",
            (),
            self._certificate_remaining,
        )
        context.metrics.computed(
            "gauge",
            "certificate_lifetime_seconds",
            "How long a certificate lasts. An issuer renews it after a quarter of that. Absent without invitations.",
            (),
            lambda: {} if context.rights.trust is None else {(): context.rights.trust.charter.lifetime_ms / 1000},
        )
        _declare_queue_gauges(context.metrics)
        context.serve(HISTORY, self._on_history)
        context.serve(AGENTS, self._on_agents)

    def start(self) -> None:
        self._history = History(read_figures(self.context.metrics), self.context.clock())
        self._timer = self.context.call_later(STEP_S, UpkeepCall(self._sample))

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        super().close()

    def text(self) -> str:
        """See ``Node.metrics``."""
        from gossamer.mesh.extensions.observe.metrics.exposition import prometheus_text

        return prometheus_text(self.context.metrics, self.context.rights.may_see)

    def _info(self) -> dict[Labels, int]:
        node = self.context.node
        self._version = self._version or own_version()
        return {(node.mesh_name, node.name, str(node.id), self._version): 1}

    def _certificate_remaining(self) -> dict[Labels, float]:
        admission = self.context.rights.admission
        left_ms = None if admission is None else admission.gate.left_ms(self.context.id)
        return {} if left_ms is None else {(): max(0, left_ms) / 1000}

    def _sample(self) -> None:
        self._timer = self.context.call_later(STEP_S, UpkeepCall(self._sample))
        self._history.add(read_figures(self.context.metrics), self.context.clock())

    async def _on_history(self, request: Request[int]) -> dict[str, Any]:
        """Return the history with the age of its last point instead of a time, since members' clocks may differ."""
        age_ms = int((self.context.clock() - self._history.end_s) * 1000)
        return {"age_ms": age_ms, "series": self._history.series(min(max(1, request.body), POINTS_MAX))}

    async def _on_agents(self, request: Request[None]) -> list[dict[str, Any]]:
        """Return the call metrics. The attempts of a task count as the calls of an agent without a name."""
        metrics = self.context.metrics
        response_time = metrics.declared.get("agent_response_time_seconds")
        if response_time is None:
            return []  # the agents extension is not installed
        times = {**response_time.read()}
        errors = {**metrics.read("agent_errors_total")}
        retries = metrics.read("task_retries_total")
        ends = metrics.read("tasks_finished_total")
        for (namespace, task), histogram in metrics.read("task_processing_time_seconds").items():
            times[namespace, "", task] = histogram
            errors[namespace, "", task] = retries[namespace, task] + ends[namespace, task, "failed"]
        return [
            dict(zip(response_time.labels, labels, strict=True))
            | {"calls": each.count, "errors": errors[labels], "p50_s": each.quantile(0.5), "p99_s": each.quantile(0.99)}
            for labels, each in sorted(times.items())
            if self.context.rights.may_see(labels[0], request.sender)
        ]


def _declare_queue_gauges(metrics: Metrics) -> None:
    def sizes(unit: str) -> dict[Labels, float]:
        return {(name,): each.read()[0] for name, each in metrics.queues.items() if each.unit == unit}

    def ratios() -> dict[Labels, float]:
        fills = {name: each.read() for name, each in metrics.queues.items()}
        return {(name,): size / limit if size else 0 for name, (size, limit) in fills.items()}

    metrics.computed("gauge", "queue_length", "Items in a queue that counts items.", ("queue",), lambda: sizes("items"))
    metrics.computed("gauge", "queue_bytes", "Bytes in a queue that counts bytes.", ("queue",), lambda: sizes("bytes"))
    metrics.computed("gauge", "queue_fill_ratio", "How full a queue is: 1 is its limit.", ("queue",), ratios)

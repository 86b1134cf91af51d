"""The metrics of tasks that are read from the engines of a node."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from gossamer.mesh.core.metrics import EMPTY, Fill, Metrics

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.engine import Engine


def declare_gauges(metrics: Metrics, engines: Callable[[], Sequence[Engine]]) -> None:
    """``engines`` returns no engine until this node first submits, runs or keeps a task."""

    def total(read: Callable[[Engine], int]) -> Callable[[], int]:
        return lambda: sum(map(read, engines()))

    def fullest(read: Callable[[Engine], Fill]) -> Callable[[], Fill]:
        return lambda: max(map(read, engines()), default=EMPTY)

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
    metrics.gauge("tasks_owned", "Tasks that run or wait on this node.", total(lambda engine: engine.worker.owned()))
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

"""Samples the metrics that the charts of the live page show."""

from typing import Any

from gossamer.mesh.core.metrics import Metrics
from gossamer.mesh.extensions.observe.metrics.history import Reading


def read_figures(metrics: Metrics) -> Reading:
    read = metrics.read

    def finished(state: str) -> Any:
        return sum(count for labels, count in ends.items() if labels[-1] == state)

    network = read("network_io_bytes_total")
    members = read("members")
    ends = read("tasks_finished_total")
    responses = read("agent_response_time_seconds").values()
    return Reading(
        cpu_s=read("cpu_usage_seconds_total")[()],
        memory_bytes=read("memory_usage_bytes")[()],
        bytes_in=network["in",],
        bytes_out=network["out",],
        members_up=members["alive",] + members["suspect",],
        calls=sum(each.count for each in responses),
        errors=sum(read("agent_errors_total").values()),
        response_s=sum(each.sum for each in responses),
        tasks_waiting=read("task_queue_length").get((), 0),
        tasks_running=read("tasks_running").get((), 0),
        tasks_completed=finished("completed"),
        tasks_failed=finished("failed"),
    )

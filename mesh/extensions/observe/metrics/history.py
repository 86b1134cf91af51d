"""Keeps one hour of time series for a few metrics of this node, for the charts of the live page."""

from array import array
from math import isnan, nan
from typing import NamedTuple

STEP_S = 10
POINTS_MAX = 360  # one hour, in 17 KB; the oldest point is dropped


class Reading(NamedTuple):
    """The gauges, and the totals since the start of the node, at one moment."""

    cpu_s: float
    memory_bytes: float
    bytes_in: float
    bytes_out: float
    members_up: float
    calls: float
    errors: float
    response_s: float
    tasks_waiting: float
    tasks_running: float
    tasks_completed: float
    tasks_failed: float


def figures(before: Reading, now: Reading, elapsed_s: float) -> dict[str, float]:
    """One point of each series. ``cpu`` is in cores, and ``latency_s`` is the mean of the calls that ended."""
    rate = Reading(*(max(0.0, new - old) / elapsed_s for old, new in zip(before, now, strict=True)))
    return {
        "cpu": rate.cpu_s,
        "memory_bytes": now.memory_bytes,
        "bytes_in_per_s": rate.bytes_in,
        "bytes_out_per_s": rate.bytes_out,
        "members_up": now.members_up,
        "calls_per_s": rate.calls,
        "errors_per_s": rate.errors,
        "latency_s": rate.response_s / rate.calls if rate.calls else nan,
        "tasks_waiting": now.tasks_waiting,
        "tasks_running": now.tasks_running,
        "tasks_completed_per_s": rate.tasks_completed,
        "tasks_failed_per_s": rate.tasks_failed,
    }


class History:
    """Points that are ``STEP_S`` apart. ``end_s`` is the monotonic time of the last one."""

    def __init__(self, first: Reading, now_s: float) -> None:
        self._last = first
        self.end_s = now_s
        self._series = {name: array("f") for name in figures(first, first, STEP_S)}

    def add(self, reading: Reading, now_s: float) -> None:
        """Add the point of a later reading. Steps that were missed, as by a blocked loop, have no value."""
        missed = min(POINTS_MAX, round((now_s - self.end_s) / STEP_S) - 1)
        for name, value in figures(self._last, reading, now_s - self.end_s).items():
            points = self._series[name]
            points.extend([*[nan] * missed, value])
            del points[:-POINTS_MAX]
        self._last = reading
        self.end_s = now_s

    def series(self, points: int) -> dict[str, list[float | None]]:
        """At most the latest ``points`` of each series, the oldest first, with six significant digits."""
        return {
            name: [None if isnan(each) else float(f"{each:.6g}") for each in values[-points:]]
            for name, values in self._series.items()
        }

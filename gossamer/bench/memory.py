"""How much memory a process has, and has had at most."""

from __future__ import annotations

from pathlib import Path


def peak_mb() -> float:
    """The peak memory of this process, on Linux. ``ru_maxrss`` would include the parent's from before ``exec``."""
    return _status_mb("VmHWM:")


def resident_mb() -> float:
    """The current memory of this process, on Linux."""
    return _status_mb("VmRSS:")


def _status_mb(field: str) -> float:
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024

"""Measures the memory of this process and the size of a data directory."""

from pathlib import Path


def peak_mb() -> float:
    """The peak memory of this process, on Linux. ``ru_maxrss`` would include the parent's from before ``exec``."""
    return _status_mb("VmHWM:")


def resident_mb() -> float:
    """The current memory of this process, on Linux."""
    return _status_mb("VmRSS:")


def disk_mb(data: Path) -> float:
    """Return the size of a data directory."""
    return sum(path.stat().st_size for path in data.rglob("*") if path.is_file()) / 1e6


def _status_mb(field: str) -> float:
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024

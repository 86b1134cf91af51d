"""What a machine's owner offers, and how a caller divides that into workers."""

import re
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from gossamer.mesh.base.sizes import show_size

WORKER_BYTES_MIN = 100_000_000  # an idle worker has about 60 MB, and Dask pauses one at 80% of its limit


@dataclass(frozen=True, slots=True, kw_only=True)
class Budget:
    """What a machine that runs ``gossamer.dask`` offers to each cluster."""

    cores_max: int | None = None  # threads of all workers together; by default one for each core
    memory_bytes_max: int | None = None  # memory limits of all workers together; by default all memory
    resources: str = ""  # Dask resources of one of the workers, such as "GPU=1,licence=2"

    def __post_init__(self) -> None:
        if self.cores_max is not None and self.cores_max < 1:
            raise ValueError(f"dask.cores_max must be at least 1, got {self.cores_max}")
        if self.memory_bytes_max is not None and self.memory_bytes_max < WORKER_BYTES_MIN:
            raise ValueError(
                f"dask.memory_bytes_max must be at least {WORKER_BYTES_MIN // 10**6}MB, "
                f"got {show_size(self.memory_bytes_max)}"
            )
        parse_resources(self.resources)


class Hardware(NamedTuple):
    """What Dask finds on a machine, within the affinity and the cgroup of its node."""

    cores: int
    memory_bytes: int


@dataclass(frozen=True, slots=True)
class WorkerSize:
    """The caller's options. At most one of the last three is set; without any, workers share the memory equally."""

    threads: int = 1
    memory_bytes: int | None = None
    memory_fraction: float | None = None  # of what the machine offers
    is_memory_unlimited: bool = False


class Division(NamedTuple):
    """The equal workers of one cluster on one machine."""

    workers: int
    threads: int
    memory_bytes: int  # the limit of each, or 0 for none


class NoWorkerFits(Exception):
    """The text has the reason and the remedy, for the caller's user."""


def parse_resources(text: str) -> dict[str, float]:
    """Read the format of ``dask worker --resources``. Raises ``ValueError``."""
    resources: dict[str, float] = {}
    for pair in text.replace(",", " ").split():
        found = re.fullmatch(r"([^=]+)=((?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?)", pair)
        if found is None or not 0 < float(found[2]) < inf:
            raise ValueError(f"dask.resources must be names with positive numbers, such as GPU=1, got {pair!r:.80}")
        if found[1] in resources:
            raise ValueError(f"dask.resources has {found[1]!r:.80} twice")
        resources[found[1]] = float(found[2])
    return resources


def offered(budget: Budget, hardware: Hardware) -> Hardware:
    return Hardware(
        min(hardware.cores, budget.cores_max or hardware.cores),
        min(hardware.memory_bytes, budget.memory_bytes_max or hardware.memory_bytes),
    )


def divide(budget: Budget, hardware: Hardware, size: WorkerSize) -> Division:
    """Return as many workers of that size as fit into the machine's offer. Raises ``NoWorkerFits``."""
    cores, memory_bytes = offered(budget, hardware)
    workers = cores // size.threads
    if workers == 0:
        remedy = " or raise dask.cores_max there" if size.threads <= hardware.cores else ""
        raise NoWorkerFits(
            f"a worker needs {size.threads} cores, and it offers {cores}: lower threads_per_worker{remedy}"
        )

    limit_bytes = size.memory_bytes
    if size.memory_fraction is not None:
        limit_bytes = int(size.memory_fraction * memory_bytes)
        if limit_bytes < WORKER_BYTES_MIN:
            raise NoWorkerFits(
                f"memory_limit={size.memory_fraction} is {show_size(limit_bytes)} there, too little for a worker: "
                "raise it"
            )
    if limit_bytes is not None:
        if limit_bytes > memory_bytes:
            remedy = " or raise dask.memory_bytes_max there" if limit_bytes <= hardware.memory_bytes else ""
            raise NoWorkerFits(
                f"a worker needs {show_size(limit_bytes)} of memory, and it offers {show_size(memory_bytes)}: "
                f"lower memory_limit{remedy}"
            )
        return Division(min(workers, memory_bytes // limit_bytes), size.threads, limit_bytes)

    if budget.memory_bytes_max is not None:
        # The owner's limit also holds for a caller that wants none.
        workers = min(workers, max(1, memory_bytes // WORKER_BYTES_MIN))
    elif size.is_memory_unlimited:
        return Division(workers, size.threads, 0)
    return Division(workers, size.threads, int(memory_bytes * (1 / workers)))  # rounded as Dask's "auto" is


DEFAULTS = Budget()

"""Checks the options of ``MeshCluster``."""

import inspect
from collections.abc import Iterable
from contextlib import suppress
from math import inf
from numbers import Integral, Real

from dask.utils import parse_bytes

from gossamer.mesh.base.sizes import show_size
from gossamer.mesh.integrations.dask.budget import WORKER_BYTES_MIN, WorkerSize
from gossamer.mesh.node import Node

_FORMS = 'memory_limit must be a size such as "8GiB", a fraction of a machine\'s memory, "auto" or None'


def check_names(names: Iterable[str]) -> None:
    if unknown := sorted(set(names) - inspect.signature(Node.__init__).parameters.keys()):
        raise TypeError(
            f"MeshCluster takes threads_per_worker, memory_limit, ignore_versions and the options of Node: "
            f"remove {', '.join(unknown)}. "
            "Each machine starts as many workers as fit, by default one for each core. To offer less, or a resource, "
            "start that machine with `--set dask.cores_max=4`, `--set dask.memory_bytes_max=16GiB` or "
            "`--set dask.resources=GPU=1`"
        )


def package_names(given: object) -> list[str]:
    if isinstance(given, str):
        return [given]
    names = [*given] if isinstance(given, Iterable) else [given]
    if not all(isinstance(name, str) for name in names):
        raise TypeError(f'ignore_versions must be a list of names of packages, such as ["numpy"], got {given!r:.80}')
    return [*map(str, names)]


def worker_size(threads_per_worker: object, memory_limit: object) -> WorkerSize:
    """Interpret the two options as ``LocalCluster`` does. Raises ``TypeError`` and ``ValueError``."""
    threads = _read_threads(threads_per_worker)
    if memory_limit == "auto":
        return WorkerSize(threads)
    limit = _read_limit(memory_limit)
    if limit == 0:
        return WorkerSize(threads, is_memory_unlimited=True)
    if limit <= 1 and isinstance(limit, float):  # "1B" is a size
        return WorkerSize(threads, memory_fraction=limit)
    if limit < WORKER_BYTES_MIN:
        raise ValueError(
            f"memory_limit={memory_limit!r} is {show_size(int(limit))}, and a worker needs at least "
            f'{WORKER_BYTES_MIN // 10**6}MB: give a size with its unit, such as "8GiB"'
        )
    return WorkerSize(threads, memory_bytes=int(limit))


def _read_threads(given: object) -> int:
    if given is None:
        return 1
    if isinstance(given, bool) or not isinstance(given, Integral):
        raise TypeError(f"threads_per_worker must be a positive integer, got {given!r:.80}")
    if not 0 < int(given) < 1 << 31:
        raise ValueError(f"threads_per_worker must be a positive integer below 2**31, got {given!r:.80}")
    return int(given)


def _read_limit(given: object) -> float:
    if given is None:
        return 0
    if isinstance(given, bool) or not isinstance(given, str | Real):
        raise TypeError(f"{_FORMS}, got {given!r:.80}")
    limit = inf
    with suppress(ValueError, OverflowError):
        try:
            limit = float(given)
        except ValueError:
            # Require a digit, since Dask would read "GB" as 1 GB, and an empty text as 1 byte.
            if any(map(str.isdigit, str(given))):
                limit = parse_bytes(given)
    if not 0 <= limit < 1 << 62:
        raise ValueError(f"{_FORMS}, got {given!r:.80}")
    return limit

"""Finds the caller's Dask settings that its workers get too."""

import pickle
from collections.abc import Iterator, Mapping
from typing import Any

import dask.config

from gossamer.mesh.base.loggers import escaping_logger

log = escaping_logger("gossamer.dask")

LOCAL_SETTINGS = {
    # These can hold paths on the caller's machine.
    "config",
    "root-config",
    "temporary-directory",
    "logging",
    "logging-file-config",
    "distributed.logging",
    "distributed.logging-file-config",
    "distributed.nanny.preload",
    "distributed.nanny.preload-argv",
    "distributed.worker.preload",
    "distributed.worker.preload-argv",
    # Each cluster has its own certificate.
    "distributed.comm.require-encryption",
    "distributed.comm.tls",
    "distributed.scheduler.dashboard.tls",
    # These refer to the caller's other clients and pools.
    "pool",
    "scheduler",
    "scheduler-address",
}


def pack() -> list[bytes]:
    """Return a pickled configuration for each setting that differs from its default, so that each can fail alone."""
    return [*_pack_section((), dask.config.config, dask.config.merge(*dask.config.defaults))]


def _pack_section(parents: tuple[str, ...], section: Mapping[str, Any], defaults: Mapping[str, Any]) -> Iterator[bytes]:
    for key, value in section.items():
        path = (*parents, key)
        name = ".".join(map(str, path))
        if name.replace("_", "-") in LOCAL_SETTINGS:
            continue
        default = defaults.get(key)
        if isinstance(value, dict) and value:
            yield from _pack_section(path, value, default if isinstance(default, dict) else {})
        elif key not in defaults or value != default:
            try:
                yield pickle.dumps(_nest(path, value))
            except Exception as error:  # noqa: BLE001 - pickling runs the user's code
                log.warning("workers do not get the Dask setting %s, which cannot be pickled: %s", name, error)


def _nest(path: tuple[str, ...], value: object) -> object:
    for key in reversed(path):
        value = {key: value}
    return value

"""A machine's budget, its division, and the options that ask for one."""

import json
import logging
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.cli.config.settings import settings_from
from gossamer.mesh.cli.config.sources import ConfigEntry
from gossamer.mesh.control.errors import Misused
from gossamer.mesh.integrations.dask.budget import Budget, Hardware, NoWorkerFits, WorkerSize, divide, parse_resources

MB = 10**6
GIB = 1 << 30
cores = st.integers(1, 64)
memory = st.integers(100 * MB, 256 * GIB)


@given(st.builds(Hardware, cores, memory), st.none() | cores, st.none() | memory, st.integers(1, 8), memory)
def test_a_machine_starts_as_many_workers_as_fit(hardware, cores_max, memory_bytes_max, threads, limit):
    def fit(count):
        return all(count * threads <= bound for bound in (hardware.cores, cores_max) if bound) and all(
            count * limit <= bound for bound in (hardware.memory_bytes, memory_bytes_max) if bound
        )

    budget = Budget(cores_max=cores_max, memory_bytes_max=memory_bytes_max)
    size = WorkerSize(threads, memory_bytes=limit)
    if fit(1):
        assert divide(budget, hardware, size) == (max(filter(fit, range(65))), threads, limit)
    else:
        with pytest.raises(NoWorkerFits, match=r"it offers .*: lower"):
            divide(budget, hardware, size)


@given(st.builds(Hardware, cores, memory), memory, st.booleans())
def test_the_owners_memory_limit_holds_whatever_the_caller_wants(hardware, memory_bytes_max, is_unlimited):
    size = WorkerSize(is_memory_unlimited=is_unlimited)
    workers, _, limit = divide(Budget(memory_bytes_max=memory_bytes_max), hardware, size)
    assert 1 <= workers <= hardware.cores
    assert workers * limit <= memory_bytes_max
    assert limit >= 99 * MB


@pytest.mark.parametrize("limit", ["auto", None, 0, 0.25, "0.25", "2GiB", "1.5 GB", 2e9, 3 * GIB, 1])
@pytest.mark.parametrize("count", [1, 3, 12])
def test_a_memory_limit_means_what_it_means_to_dask(monkeypatch, limit, count):
    worker_memory = pytest.importorskip("distributed.worker_memory")
    from gossamer.mesh.integrations.dask.options import worker_size

    monkeypatch.setattr("distributed.system.MEMORY_LIMIT", 31 * GIB)
    expected = worker_memory.parse_memory_limit(limit, 1, count, logger=logging.getLogger())
    assert divide(Budget(), Hardware(count, 31 * GIB), worker_size(None, limit)).memory_bytes == (expected or 0)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("threads_per_worker", value) for value in (0, -1, 1.5, "2", True, 10**30)),
        *(("ignore_versions", value) for value in (True, None, [json])),
        *(("memory_limit", value) for value in (8, "8", "1B", -1, "", "GiB", "8 gigs", "nan", 10**400, True, [1])),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_wrong_size_of_a_worker_is_refused_before_anything_starts(name, value):
    pytest.importorskip("distributed")
    from gossamer.dask import MeshCluster

    with pytest.raises((TypeError, ValueError), match=name):
        MeshCluster(**{name: value})


def read(key, value):
    entry = ConfigEntry(f"dask.{key}", value, "the test", None)
    return settings_from({entry.key: entry})["dask"]


def test_settings_have_units_and_the_format_of_dask_worker():
    assert read("memory_bytes_max", "16GiB").memory_bytes_max == 16 * GIB
    assert read("cores_max", "4").cores_max == 4
    assert parse_resources(read("resources", "GPU=2, MEM=10e9 x=.5").resources) == {"GPU": 2, "MEM": 1e10, "x": 0.5}


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *(("cores_max", value) for value in ("0", "-1", "0.5", "half")),
        *(("memory_bytes_max", value) for value in ("16", "0", "50%")),
        *(
            ("resources", value)
            for value in ("GPU", "GPU=", "=1", "GPU=x", "GPU=0", "GPU=1e999", "a=1,a=2", 1, ["a=1"])
        ),
    ],
    ids=json.dumps,
)
def test_a_wrong_setting_is_refused(key, value):
    with pytest.raises(Misused, match="the test"):
        read(key, value)


def test_each_missing_internal_of_dask_is_named_with_both_versions(monkeypatch):
    distributed = pytest.importorskip("distributed")
    from gossamer import __version__
    from gossamer.dask import MeshCluster
    from gossamer.mesh.integrations.dask import internals

    internals.check()
    versions = re.escape(f"gossamer {__version__} does not work with distributed {distributed.__version__}")
    with monkeypatch.context() as patch:
        patch.delattr(distributed.Nanny, "instantiate")
        with pytest.raises(RuntimeError, match=f"{versions}.*Nanny.instantiate"):
            MeshCluster()
    monkeypatch.setattr(distributed.Scheduler, "worker_send", lambda self, address, msg: None)
    with pytest.raises(RuntimeError, match=f"{versions}.*'worker' in .*worker_send"):
        MeshCluster()

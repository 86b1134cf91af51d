"""Budgets, names and networks of a lab. Each test has its own machines, on three network namespaces."""

import json
import os
import re
import shutil
from importlib.util import find_spec

import pytest

from tests.lan.lan import lan_of
from tests.mesh.integrations.dask.lab import (
    Lab,
    change_address,
    cluster_folders,
    isolate,
    open_dask_ports,
    processes_on,
    until,
    write_files,
)

pytestmark = [
    pytest.mark.lan,
    pytest.mark.posix,
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.skipif(find_spec("distributed") is None, reason="needs gossamer[dask]"),
]
needs_two_cores = pytest.mark.skipif((os.cpu_count() or 1) < 2, reason="needs two cores")

GIB = 1 << 30
SHORT_TIMEOUTS = {"DASK_DISTRIBUTED__COMM__TIMEOUTS__TCP": "12s"}
WORKERS = (
    "sorted(([w.name.split('-')[0], w.nthreads, w.memory_limit, w.resources] "
    "for w in cluster.scheduler.workers.values()), key=str)"
)


@pytest.fixture
def lab(tmp_path):
    with lan_of(3, tmp_path) as lan, Lab(lan) as lab:
        yield lab


def caller_of(lab, user, variables=None, **options):
    return lab.caller(user, variables, secret_file=str(lab.lan.secret_file), name=user, **options)


def on(host):
    return f"[address for address in client.nthreads() if '//{host.address}:' in address]"


def settings(**values):
    return [word for key, value in values.items() for word in ("--set", f"dask.{key}={value}")]


@needs_two_cores
def test_without_options_the_workers_are_those_that_dask_would_start(lab):
    lab.machine(lab.first, cores=2)
    local = """if __name__ == "__main__":
        import json, distributed
        with distributed.LocalCluster(threads_per_worker=1, dashboard_address=None) as cluster:
            print(json.dumps([["h1", w.nthreads, w.memory_limit, {}] for w in cluster.scheduler.workers.values()]))
    """
    write_files(lab.spare.data, {"local.py": local})
    expected = json.load(lab.python(lab.spare, "local.py", cores=2).stdout)
    assert len(expected) == 2
    assert caller_of(lab, "ann").evaluate(WORKERS) == expected


@needs_two_cores
def test_callers_divide_the_budgets_and_the_command_shows_them(lab):
    lab.machine(lab.first, *lab.secret, *settings(memory_bytes_max="2GiB", resources="GPU=1"), cores=2)
    lab.machine(lab.spare, *lab.secret, *settings(memory_bytes_max="1GiB", cores_max=1), cores=2)

    def table(*arguments):
        return lab.gossamer(lab.first, "dask", *arguments).stdout.read()

    ann = caller_of(lab, "ann")
    ann.evaluate("client.wait_for_workers(3)")
    assert ann.evaluate(WORKERS) == [["h1", 1, GIB, {"GPU": 1}], ["h1", 1, GIB, {}], ["h2", 1, GIB, {}]]
    assert ann.evaluate("run(lambda: items.Path.home().name, resources={'GPU': 1})") == "h1"

    bob = caller_of(lab, "bob", threads_per_worker=2)
    assert bob.evaluate(WORKERS) == [["h1", 2, 2 * GIB, {"GPU": 1}]]
    bob.wait_for_text("h2 is left out: a worker needs 2 cores, and it offers 1: lower threads_per_worker or raise dask")

    until(lambda: "starting" not in table())
    first, spare = json.loads(table("--json"))
    assert [(row["name"], row["address"], row["cores"], row["memory_bytes"]) for row in (first, spare)] == [
        ("h1", lab.first.address, 2, 2 * GIB),
        ("h2", lab.spare.address, 1, GIB),
    ]
    assert [[*cluster.values()] for cluster in first["clusters"]] == [["ann", 2, 1, GIB], ["bob", 1, 2, 2 * GIB]]
    assert re.search(r"h1 .* working +2 +2.0 GiB +GPU=1 +3\.\d+ +20\S+ +ann \(2 workers\), bob \(1 worker\)", table())

    carl = caller_of(lab, "carl", memory_limit="1.5GiB")
    assert carl.evaluate(WORKERS) == [["h1", 1, 1.5 * GIB, {"GPU": 1}]]
    dora = caller_of(lab, "dora", memory_limit="3GiB")
    assert dora.wait() == 1
    assert re.search(
        r"RuntimeError: no machine.*h1 is left out: .* 3.0 GiB of memory, and it offers 2.0", dora.said(), re.S
    )


def test_workers_spill_to_the_temporary_directory_of_their_machine_and_leave_nothing(lab, tmp_path):
    node = lab.machine(lab.first, DASK_TEMPORARY_DIRECTORY=str(tmp_path / "disk"))
    ann = caller_of(lab, "ann")
    assert ann.evaluate("run(lambda: distributed.get_worker().local_directory)").startswith(f"{tmp_path}/disk/")
    ann.kill()
    until(lambda: processes_on(lab.first) == {node.pid})
    until(lambda: not [*(tmp_path / "disk").iterdir(), *cluster_folders(lab.first)])
    assert "leaked" not in node.said()


def test_two_machines_with_one_name_are_told_apart(lab):
    hosts = (lab.first, lab.spare)
    for host in hosts:
        lab.machine(host, name="ubuntu")
    ann = caller_of(lab, "ann")
    ann.evaluate("client.wait_for_workers(2)")
    for host in hosts:
        ann.evaluate(f"run(print, 'on {host.name}', workers={on(host)})")
        ann.wait_for_text(f"[ubuntu ({host.address})] on {host.name}\n")
        ann.evaluate(f"run(items.Path('result').touch, workers={on(host)})")
    ann.send("sys.exit()")
    assert ann.wait() == 0
    assert all(f"files on ubuntu ({host.address}) in {host.data}" in ann.said() for host in hosts)


@pytest.mark.skipif(find_spec("joblib") is None, reason="needs joblib")
def test_joblib_names_the_machine_of_an_error_and_keeps_what_it_was_told_to_scatter(lab):
    nodes = [lab.machine(host) for host in (lab.first, lab.spare)]
    ann = caller_of(lab, "ann")
    ann.evaluate("client.wait_for_workers(2)")
    ann.evaluate("bool((joblib := __import__('joblib'), data := __import__('numpy').ones(1000)))")
    ann.evaluate("bool(backend := joblib.parallel_config(backend='dask', scatter=[data]))")
    (note,) = ann.evaluate("caught(joblib.Parallel(2), [joblib.delayed(open)('absent.csv')]).__notes__")
    assert re.match(r"Raised on h[12] \(10\.77", note)

    total = "joblib.Parallel(2)(joblib.delayed(sum)(data) for _ in range(4))"
    assert ann.evaluate(total) == [1000] * 4
    ann.evaluate("data.fill(2)")
    for node in nodes:
        node.kill()
    until(lambda: ann.evaluate("client.nthreads()") == {})
    lab.machine(lab.first)
    lab.machine(lab.spare)  # with one worker, joblib runs items in the caller
    ann.evaluate("client.wait_for_workers(2)")
    assert ann.evaluate(total) == [1000] * 4, "the value at the time of the scatter, as on other clusters"


LARGE_ARGUMENTS = """
import sys, time
import joblib, numpy
from gossamer.dask import MeshCluster

class Slow:
    "Its transfer between workers takes long, on a network that works."
    def __reduce__(self):
        time.sleep(4)
        return Slow, ()

with MeshCluster(secret_file=sys.argv[1], memory_limit="400MB") as cluster, cluster.get_client() as client:
    client.wait_for_workers(2)
    workers = client.nthreads()
    arrays = [numpy.full(2_500_000, number) for number in range(60)]
    with joblib.parallel_config(backend="dask"):
        loop = joblib.Parallel(2, batch_size=1)
        assert loop(joblib.delayed(numpy.max)(array) for array in arrays) == [*range(60)]
    assert client.nthreads() == workers
    print("looped", file=sys.stderr, flush=True)
    first, second = workers
    client.submit(id, client.submit(Slow, workers=[first]), workers=[second]).result()
"""


@pytest.mark.skipif(find_spec("joblib") is None, reason="needs joblib")
def test_arguments_beyond_the_memory_of_workers_are_spilled_and_a_slow_transfer_causes_no_output(lab):
    for host in (lab.first, lab.spare):
        lab.machine(host)
    write_files(lab.desk.data, {"job/loop.py": LARGE_ARGUMENTS})
    caller = lab.python(lab.desk, "job/loop.py", lab.lan.secret_file)
    assert caller.wait() == 0
    assert caller.said().endswith("looped\n")


@pytest.mark.skipif(not shutil.which("nft"), reason="needs nftables")
def test_two_workers_that_cannot_connect_are_named_and_continue_after_the_repair(lab):
    for host in (lab.first, lab.spare):
        lab.machine(host)
    ann = caller_of(lab, "ann")
    ann.evaluate("client.wait_for_workers(2)")
    isolate(lab.first, lab.spare)
    ann.evaluate(f"(data := client.submit(abs, -3, workers={on(lab.first)}))")
    ann.evaluate(f"(squared := client.submit(items.square, data, workers={on(lab.spare)}))")
    ann.wait_for_text(f"h2 ({lab.spare.address}) cannot connect to h1 ({lab.first.address}), so items that need its")
    open_dask_ports(lab.first)
    assert ann.evaluate("squared.result()") == 9


def test_an_offline_laptop_keeps_its_own_cores_and_finds_the_others_again(lab):
    for host in (lab.desk, lab.first):
        lab.machine(host)
    ann = caller_of(lab, "ann", SHORT_TIMEOUTS)
    ann.evaluate("client.wait_for_workers(2)")

    change_address(lab.desk, None)
    assert ann.evaluate("run(items.square, 3)") == 9
    assert "to 127.0.0.1" in ann.said()

    change_address(lab.desk, "10.77.0.99")
    until(lambda: ann.evaluate(on(lab.first)) and ann.evaluate(on(lab.desk)))
    ann.evaluate(f"(data := client.submit(abs, -4, workers={on(lab.desk)}))")
    assert ann.evaluate(f"run(items.square, data, workers={on(lab.first)})") == 16
    assert "allow incoming" not in ann.said()


def test_a_worker_that_exceeds_its_memory_says_so(lab):
    lab.machine(lab.first, cores=1)
    ann = caller_of(lab, "ann", memory_limit="400MB")
    ann.evaluate("(held := client.submit(lambda: len([b'x' * 450_000_000, __import__('time').sleep(5)]))).key")
    ann.wait_for_text("memory budget. Restarting... Use smaller items, or a larger MeshCluster(memory_limit=...)")

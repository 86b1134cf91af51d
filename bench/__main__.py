"""``python -m bench [NAME…]`` runs these benches in turn, or all of them, each in a process of its own.

``python -m bench.NAME`` takes further arguments. With ``--json`` each figure is a JSON object on a line of standard
output (``table.py``), and the notes go to standard error.
"""

import argparse
import subprocess
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

ROOT = Path(__file__).parents[1]

BENCHES = {
    "discovery": "how soon two nodes find each other, beside Zenoh",
    "broadcast": "time for a write to reach five nodes, beside Zenoh",
    "replication": "50,000 operations to another node, beside aiohttp",
    "join": "a new node catching up on 20,000 operations",
    "idle": "traffic, wake-ups, memory and disk writes at rest, beside Zenoh",
    "messages": "a million messages, latency, requests; Zenoh, ZeroMQ, NATS",
    "agents": "a call by capability, beside node.request and Ray",
    "tasks": "tasks through three processes, beside Ray, DBOS and Temporal",
    "cluster": "a put over a long link beside an earlier release, and call_each beside a process pool",
    "folder_push": "the bytes that a push moves after one of 1,000 files has changed",
    "small_files": "CPU time of pushing and pulling 10,000 small files, beside rsync",
    "backups": "CPU time and memory of encrypted backups, beside plain ones",
    "commands": "gossamer exec and each on three nodes, beside GNU parallel",
    "dask_cluster": "CPU time of a MeshCluster, beside a Dask cluster that is started by hand",
    "dask_joblib": "joblib loops with large arrays on a MeshCluster, beside an earlier release",
    "task_release": "short and three-step tasks, beside another installation of gossamer",
    "start_release": "time to a first write, and idle memory, beside another installation of gossamer",
    "edits": "edits of texts and lists with many tombstones, beside an earlier release",
    "waits": "starts, first queries, blocking calls and short commands, beside an earlier release and SQLite",
    "consensus": "linearizable puts, and a killed leader, beside etcd",
    "gateways": "CPU time of an A2A call, beside a2a-sdk's own server",
    "bridges": "100,000 records into batched calls, beside the brokers' clients",
    "metrics": "CPU time that metrics add to a message and a call",
    "rights": "CPU time that invitations add, beside a mesh with a secret",
    "takeover": "agent discovery, and failover with calls in flight",
    "letters": "durable messages, and a flood to a slow reader",
    "folding": "flush latency during the compaction of 20 MB",
    "large": "event loop stalls while loading 100 MB",
    "embedded": "the same for 300,000 keys, at a join and a restart",
    "relay": "the cost of a relay hop, and thirty nodes in one process",
    "crdt": "values without a network, beside Yjs (pycrdt) and Loro",
    "tables": "single records among 100,000; loads, scans and joins, beside SQLite and Loro",
    "sql": "joins and groups over 100,000 records, beside SQLite",
    "shared_folder": "four processes on one directory, beside SQLite, and the pause at a takeover",
    "reads": "gets, pages, counts and joins on a node and in a shared directory, beside SQLite",
    "writes": "single writes, batches, deletes and transactions, through each way to a node, beside SQLite",
    "orm": "sessions of SQLAlchemy, and to_sql of pandas, beside the same code on SQLite",
    "size": "frames and bytes among 10, 100 and 1,000 simulated nodes",
    "many": "100 real nodes that start together, beside another installation of gossamer",
    "sim": "the simulator's speed, beside a heap and the stock loop",
    "shop": "a seed of examples/shop, beside a real start of its processes",
    "servers": "CPU time of a world with MariaDB, MongoDB or Mosquitto, beside a real start",
    "migrations": "seeds of a Django app that migrates once, beside migrating in each",
}

REFERENCES = {  # module: distribution
    "uvloop": "uvloop", "zenoh": "eclipse-zenoh", "zmq": "pyzmq", "nats": "nats-py", "pycrdt": "pycrdt", "loro": "loro",
    "ray": "ray", "dbos": "dbos", "temporalio": "temporalio", "simloop": "simloop",
}  # fmt: skip


def run(names: Sequence[str], *, as_json: bool = False, is_large: bool = False) -> int:
    """Run the named benches. Returns 0 if all of them succeed, else 1."""
    notes = sys.stderr if as_json else sys.stdout
    # Ray cannot be installed on Python 3.15, so the benches that use it give their own advice.
    absent = [name for module, name in REFERENCES.items() if module != "ray" and find_spec(module) is None]
    if absent:
        print(
            f"not installed, so not compared: pip install {' '.join(absent)}",
            file=notes,
        )
    worst = 0
    for name in names:
        print(f"\n== bench.{name}: {BENCHES[name]}", file=notes, flush=True)
        command = [sys.executable, "-m", f"bench.{name}", *(["--json"] if as_json else [])]
        if is_large and name == "tables":
            command.append("--large")
        worst = max(worst, abs(subprocess.run(command, cwd=ROOT, check=False).returncode))
    return min(worst, 1)


def main() -> int:
    """Return the exit code: 0 on success, and 1 if a bench fails."""
    parser = argparse.ArgumentParser(
        "python -m bench",
        description="Measure this machine: each figure beside its reference, as a ratio, in one run.",
        epilog="\n".join(f"{name:<14} {what}" for name, what in BENCHES.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", choices=BENCHES, metavar="NAME", help="by default, all run")
    parser.add_argument("--json", action="store_true", help="print each figure as JSON, one per line")
    parser.add_argument("--large", action="store_true", help="let `tables` measure a million records")
    options = parser.parse_args()
    return run(options.names or list(BENCHES), as_json=options.json, is_large=options.large)


if __name__ == "__main__":
    sys.exit(main())

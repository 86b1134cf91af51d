"""The command ``gossamer dask``."""

from pathlib import Path
from typing import Any

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.base.sizes import show_size
from gossamer.mesh.cli.input.options import client_of, command, node_options
from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.integrations.dask.protocol import DESCRIBE_S, NO_MACHINE, installed_versions

COLUMNS = ("name", "id", "address", "state", "cores", "memory", "resources", "python", "dask", "clusters")


@command("dask")
@node_options
def dask(data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List the machines that offer Dask workers, and their clusters.

    Cores and memory are what a machine offers to each cluster. Its state is "idle" or "working", or "unusable" if a
    cluster of this Python would leave it out. One that gives no details is "unknown". The reasons follow the table.
    """
    with client_of(data, mesh) as client:
        machines = client.ask("dask-machines", wait=2 * DESCRIBE_S, versions=installed_versions())
    output = Output(json=as_json)
    if not machines:
        output.value([], NO_MACHINE)
        return
    output.table([*map(_row, machines)], COLUMNS, full=machines)
    for machine in machines:
        if machine["problem"]:
            output.note(escape(f"{machine['label']}: {machine['problem']}"), hang=2)


def _row(machine: dict[str, Any]) -> dict[str, Any]:
    memory_bytes = machine["memory_bytes"]
    return {
        **machine,
        "id": machine["id"][:8],
        "memory": memory_bytes and show_size(memory_bytes),
        "resources": ",".join(f"{name}={amount:g}" for name, amount in machine["resources"].items()) or None,
        "clusters": ", ".join(map(_describe_cluster, machine["clusters"])) or None,
    }


def _describe_cluster(cluster: dict[str, Any]) -> str:
    workers = {0: "starting", 1: "1 worker"}.get(cluster["workers"], f"{cluster['workers']} workers")
    return f"{cluster['caller']} ({workers})"

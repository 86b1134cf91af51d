"""Dask clusters on the members of a mesh. The mesh finds and admits the machines, and Dask does the rest.

A ``cluster`` has a scheduler and a node in the caller's process. Its ``recruiter`` asks each ``machine`` to run the
program ``workers``. Start with ``protocol.py``. A machine's node never imports Dask.

``budget`` decides how many workers a machine starts, and ``endpoint`` where they find the scheduler.
``placement`` keeps an item from machines whose ``packages`` differ, or that would keep its output.
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("agents",),
    commands=(
        CommandEntry(
            "dask",
            "cli.commands:dask",
            "Agents and tasks",
            reach="any member",
            summary="List the machines that offer Dask workers, and their clusters.",
        ),
    ),
    entry_points={"up": "cli.plugin:DaskPlugin", "settings": "budget:DEFAULTS"},
    reader_requests=("mesh/dask-describe",),
    # Dask has no roles: the key of a cluster runs code on its caller and on all its workers.
    admin_requests={
        "mesh/dask-start": "start Dask workers",
        "mesh/dask-flush": "read the output of Dask workers",
        "mesh/dask-admit": "work for a Dask cluster",
        "mesh/dask-sources": "work for a Dask cluster",
        "mesh/dask-output": "work for a Dask cluster",
    },
)

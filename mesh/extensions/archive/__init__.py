"""The archive: finished tasks with their events, calls of agents, and mirrors of spaces.

``collector`` copies what ends on a node into that node's own file, ``local``. If the node has the URL of a database,
``forwarder`` sends it on from there, so an outage only delays. ``history`` reads both. ``interface`` is what a database
has to do, and each driver is named for its system.
"""

from mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("connections", "records", "agents", "tasks"),
    commands=(CommandEntry("history", "cli.history:history", "Agents and tasks", reach="any member"),),
    entry_points={"up": "cli.history:ArchivePlugin"},
    errors=("errors",),
    requests=("mesh/archive/fetch", "mesh/archive/find"),
    reader_requests=("mesh/archive/find", "mesh/archive/stays"),
)

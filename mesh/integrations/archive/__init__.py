"""The archive: a searchable history of finished tasks and agent calls, and database mirrors of spaces.

``collector`` copies the tasks and calls that end on a node into that node's own file, ``local``. If the node has the
URL of a database, ``forwarder`` sends them on from there, so an outage only delays. ``history`` reads both.
``interface`` defines the driver interface, and each driver is named for its database.
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("connections", "records", "agents", "tasks"),
    commands=(CommandEntry("history", "cli.history:history", "Agents and tasks", reach="any member"),),
    entry_points={"up": "cli.history:ArchivePlugin"},
    errors=("errors",),
    requests=("mesh/archive/fetch", "mesh/archive/find"),
    reader_requests=("mesh/archive/find", "mesh/archive/stays"),
)

"""Consensus: locks, leaders and linearizable keys. A node imports its parts when they are first used."""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("records", "agents"),
    commands=(
        CommandEntry("voters", "cli.voters:voters", "Locks and consensus", reach="any member"),
        CommandEntry("consensus", "cli.use:consensus", "Locks and consensus"),
        CommandEntry("lock", "cli.locks:lock", "Locks and consensus", reach="any member"),
        CommandEntry("locks", "cli.locks:locks", "Locks and consensus", reach="any member"),
        CommandEntry("leader", "cli.locks:leader", "Locks and consensus", reach="any member"),
        CommandEntry("kv", "cli.kv:kv", "Locks and consensus", reach="any member"),
    ),
    entry_points={"up": "cli.use:ConsensusPlugin", "voters": "voter_requests:VotersStatus"},
    errors=("base.errors",),
    spaces=("mesh.consensus", "mesh.voters"),
    requests=("mesh/consensus",),
    # The last two carry reads and writes, and their handlers check each.
    reader_requests=("mesh/consensus", "mesh/voters", "mesh/voters/request"),
    long_polls=("mesh/voters/request",),
    # The id that the node had offered to the voters may have voted since the backup.
    dropped_at_restore=(("voters", b"o", b"p"),),
)

"""The data model of a replica: its state, the formats of logs and snapshots, and the effects that it can request."""

"""One space on this node: its document, one log per writer, snapshots, and repair after faults."""

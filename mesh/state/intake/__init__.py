"""Frames and snapshots from other nodes: checked, ordered, applied."""

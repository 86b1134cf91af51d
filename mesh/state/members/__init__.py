"""Tracks what other members have on disk, for write confirmations, quorums, log compaction and repair."""

"""Receives frames and snapshots from other nodes, and verifies them before they reach a replica."""

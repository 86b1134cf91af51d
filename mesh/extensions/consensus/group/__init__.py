"""Runs Raft on a node: the log on disk, messages between voters, forwarding from any member, and the list of voters.

Start with ``group.py``.
"""

"""Raft without I/O (Ongaro 2014, "Consensus: Bridging Theory and Practice"). Section numbers refer to that thesis.

``machine`` has the rules and why they are safe, ``log`` the entries in memory, ``progress`` what a leader knows of a
follower, ``wire`` what is sent and stored, and ``interface`` what the shell gives and gets.
"""

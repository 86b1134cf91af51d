"""Simulated machines: disk, network, discovery, and the clock that a program sees."""

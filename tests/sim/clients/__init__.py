"""Simulated users of our own scenarios."""

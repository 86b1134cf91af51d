"""Simulator support for Raft consensus: invariant checkers, clients and scenarios."""

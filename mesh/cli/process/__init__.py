"""Runs a node as a process, for ``gossamer up`` and the other long-running commands."""

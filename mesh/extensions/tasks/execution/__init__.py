"""Runs a task's function on the node that owns it, and replays what is recorded."""

"""Decides when and on which node a task runs."""

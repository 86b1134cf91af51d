"""Shared parts of the state package: services, storage keys, write permissions, and the reorder buffer."""

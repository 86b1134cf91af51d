"""The commands for private namespaces."""

"""Exports the metrics of a node: as text for Prometheus, and as the last hour of all members for the page."""

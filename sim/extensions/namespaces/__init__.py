"""Simulator scenarios for private namespaces."""

"""Simulator scenarios for the blob store."""

"""Simulator scenarios for folder synchronisation."""

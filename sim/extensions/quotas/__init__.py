"""Simulator scenarios for quotas."""

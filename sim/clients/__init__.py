"""Simulated users and their operations."""

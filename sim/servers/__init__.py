"""Runs real PostgreSQL and Redis servers as simulated hosts, in virtual time."""

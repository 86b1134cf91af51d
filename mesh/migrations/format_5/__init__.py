"""Reads data of format 5, whose blocks have no rows."""

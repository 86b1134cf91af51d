"""Every way to read a table, compared with plain Python."""

"""Stores records: the journal, SQLite, and memory for nodes without a disk."""

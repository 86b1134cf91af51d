"""Reads data of format 1, which does not record its mesh."""

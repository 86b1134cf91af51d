"""Simulates operating system processes in one interpreter, each with its own threads, loops, signals and modules."""

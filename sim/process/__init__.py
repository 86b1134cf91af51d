"""What a simulated process has of its own: threads, event loops, signals and modules."""

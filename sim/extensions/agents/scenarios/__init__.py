"""The scenarios of agents, which ``gossamer sim list`` shows."""

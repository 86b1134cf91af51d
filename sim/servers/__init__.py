"""Real servers as the programs of simulated hosts."""

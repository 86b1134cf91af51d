"""The commands that run and call agents, and crews."""

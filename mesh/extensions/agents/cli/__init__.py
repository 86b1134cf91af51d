"""The commands that call agents and run them, alone or as a crew (several agent processes from one TOML file)."""

"""The configuration of a member: its flags, its environment and its TOML file."""

"""Formats the name of a setting as an environment variable, and for the remedy in an error message."""

VARIABLE_PREFIX = "GOSSAMER_"


def variable_of(key: str) -> str:
    """The environment variable for a key of the configuration file."""
    return VARIABLE_PREFIX + key.replace(".", "_").upper()


def how_to_set(key: str) -> str:
    """Name a setting such as ``state.spaces_max`` for a program and for the command line."""
    group, name = key.split(".")
    return f"{group.capitalize()}Config.{name} (--set {key}=…)"

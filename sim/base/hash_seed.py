"""The hash seed of this process, which decides the order of a set of strings.

Python reads it at its start, so no world can set it. ``gossamer sim`` starts again with a fixed one instead.
"""

import os
import sys

VARIABLE = "PYTHONHASHSEED"
DEFAULT = 0  # of ``gossamer sim``; ``gossamer/__main__.py`` has the same value
HASH_SEED_MAX = (1 << 32) - 1


def _of_this_process() -> int | None:
    if not sys.flags.hash_randomization:
        return 0
    text = "" if sys.flags.ignore_environment else os.environ.get(VARIABLE, "")
    # A zero was set after the start, as by a conftest.py, and had no effect.
    return int(text) if text.isdecimal() and int(text) else None


CURRENT = _of_this_process()  # None if Python has chosen it at random
FOR_CHILDREN = DEFAULT if CURRENT is None else CURRENT  # of the processes that run seeds for this one
UNKNOWN = (
    "This run had a random hash seed, so a failure that depends on the order of a set of strings may not replay. "
    f"Start pytest with {VARIABLE}={DEFAULT}, or another number, to fix that order."
)


def with_hash_seed(command: str) -> str:
    """Return a line for the shell that runs ``command`` with this process's hash seed, if that is known."""
    if CURRENT is None:
        return command
    return f"$env:{VARIABLE}={CURRENT}; {command}" if os.name == "nt" else f"{VARIABLE}={CURRENT} {command}"


def sim_command(arguments: str) -> str:
    """Return a command of ``gossamer sim`` that has the same hash seed as this process."""
    command = f"gossamer sim {arguments}"
    return command if CURRENT == DEFAULT else with_hash_seed(command)

"""The names under which a journal records operations, and how messages show them."""

from collections.abc import Iterable

NAMES_SHOWN = 5  # operations that a message lists
EMPTY_NAME = '""'  # is recorded for a step that is named "", since "" stands for the task's own function

# No step or question may have a name that begins with TIMER, so names with these prefixes cannot collide with theirs.
TIMER = "\0"  # begins the operation of a sleep, or of a wait for a child
NAMED = "name/"  # follows TIMER if the function has named the sleep
CANCEL = f"{TIMER}cancel/"  # begins a cancel in the order of calls
SIGNAL = f"{TIMER}{NAMED}{TIMER}signal/"  # begins a call that receives or sends a signal; it outlasts checkpoints


def is_unnamed(operation: str) -> bool:
    """Return whether ``operation`` is a sleep without a name, or a wait for a child.

    These are numbered from the last checkpoint, so their names are used again after the next one.
    """
    return operation.startswith(TIMER) and not operation.startswith(NAMED, len(TIMER))


def shown_names(operations: Iterable[str]) -> str:
    """List the steps, questions and children among ``operations`` for a message. Returns "" if there is none."""
    names = [name for name in dict.fromkeys(operations) if name and not name.startswith(TIMER)]
    text = ", ".join(f"{name!r:.200}" for name in names[:NAMES_SHOWN])
    return text if len(names) <= NAMES_SHOWN else f"{text} and {len(names) - NAMES_SHOWN} more"

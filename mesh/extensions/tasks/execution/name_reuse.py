"""Detects a step name that is reused after a checkpoint, even if the task restarted between the two uses.

A function that continues from a checkpoint rightly calls the steps before its loop again, so the name alone proves
nothing. A call is taken for a second use if the function has read ``ctx.restored``, and passes other arguments.
"""

from typing import Any
from zlib import crc32

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.tasks.execution.names import OperationNames
from gossamer.mesh.extensions.tasks.execution.replay import bounded_names
from gossamer.mesh.extensions.tasks.journal.errors import NameInUse
from gossamer.mesh.extensions.tasks.journal.status import Status

# Only the beginning of large arguments is compared. Digests are stored, so other limits would make a replayed call
# look like a second use.
ITEMS_MAX = 16
DEPTH_MAX = 4
CHARS_MAX = 1000

log = escaping_logger("gossamer.tasks")


class NameReuse:
    """The digests of the arguments of one attempt's calls, until a checkpoint records them."""

    def __init__(self, names: OperationNames) -> None:
        self._names = names
        self._digests: dict[str, int] = {}

    def use(self, name: str, digest: int, status: Status, *, is_child: bool) -> str:
        """Do what ``OperationNames.use`` does, for a call outside of steps whose arguments have ``digest``."""
        operation = self._names.use(name, None)
        while status.checkpoint.digests.get(operation, digest) != digest and operation in status.outcomes:
            may_be_called_again = status.has_failed(operation) and operation not in status.onces.begun
            if not may_be_called_again:
                _report_reuse(name, status, is_child=is_child)
                break
            # The restored function has skipped the call that failed. This one is "NAME (2)", as without a restart.
            self._names.fail(operation)
            operation = self._names.use(name, None)
        if status.checkpoint.digests.get(operation) != digest:
            self._digests[operation] = digest
        return operation

    def take(self) -> dict[str, int]:
        """Return the digests that no checkpoint has yet, as many as fit into one, and forget all of them."""
        digests = self._digests
        self._digests = {}
        return {name: digests[name] for name in bounded_names(digests)}


def _report_reuse(name: str, status: Status, *, is_child: bool) -> None:
    reuse = NameInUse(
        f"the step {name!r} was used already before the last checkpoint, with other arguments: give each "
        f"its own name, as in f'{name}-{{i}}'; a question and a child take `name=`. If it is the same "
        "step, call it before you read `ctx.restored`"
    )
    if is_child:
        raise reuse
    # The arguments of a step may rightly vary from run to run, so an error would break correct programs.
    log.warning("the task %s gets a recorded result that may be wrong: %s", status.id, reuse)


def digest_of(arguments: Any) -> int:
    """Return a digest of the plain values in ``arguments``, which is the same in each process."""
    return crc32(_outline(arguments, DEPTH_MAX).encode())


def _outline(value: Any, depth: int) -> str:
    kind = type(value)
    if kind is int:
        # ``repr`` refuses an integer of over 4,300 digits.
        return hex(value)
    if kind in (str, bytes):
        return f"{len(value)}{value[:CHARS_MAX]!a}"
    if value is None or kind in (bool, float):
        return repr(value)
    if depth and kind in (list, tuple):
        items = ",".join(_outline(item, depth - 1) for item in value[:ITEMS_MAX])
        return f"{len(value)}[{items}]"
    if depth and kind is dict and len(value) <= ITEMS_MAX:
        # Equal dicts may differ in their order.
        pairs = sorted(_outline(pair, depth) for pair in value.items())
        return "{" + ",".join(pairs) + "}"
    # The text of another object may differ between processes, by its address or by the order of a set.
    return "?"

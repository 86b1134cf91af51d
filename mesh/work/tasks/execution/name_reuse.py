"""Notices a name that is used again after a checkpoint, when a restart lies between the two uses.

A function that continues from a checkpoint rightly calls the steps before its loop again, so the name alone says
nothing. A call is taken for a second use if the function has read ``ctx.restored``, and passes other arguments.
"""

from __future__ import annotations

from typing import Any
from zlib import crc32

from mesh.base.loggers import escaping_logger
from mesh.work.tasks.execution.replay import Names, bounded_names
from mesh.work.tasks.journal.errors import NameInUse
from mesh.work.tasks.journal.status import Status

ITEMS_MAX, DEPTH_MAX, CHARS_MAX = 16, 4, 1000  # of the arguments, only so much is compared

log = escaping_logger("gossamer.tasks")


class NameReuse:
    """The digests of the arguments of one attempt's calls, until a checkpoint records them."""

    def __init__(self, names: Names) -> None:
        self._names = names
        self._digests: dict[str, int] = {}

    def use(self, name: str, digest: int, status: Status, *, is_child: bool) -> str:
        """As ``Names.use``, for a call outside of steps. A step only gets a warning: its arguments may rightly vary."""
        operation = self._names.use(name, None)
        while status.digests.get(operation, digest) != digest and operation in status.outcomes:
            if not status.has_failed(operation) or operation in status.begun:
                reuse = NameInUse(
                    f"the step {name!r} was used already before the last checkpoint, with other arguments: give each "
                    f"its own name, as in f'{name}-{{i}}'; a question and a child take `name=`. If it is the same "
                    "step, call it before you read `ctx.restored`"
                )
                if is_child:
                    raise reuse
                log.warning("the task %s gets a recorded result that may be wrong: %s", status.id, reuse)
                break
            self._names.fail(operation)
            operation = self._names.use(name, None)
        if status.digests.get(operation) != digest:
            self._digests[operation] = digest
        return operation

    def take(self) -> dict[str, int]:
        """Those that no checkpoint has yet, as many as fit into one."""
        digests, self._digests = self._digests, {}
        return {each: digests[each] for each in bounded_names(digests)}


def digest_of(arguments: Any) -> int:
    """A number that is the same in each process. Only plain values count."""
    return crc32(_outline(arguments, DEPTH_MAX).encode())


def _outline(value: Any, depth: int) -> str:
    kind = type(value)
    if kind is int:
        return hex(value)
    if kind in (str, bytes):
        return f"{len(value)}{value[:CHARS_MAX]!a}"
    if value is None or kind in (bool, float):
        return repr(value)
    if depth and kind in (list, tuple):
        return f"{len(value)}[{','.join(_outline(each, depth - 1) for each in value[:ITEMS_MAX])}]"
    if depth and kind is dict and len(value) <= ITEMS_MAX:
        return f"{{{','.join(sorted(_outline(each, depth) for each in value.items()))}}}"
    return "?"

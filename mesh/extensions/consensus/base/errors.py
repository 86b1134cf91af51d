"""Errors of locks, leaders and linearizable keys.

```text
MeshError
├── NoQuorum              no majority of the voters has answered; see ``may_take_effect``
│   └── OutcomeUnknown    and the write may still take effect
├── VersionMismatch       the condition of a write does not hold
├── Compacted             a watch or a list has fallen behind the history
├── ConsensusFull         the keys or leases have reached their limit
├── ConsensusRefused      wrong settings, passwords or certificates
├── LockTimeout           another one holds the lock
└── LeaseLost             the lease has expired
```
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from gossamer.crdt.core.root_errors import NotPermitted, TryAgain
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.records.errors import NoQuorum
from gossamer.transport.identity import NodeId

__all__ = [
    "Compacted",
    "ConsensusFull",
    "ConsensusRefused",
    "LeaseLost",
    "LockTimeout",
    "NoQuorum",
    "OutcomeUnknown",
    "VersionMismatch",
]


class OutcomeUnknown(NoQuorum):
    """A write was sent, and no majority has confirmed it in time. It may have taken effect, or may do so later.

    Read the key to find out, or repeat the write with ``if_version``.
    """


def no_quorum(
    what: str,
    missing: Iterable[str] = (),
    *,
    nodes: Iterable[NodeId] = (),
    why: str = "",
    remedy: str = "",
    may_take_effect: bool = False,
) -> NoQuorum:
    """The error for ``what``, such as "a write": ``OutcomeUnknown`` if it may have reached a log, else ``NoQuorum``.

    ``missing``: the names of the voters that did not answer. ``nodes``: their ids, if they are members. ``why``
    replaces the sentence that names them.
    """
    kind = OutcomeUnknown if may_take_effect else NoQuorum
    missing = tuple(missing)
    why = why or (f"no answer from {', '.join(missing)}" if missing else "they did not answer in time")
    outcome = "It may still take effect" if may_take_effect else "Nothing changed"
    remedy = remedy or "Try again when a majority is back; `gossamer voters list` shows them"
    error = kind.__new__(kind)
    error.args = (f"{what} needs a majority of the voters: {why}. {outcome}. {remedy}",)
    error.record = ""
    error.nodes = tuple(nodes)
    error.missing = missing
    error.may_take_effect = may_take_effect
    return error


@contextmanager
def needed_for(what: str) -> Iterator[None]:
    """Let a ``NoQuorum`` name ``what`` the program has called, instead of the step that has failed."""
    try:
        yield
    except NoQuorum as error:
        _, needs, rest = str(error).partition(" needs a majority")
        if needs:
            error.args = (what + needs + rest,)
        raise


class VersionMismatch(MeshError):
    """``key`` has the version ``actual``, and the write required ``expected``. 0 means that the key does not exist.
    Nothing was written."""

    def __init__(self, key: str, expected: int, actual: int) -> None:
        found = f"has version {actual}" if actual else "does not exist"
        wanted = f"version {expected}" if expected else "that it does not exist"
        super().__init__(f"{key!r} {found}, and the write requires {wanted}. Nothing was written. Read the key again")
        self.key = key
        self.expected = expected
        self.actual = actual


class Compacted(MeshError):
    """The changes after version ``after`` are no longer kept. A watch can begin after ``oldest`` or later.

    If ``after`` is the greater one, the store has not reached that version, and ``oldest`` is its newest.
    """

    def __init__(self, after: int, oldest: int) -> None:
        why = f"the changes after version {after} are no longer kept, only those after {oldest}"
        if after > oldest:
            why = f"version {after} is ahead of the keys, which are at {oldest}: they were restored or replaced"
        super().__init__(f"{why}. List the keys again, and watch after the version of that list")
        self.after = after
        self.oldest = oldest


class ConsensusFull(MeshError):
    """The voters hold as many keys or leases as they can. Nothing was written. Reading and deleting still work."""

    def __init__(self, why: str, remedy: str = "Delete keys, and keep large values in blobs") -> None:
        super().__init__(f"{why}. Nothing was written. {remedy}")


class ConsensusRefused(NotPermitted):
    """The request was refused for a reason that waiting does not fix, such as a wrong password. Nothing changed. The
    text has the cause and the remedy."""


class LockTimeout(TryAgain, TimeoutError):
    """``holder`` still held the lock or leadership ``name`` after ``timeout_s``. The caller has left the queue."""

    def __init__(self, name: str, holder: str, timeout_s: float) -> None:
        waited = f" after {timeout_s:g} s" if timeout_s else ""
        super().__init__(f"{name!r} is held by {holder!r}{waited}. Try again later, or with a longer timeout")
        self.name = name
        self.holder = holder
        self.timeout_s = timeout_s


class LeaseLost(MeshError):
    """The lease on ``name`` has ended, so another one may hold it by now. Stop the work that it protects."""

    def __init__(self, name: str = "", why: str = "it has expired") -> None:
        lease = f"the lease on {name!r}" if name else "the lease"
        super().__init__(f"{lease} was lost: {why}. Another caller may hold it. Stop the work, and acquire it again")
        self.name = name
        self.why = why

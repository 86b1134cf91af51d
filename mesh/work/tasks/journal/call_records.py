"""What the journal of a task records about the arguments of each ``once``, question and child."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from crdt.typed.fields import fields_of
from crdt.typed.plain import SCALARS
from mesh.work.agents.digests import OPAQUE, digest
from mesh.work.tasks.journal.entries import CallDiffered, CallDigested

# Digests are stored under their paths, so these limits and the form of a path must not change.
PARTS_MAX = 32  # of one call; a value that would need more has one digest as a whole
KEY_CHARS_MAX = 40
ARGUMENT_LIST = "the list of arguments"

Digests: TypeAlias = dict[str, bytes]
"""The digests of the arguments of one call, by a path such as "argument 1.amount"."""


def digests_of(arguments: dict[str, Any]) -> Digests:
    """Return a digest for each part of ``arguments``, so that a time in one field hides no change of another."""
    if len(arguments) > PARTS_MAX:
        return {ARGUMENT_LIST: digest(arguments)}
    digests: Digests = {}
    pending = deque((name, arguments[name]) for name in sorted(arguments))
    while pending:
        path, value = pending.popleft()
        parts = _parts_of(value)
        if not parts or len(digests) + len(pending) + len(parts) > PARTS_MAX:
            digests[path] = digest(value)
            continue
        digests[path] = b""
        # A class may gain or lose a field in a deploy. The keys of a dict and the length of a list are data.
        if isinstance(value, dict | list | tuple):
            digests[f"the items of {path}"] = digest(sorted(parts))
        pending.extend((path + key, parts[key]) for key in sorted(parts))
    digests[ARGUMENT_LIST] = digest({name for name in arguments if digests[name] != OPAQUE})
    return digests


def _parts_of(value: Any) -> dict[str, Any]:
    """Return the parts of ``value`` by their step in a path, or none if it is compared as a whole."""
    if isinstance(value, list | tuple):
        if len(value) > PARTS_MAX or SCALARS.issuperset(map(type, value)):
            return {}
        return {f"[{index}]": item for index, item in enumerate(value)}
    try:
        fields = value if isinstance(value, dict) else fields_of(value)
    except Exception:  # noqa: BLE001 - reading a field may run code of the application
        return {}
    if not fields or len(fields) > PARTS_MAX or not all(map(_is_field_name, fields)):
        return {}
    return {f".{name}": item for name, item in fields.items()}


def _is_field_name(key: Any) -> bool:
    return type(key) is str and len(key) <= KEY_CHARS_MAX and key.isascii() and key.isidentifier()


def differing(one: Digests, other: Digests) -> set[str]:
    """Return the paths that both have, with different digests."""
    return {path for path, value in one.items() if other.get(path, value) != value}


@dataclass(slots=True)
class CallRecord:
    """One call as it was first made, by the code with the fingerprint ``code``, and as replays have made it."""

    entry: CallDigested
    code: bytes
    seen: dict[bytes, Digests]  # the last digests, by the fingerprint of the code
    varying: frozenset[str] = frozenset()  # the paths that have differed between two runs of the same code

    def varying_with(self, code: bytes, digests: Digests) -> frozenset[str]:
        """Return what ``varying`` is after a run of ``code`` that has these digests."""
        return self.varying | differing(self.seen.get(code, {}), digests)


@dataclass(slots=True)
class CallRecords:
    """The calls of one task, and whether it is held because a replay has differed from them."""

    code: bytes = b""  # the fingerprint of the owner's code
    by_name: dict[str, CallRecord] = field(default_factory=dict)
    expected: dict[str, CallRecord] = field(default_factory=dict)  # those that a replay has to make again
    accepted: set[str] = field(default_factory=set)  # calls that the next replay records anew
    hold: str = ""  # why the task is held; it stays while the same code tries again
    was_accepted: bool = False  # since the last start

    def start(self, code: bytes) -> None:
        """Note that a new owner runs ``code``."""
        if code != self.code:
            self.hold = ""
        self.code = code
        self.was_accepted = False

    def apply(self, entry: CallDigested | CallDiffered) -> None:
        if isinstance(entry, CallDigested):
            record = CallRecord(entry, self.code, {self.code: entry.digests})
            self.by_name[entry.name] = record
            self.expected[entry.name] = record
            self.accepted.discard(entry.name)
        elif entry.name in self.by_name:
            record = self.by_name[entry.name]
            record.varying = record.varying_with(self.code, entry.digests)
            record.seen[self.code] = entry.digests

    def accept(self) -> None:
        """Let the calls of the next replay count as the recorded ones."""
        self.accepted.update(self.by_name)
        self.by_name.clear()
        self.expected.clear()
        self.hold = ""
        self.was_accepted = True

    def forget_error_path(self, step: str | None = None) -> None:
        """Stop expecting the last calls that handled an error, which the next attempt or try of ``step`` may lack."""
        while self.expected:
            last = next(reversed(self.expected.values())).entry
            if not last.handles_error or step not in (None, *last.steps):
                return
            self.expected.popitem()

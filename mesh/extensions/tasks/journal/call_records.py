"""What the journal of a task records about the arguments of each ``once``, question and child."""

from dataclasses import dataclass, field
from typing import TypeAlias

from gossamer.mesh.extensions.tasks.journal.entries import CallDiffered, CallDigested

Digests: TypeAlias = dict[str, bytes]
"""The digests of the arguments of one call, by a path such as "argument 1.amount"."""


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
    cleaned_up: str = ""  # ``Ended.cleaned_up`` before the last retry
    last_waits: frozenset[str] = frozenset()  # in which an earlier owner has left the task, until it advances
    waiting_code: bytes = b""  # the fingerprint of that owner's code
    _codes: dict[bytes, bytes] = field(default_factory=dict)  # see ``identify``

    @property
    def has_deploy(self) -> bool:
        """Whether the owners of the task have had different code."""
        return len(set(self._codes.values())) > 1

    def identify(self, text: bytes, tree: bytes = b"") -> bytes:
        """Return the canonical fingerprint (``code``) of all versions with the same ``text`` or ``tree``."""
        return self._codes.get(text) or self._codes.get(tree) or text

    def start(self, text: bytes, tree: bytes) -> None:
        """Note that a new owner runs the code with this fingerprint."""
        code = self.identify(text, tree)
        self._codes.update({part: code for part in (text, tree) if part})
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
        self.expect_nothing()

    def expect_nothing(self) -> None:
        """Let a replay skip all calls so far."""
        self.expected.clear()
        self.cleaned_up = ""

    def retry_warning(self) -> str:
        """Return what a person has to know about the last retry, or ""."""
        return self.cleaned_up and (
            f"it has run {self.cleaned_up:.500} to handle an error, and continues as if it had not. If that has "
            "undone earlier work, its result is wrong: cancel it, and submit a new task. `ctx.undo` prevents this"
        )

    def on_rewind(self) -> None:
        """Compare the next replay like one of other code, since the steps that run again may have other results."""
        for record in self.by_name.values():
            record.seen.clear()

    def forget_error_path(self, step: str | None = None) -> None:
        """Stop expecting the last calls that handled an error, which the next attempt or try of ``step`` may lack."""
        while self.expected:
            last = next(reversed(self.expected.values())).entry
            if not last.handles_error or step not in (None, *last.steps):
                return
            self.expected.popitem()

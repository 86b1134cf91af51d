"""The states of a task, and its head: the summary that keepers store beside the journal for lists and scheduling."""

from typing import Literal, TypeAlias

import msgspec

from gossamer.mesh.extensions.tasks.journal.entries import Parked, Preference

State: TypeAlias = Literal[
    "created",
    "pending",
    "scheduled",
    "initializing",
    "processing",
    "checkpointing",
    "paused",
    "waiting_input",
    "waiting_auth",
    "retrying",
    "recovering",
    "completed",
    "failed",
    "canceled",
    "rejected",
    "unknown",
]

ENDED: frozenset[State] = frozenset({"completed", "failed", "canceled", "rejected"})
WAITING: frozenset[State] = frozenset({"scheduled", "paused", "waiting_input", "waiting_auth", "retrying"})

RESTORED = (
    "it is held, since it was restored from a backup, and may have continued after that. Check its effects. Then "
    "cancel it, or continue it with `gossamer task resolve {id} --accept`, which can repeat a `once`"
)


def restored_state(state: State) -> State:
    """Return the state to show for an open task that is held after a restore. Its questions can still be answered."""
    return state if state in ("paused", "waiting_input", "waiting_auth") else "pending"


class Head(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The summary of a task, with which it can be listed and assigned without reading its journal.

    ``Status.head`` computes it, and most fields are as in ``Status`` or ``Submitted``. It is stored as a map, so the
    encoded names of its fields must never change. That map is flat, and so is this class: msgspec cannot flatten
    nested structures, and every keeper decodes the head at each change of its copy.
    """

    name: str
    namespace: str
    priority: int
    state: State
    version: str | None = None
    at_ms: int = 0  # when the task was submitted
    by: str = ""
    until_ms: int | None = None
    ttl_ms: int = 0
    progress: float = 0.0
    text: str = ""
    question: str | None = None  # the name of the first open question
    is_child_asking: bool = False  # that question is a child's
    owner: str = ""
    epoch: int = 0
    deaths: int = 0
    silent: tuple[str, ...] = ()
    is_busy: bool = False
    starts: int = 0
    attempts: int = 0  # the number of failed attempts
    has_failed_try: bool = False  # of a step that is still open
    next_ms: int | None = None
    delay_ms: int = 0  # see ``Released``
    ended_ms: int | None = None
    keep_ms: int = 0
    error: str = ""
    requests: int = msgspec.field(default=0, name="wishes")  # see ``Ended``
    request: str = "resume"  # the last request; "resume" if there was none
    request_by: str = ""
    left: str = ""  # why ``owner`` no longer has the task, after a release or a retry
    count: int = 0  # the number of entries that this head summarizes
    is_migrated: bool = False
    start_ms: int | None = None
    start_delay_ms: int = 0
    agent: str | None = None
    preference: Preference | None = None
    parent: str | None = None
    is_joining: bool = False  # the task waits for a child
    has_attached: bool = False  # it has children that must be canceled when it ends
    is_backing_off: bool = False
    unsettled: bytes = b""  # the fingerprint of the arguments, while the key is not settled
    is_resumable: bool = False  # although it is canceled, its record has to stay open
    parked: Parked | None = None
    is_held: bool = False  # it continues when a person accepts that; ``left`` has the reason
    held_child: str = ""  # the id of a descendant that is held
    signal: str = ""  # the first one for which it waits
    cleanup_state: State | None = None  # of its clean-up, while that continues after its end
    is_forced: bool = False  # see ``Requested``
    next_undo: str | None = None  # the name of the undo that runs now, or would run first
    queued_ms: int = 0
    is_undo: bool = False

    @property
    def open_state(self) -> State:
        """See ``Status``."""
        return self.cleanup_state or self.state

    @property
    def was_computing(self) -> bool:
        """Whether the task may have caused the death of its owner. This must agree with ``Status.was_computing``."""
        is_waiting = self.open_state in WAITING or self.is_joining or self.is_backing_off
        return self.is_busy or not is_waiting


decode_head = msgspec.msgpack.Decoder(Head).decode

"""The states of a task, and the summary that keepers store beside its journal."""

from __future__ import annotations

from typing import Literal, TypeAlias

import msgspec

State: TypeAlias = Literal[
    "created", "pending", "scheduled", "initializing", "processing", "checkpointing", "paused", "waiting_input",
    "waiting_auth", "retrying", "recovering", "completed", "failed", "canceled", "rejected", "unknown",
]  # fmt: skip

ENDED: frozenset[State] = frozenset({"completed", "failed", "canceled", "rejected"})
WAITING: frozenset[State] = frozenset({"scheduled", "paused", "waiting_input", "waiting_auth", "retrying"})


class Head(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The summary of a task that is stored beside its journal, for lists and for assigning it. ``count``: entries.
    ``is_joining``: it waits for a child. ``has_attached``: it has children that must be canceled at its end."""

    name: str
    namespace: str
    priority: int
    state: State
    version: str | None = None
    at_ms: int = 0
    by: str = ""
    until_ms: int | None = None
    ttl_ms: int = 0
    progress: float = 0.0
    text: str = ""
    question: str | None = None
    owner: str = ""
    epoch: int = 0
    deaths: int = 0
    silent: tuple[str, ...] = ()
    is_busy: bool = False
    starts: int = 0
    attempts: int = 0
    next_ms: int | None = None
    delay_ms: int = 0
    ended_ms: int | None = None
    keep_ms: int = 0
    error: str = ""
    requests: int = msgspec.field(default=0, name="wishes")
    request: str = "resume"
    request_by: str = ""
    left: str = ""
    count: int = 0
    is_migrated: bool = False
    start_ms: int | None = None
    agent: str | None = None
    parent: str | None = None
    is_joining: bool = False
    has_attached: bool = False
    is_backing_off: bool = False


decode_head = msgspec.msgpack.Decoder(Head).decode

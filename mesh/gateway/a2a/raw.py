"""Carries events and messages of an ``AgentExecutor`` through the mesh unchanged."""

from __future__ import annotations

from typing import Any

from a2a.types import Message, TaskArtifactUpdateEvent, TaskStatusUpdateEvent
from google.protobuf.message import DecodeError

RAW = "$a2a"
MESSAGE = "a2a_message"  # a parameter of this name gets the whole message
FRAGMENT_BYTES = 90 << 10  # an event of a task has at most 96 KiB
KINDS = {each.DESCRIPTOR.name: each for each in (Message, TaskArtifactUpdateEvent, TaskStatusUpdateEvent)}


def packed(event: Any) -> dict[str, Any]:
    """``event`` as a value of the mesh."""
    return {RAW: event.DESCRIPTOR.name, "bytes": event.SerializeToString()}


def fragments(event: Any) -> list[dict[str, Any]]:
    """``event`` as values that a task can emit: one, unless it is large."""
    whole = packed(event)
    raw = whole["bytes"]
    if len(raw) <= FRAGMENT_BYTES:
        return [whole]
    return [
        {**whole, "bytes": raw[at : at + FRAGMENT_BYTES], "offset": at, "size": len(raw)}
        for at in range(0, len(raw), FRAGMENT_BYTES)
    ]


class Fragments:
    """Joins what ``fragments`` has split. An event whose node crashed before its last fragment is dropped."""

    def __init__(self) -> None:
        self._received = bytearray()

    def join(self, value: Any) -> Any:
        """``value`` itself unless it is a fragment; the packed event for its last fragment, and None for the others."""
        match value:
            case {"$a2a": kind, "bytes": bytes(raw), "offset": int(offset), "size": int(size)}:
                self._received[offset:] = raw
                return {RAW: kind, "bytes": bytes(self._received)} if len(self._received) == size else None
        return value


def unpacked(value: Any) -> Any:
    """The event in ``value``; None if there is none."""
    if not isinstance(value, dict) or value.keys() != {RAW, "bytes"} or value[RAW] not in KINDS:
        return None
    try:
        return KINDS[value[RAW]].FromString(value["bytes"])
    except (DecodeError, TypeError):
        return None

"""Carries the requests and events of an ``AgentExecutor`` through the mesh unchanged."""

from typing import Any

import msgspec
from a2a.types import Message, Task, TaskArtifactUpdateEvent, TaskStatusUpdateEvent
from google.protobuf.message import DecodeError

from gossamer.mesh.integrations.gateway.base.values import RAW

MESSAGE = "a2a_message"  # a parameter of this name gets the whole message
ENVELOPE = "a2a_envelope"  # the rest of its request: a parameter, a key beside an answer, and the note of a cancel
FRAGMENT_BYTES = 90 << 10  # an event of a task has at most 96 KiB
KINDS = {each.DESCRIPTOR.name: each for each in (Message, Task, TaskArtifactUpdateEvent, TaskStatusUpdateEvent)}
CREDENTIALS = frozenset({"authorization", "proxy-authorization", "cookie"})  # headers that are not written to disks


class Envelope(msgspec.Struct, frozen=True, omit_defaults=True):
    """What an executor sees of a request besides its message. ``request`` is protobuf, without the message.

    It does not name the caller: that is the owner of the task, which no client can write.
    """

    request: bytes = b""
    state: dict[str, Any] = {}
    extensions: list[str] = []
    tenant: str = ""


def envelope_of(params: Any, context: Any) -> bytes:
    """Return the encoded ``Envelope`` of a request to send a message, or to cancel a task."""
    request = type(params)()
    request.CopyFrom(params)
    if "message" in request.DESCRIPTOR.fields_by_name:
        request.ClearField("message")
    headers = {name: value for name, value in context.state["headers"].items() if name not in CREDENTIALS}
    state = {
        "headers": headers,
        **{key: context.state[key] for key in ("method", "request_id") if key in context.state},
    }
    found = Envelope(request.SerializeToString(), state, sorted(context.requested_extensions), context.tenant)
    return msgspec.json.encode(found)


def read_envelope(raw: Any) -> Envelope:
    """Decode what ``envelope_of`` has returned. A request of a member, or one of format 2, has an empty one."""
    return msgspec.json.decode(raw, type=Envelope) if raw else Envelope()


def packed(event: Any) -> dict[str, Any]:
    """Encode an A2A event as a value that the mesh can carry."""
    return {RAW: event.DESCRIPTOR.name, "bytes": event.SerializeToString()}


def fragments(event: Any) -> list[dict[str, Any]]:
    """Encode ``event`` as values that a task can emit: one, or several fragments if it is large."""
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
    if not isinstance(value, dict) or value.keys() - {ENVELOPE} != {RAW, "bytes"} or value[RAW] not in KINDS:
        return None
    try:
        return KINDS[value[RAW]].FromString(value["bytes"])
    except DecodeError, TypeError:
        return None

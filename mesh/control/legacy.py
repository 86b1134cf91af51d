"""Translates the control protocol from and to that of release 0.3.

It had several names for a call and for a submit. Its control socket, like those of 0.1 and 0.2, had no channels:

    request  {"do": NAME, …}
    answer   {"ok": VALUE}  or  {"error": KIND, "text": …}
    stream   {"started": true}, {"item": VALUE}*, {"end": true}
    leave    {"ok": true}, {"stopping": true}*
"""

from __future__ import annotations

from typing import Any

from mesh.control.errors import Refused, UnknownRequest
from mesh.control.session import Channel, Kind, pack, unpack

# The fields that each name of 0.3 stands for. The answers are the same.
NAMES: dict[str, dict[str, Any]] = {
    "marked-call": {"do": "call", "form": "marked"},
    "marked-call-stream": {"do": "call-stream", "form": "marked"},
    "client-call": {"do": "call", "form": "turn", "is_external": True},
    "client-stream": {"do": "call-stream", "form": "turn", "is_external": True},
    "task-submit-2": {"do": "task-submit"},
}
SELECTED = ("version", "tags", "namespace", "agent")  # the calls of a client had these in a map of their own
STREAMS = {"watch", "subscribe", "task-watch", "watch-agents", "blob-get", "audit.read"}
STREAMS |= {"call-stream", "marked-call-stream"}


def upgrade_request(raw: bytes) -> bytes:
    """A request with one of ``NAMES``, in the present form."""
    fields = unpack(raw)
    return pack({**fields, **fields.get("selected", {}), **NAMES[fields["do"]]})


def downgrade_request(raw: bytes) -> bytes:
    """Any request, for a node of 0.3. That ignores the fields which it does not know."""
    fields = unpack(raw)
    for name, implied in NAMES.items():
        if implied.items() <= fields.items():
            selected = {field: fields[field] for field in SELECTED if field in fields}
            return pack({**fields, "selected": selected, "do": name})
    return raw


def downgrade_answer(do: str, kind: Kind, value: Any) -> dict[str, Any]:
    """A message in answer to the request ``do``, for a command of an earlier release."""
    if kind is Kind.ERROR:
        refused = Refused.of(value)
        return {"error": refused.kind, "text": refused.text}
    if do not in STREAMS:
        return {"ok": value}
    return {"item": value} if kind is Kind.ITEM else {"end": True}


def receive_answer(channel: Channel, do: str, answer: Any) -> None:
    """Pass on what the socket of an earlier release has sent for the request ``do``."""
    match answer:
        case {"error": "Malformed", "text": text}:
            # Only its wording shows whether the request is unknown or invalid, so the user gets to read that.
            channel.fail(UnknownRequest(f"the node runs an earlier release, and cannot read {do!r} ({text})"))
        case {"error": kind, "text": text}:
            channel.fail(Refused(kind, text))
        case {"ok": value}:
            channel.receive(Kind.ITEM if do == "leave" else Kind.END, value)
        case {"item": value}:
            channel.receive(Kind.ITEM, value)
        case {"end": _}:
            channel.receive(Kind.END, None)

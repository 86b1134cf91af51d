"""Describes messages between nodes in a few words, for reports."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

import msgspec

from mesh.transport import frame
from mesh.transport.base import Lane
from mesh.transport.identity import NodeId

PARTS_MAX = 8  # of one message; more are counted
BODY_MAX = 48  # of an application's value in it
_CREDIT = 0x10  # as in ``transport.lanes``: credit for a lane, and no frame
_NOBODY = NodeId(bytes(32))


class Said(NamedTuple):
    """``kind``: "write" (what others wrote), "message" (an application's) or "upkeep"."""

    kind: str
    words: str


def said(raw: bytes) -> Said:
    """What one message of a link says. A program of another protocol says messages without words."""
    try:
        parts = [_frame(each) for each in _frames(raw)]
    except (ValueError, IndexError):
        return Said("upkeep", "handshake") if 0x91 <= raw[0] <= 0x9F else Said("message", "")
    except Exception:  # noqa: BLE001 - altered by a liar, or of a version to come: a report shows it all the same
        return Said("message", "unreadable")
    if not parts:
        return Said("upkeep", "credit")
    telling = next((kind for kind in ("message", "write") if any(each.kind == kind for each in parts)), "upkeep")
    words = list(dict.fromkeys(each.words for each in sorted(parts, key=lambda each: each.kind != telling)))
    more = [f"{len(words) - PARTS_MAX} more"] if len(words) > PARTS_MAX else []
    return Said(telling, ", ".join(words[:PARTS_MAX] + more))


def _frames(raw: bytes) -> list[bytes]:
    """The frames in it. Raises ``ValueError`` or ``IndexError`` when it is none of a link's messages."""
    found, at = [], 0
    while at < len(raw):
        kind, number, shift, at = raw[at], 0, 0, at + 1
        while True:
            number |= (raw[at] & 0x7F) << shift
            shift, at = shift + 7, at + 1
            if raw[at - 1] < 0x80:
                break
        if kind < len(Lane):
            found.append(raw[at : at + number])
            at += number
        elif not _CREDIT < kind < _CREDIT + len(Lane):
            raise ValueError(f"no entry is of kind {kind}")
    return found


def _frame(raw: bytes) -> Said:
    if frame.is_signed_frame(raw):
        told = frame.parse(raw)
        span = f"{told.first}" if told.last == told.first else f"{told.first}–{told.last}"
        return Said("write", f"{told.stream.strip(chr(0))} {span} of {told.origin}")
    from mesh.base.wire import decode  # late: ``sim`` is imported by programs that have no mesh in them

    message: Any = decode(_NOBODY, raw)
    words = re.sub("(?<=[a-z])(?=[A-Z])", " ", type(message).__name__).lower()
    if message.purpose == "message":
        about = (getattr(message, "name", ""), getattr(message, "error", ""), _value(getattr(message, "body", b"")))
        return Said("message", " ".join(each for each in (words, *about) if each))
    return Said(message.purpose, words)


def _value(body: bytes) -> str:
    try:
        text = repr(msgspec.msgpack.decode(body)) if body else ""
    except msgspec.MsgspecError:
        return ""
    return text if len(text) <= BODY_MAX else text[: BODY_MAX - 1] + "…"

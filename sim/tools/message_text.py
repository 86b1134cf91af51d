"""Describes messages between nodes in a few words, for reports."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Any, NamedTuple

import msgspec

from mesh.base.messages import Note, Post, Receipt, Reply, Request, Send, StreamEnd, StreamItem, StreamOpen
from mesh.base.wire import decode
from mesh.protocol.effects import TRANSIENT
from mesh.transport import frame
from mesh.transport.base import Lane
from mesh.transport.identity import NodeId
from sim.tools.taps.writes import is_internal

PARTS_MAX = 8  # of one message; more are counted
CHANGES_MAX = 1000  # of one frame that are looked up
OWN_HANDLERS = re.compile(r"([^/]+/)?mesh/")  # in any namespace
BODY_MAX = 120  # of an application's value in it
_CREDIT = 0x10  # as in ``transport.lanes``: credit for a lane, and no frame
_NOBODY = NodeId(bytes(32))


class Said(NamedTuple):
    """``kind``: "write" (what others wrote), "message" (an application's) or "upkeep"."""

    kind: str
    words: str


class Describer:
    """``changes`` are those of ``Writes``."""

    def __init__(self, changes: Mapping[tuple[str, str, int], str]) -> None:
        self._changes = changes
        self._calls: set[tuple[str, str, int]] = set()  # of the app: caller, handler, number

    def describe(self, raw: bytes, sender: str, receiver: str) -> Said:
        """Describe one message of a link. That of another protocol has no words."""
        try:
            parts = [self._frame(part, sender, receiver) for part in _frames(raw)]
        except (ValueError, IndexError):
            return Said("upkeep", "handshake") if 0x91 <= raw[0] <= 0x9F else Said("message", "")
        except Exception:  # noqa: BLE001 - altered by a liar, or of a version to come: a report shows it all the same
            return Said("message", "unreadable")
        if not parts:
            return Said("upkeep", "credit")
        kind = next((kind for kind in ("message", "write") if any(part.kind == kind for part in parts)), "upkeep")
        return Said(kind, _listed(part.words for part in parts if kind == "upkeep" or part.kind != "upkeep"))

    def _frame(self, raw: bytes, sender: str, receiver: str) -> Said:
        if frame.is_signed_frame(raw):
            return self._signed(frame.parse(raw))
        message: Any = decode(_NOBODY, raw)
        words = re.sub("(?<=[a-z])(?=[A-Z])", " ", type(message).__name__).lower()
        name = getattr(message, "name", "")
        if message.purpose != "message":
            return Said("upkeep", words)
        if not self._is_of_app(message, sender, receiver):
            return Said("upkeep", f"{words} {name}".strip())
        about = (words, name, getattr(message, "error", ""), _value(getattr(message, "body", b"")))
        return Said("message", " ".join(filter(None, about)))

    def _signed(self, signed: frame.SignedFrame) -> Said:
        stream = signed.stream.strip("\0")
        keys = ((signed.stream, str(signed.origin), seq) for seq in range(signed.first, signed.last + 1))
        if changes := [self._changes[key] for key in islice(keys, CHANGES_MAX) if key in self._changes]:
            return Said("write", f"{stream}: {_listed(changes)}")
        span = f"{signed.first}" if signed.last == signed.first else f"{signed.first}–{signed.last}"
        is_topic = signed.stream.startswith(TRANSIENT) and not is_internal(stream)
        return Said("message" if is_topic else "upkeep", f"{stream} {span} of {signed.origin}")

    def _is_of_app(self, message: object, sender: str, receiver: str) -> bool:
        """Tasks and consensus use the same messages as an app. A reply counts as its request does."""
        match message:
            case Request() | StreamOpen() if OWN_HANDLERS.match(message.name):
                self._calls.discard((sender, receiver, message.number))  # a restarted node uses its numbers again
                return False
            case Request() | StreamOpen():
                self._calls.add((sender, receiver, message.number))
                return True
            case Reply() | StreamItem() | StreamEnd():
                return (receiver, sender, message.number) in self._calls
            case Note():
                return not OWN_HANDLERS.match(message.name)
            case _:
                return isinstance(message, Send | Post | Receipt)


def _listed(texts: Iterable[str]) -> str:
    distinct = list(dict.fromkeys(texts))
    more = [f"{len(distinct) - PARTS_MAX} more"] if len(distinct) > PARTS_MAX else []
    return ", ".join(distinct[:PARTS_MAX] + more)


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


def _value(body: bytes) -> str:
    try:
        text = repr(msgspec.msgpack.decode(body)) if body else ""
    except msgspec.MsgspecError:
        return ""
    return text if len(text) <= BODY_MAX else text[: BODY_MAX - 1] + "…"

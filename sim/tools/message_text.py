"""Describes messages between nodes in a few words, for reports."""

import re
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Any, NamedTuple

import msgspec

from gossamer.mesh.base.messages import Note, Post, Receipt, Reply, Request, Send, StreamEnd, StreamItem, StreamOpen
from gossamer.mesh.base.wire import decode
from gossamer.mesh.protocol.effects import TRANSIENT
from gossamer.sim.tools.taps.writes import is_internal
from gossamer.transport import frame
from gossamer.transport.base import Lane
from gossamer.transport.identity import NodeId

PARTS_MAX = 8  # parts of a message that are listed; the others are only counted
CHANGES_MAX = 1000  # changes of a frame that are looked up
OWN_HANDLERS = re.compile(r"([^/]+/)?mesh/")  # in any namespace
BODY_MAX = 120  # characters shown of an application's value
_CREDIT = 0x10  # as in ``transport.lanes``: such an entry grants credit to a lane, and carries no frame
_UNKNOWN_PEER = NodeId(bytes(32))


class MessageText(NamedTuple):
    """How the report shows one message."""

    kind: str  # "write" for replicated changes, "message" for an application's messages, or "upkeep"
    words: str


class Describer:
    """Decodes the messages on links. ``changes`` is ``Writes.changes``, which has the text of each write."""

    def __init__(self, changes: Mapping[tuple[str, str, int], str]) -> None:
        self._changes = changes
        self._calls: set[tuple[str, str, int]] = set()  # the app's requests: sender, receiver and number

    def describe(self, raw: bytes, sender: str, receiver: str) -> MessageText:
        """Describe one message of a link. The text is empty for a message of another protocol."""
        try:
            parts = [self._frame(part, sender, receiver) for part in _frames(raw)]
        except ValueError, IndexError:
            is_msgpack_array = 0x91 <= raw[0] <= 0x9F
            return MessageText("upkeep", "handshake") if is_msgpack_array else MessageText("message", "")
        except Exception:  # noqa: BLE001 - the report also shows messages of Byzantine nodes and of newer versions
            return MessageText("message", "unreadable")
        if not parts:
            return MessageText("upkeep", "credit")
        kind = next((kind for kind in ("message", "write") if any(part.kind == kind for part in parts)), "upkeep")
        return MessageText(kind, _listed(part.words for part in parts if kind == "upkeep" or part.kind != "upkeep"))

    def _frame(self, raw: bytes, sender: str, receiver: str) -> MessageText:
        if frame.is_signed_frame(raw):
            return self._signed(frame.parse(raw))
        message: Any = decode(_UNKNOWN_PEER, raw)
        words = re.sub("(?<=[a-z])(?=[A-Z])", " ", type(message).__name__).lower()
        name = getattr(message, "name", "")
        if message.purpose != "message":
            return MessageText("upkeep", words)
        if not self._is_of_app(message, sender, receiver):
            return MessageText("upkeep", f"{words} {name}".strip())
        about = (words, name, getattr(message, "error", ""), _value(getattr(message, "body", b"")))
        return MessageText("message", " ".join(filter(None, about)))

    def _signed(self, signed: frame.SignedFrame) -> MessageText:
        stream = signed.stream.strip("\0")
        keys = ((signed.stream, str(signed.origin), seq) for seq in range(signed.first, signed.last + 1))
        if changes := [self._changes[key] for key in islice(keys, CHANGES_MAX) if key in self._changes]:
            return MessageText("write", f"{stream}: {_listed(changes)}")
        span = f"{signed.first}" if signed.last == signed.first else f"{signed.first}–{signed.last}"
        is_topic = signed.stream.startswith(TRANSIENT) and not is_internal(stream)
        return MessageText("message" if is_topic else "upkeep", f"{stream} {span} of {signed.origin}")

    def _is_of_app(self, message: object, sender: str, receiver: str) -> bool:
        """Whether a message is the app's, and not one of tasks or consensus. A response counts as its request does."""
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
    """Split a message of a link into frames. Raises ``ValueError`` or ``IndexError`` for other data."""
    found = []
    at = 0
    while at < len(raw):
        # Each entry begins with its kind and a varint, which is the length of a frame or an amount of credit.
        kind = raw[at]
        at += 1
        number = 0
        shift = 0
        while True:
            byte = raw[at]
            at += 1
            number |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                break
        if kind < len(Lane):
            found.append(raw[at : at + number])
            at += number
        elif not _CREDIT < kind < _CREDIT + len(Lane):
            raise ValueError(f"unknown entry kind {kind}")
    return found


def _value(body: bytes) -> str:
    try:
        text = repr(msgspec.msgpack.decode(body)) if body else ""
    except msgspec.MsgspecError:
        return ""
    return text if len(text) <= BODY_MAX else text[: BODY_MAX - 1] + "…"

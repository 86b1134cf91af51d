"""Errors of handlers: how they are sent to the caller, and raised there."""

from __future__ import annotations

import logging
from functools import partial
from typing import NamedTuple

from mesh.base.callbacks import write
from mesh.base.error_texts import summary
from mesh.base.errors import (
    AccessDenied,
    AnswerLost,
    BacklogFull,
    BodyInvalid,
    Busy,
    HandlerFailed,
    MeshError,
    NoHandler,
    SpaceReadOnly,
    StorageFailed,
)
from mesh.base.loggers import FIELDS
from mesh.messaging.content.body import BodyRefused
from mesh.messaging.content.handler import OutOfTime
from mesh.messaging.content.metadata import Context
from mesh.messaging.content.spans import Span
from mesh.protocol.reasons import DropReason
from mesh.transport.codec import decode_value, encode_value
from mesh.transport.errors import ValueRefused
from mesh.transport.identity import NodeId

log = logging.getLogger("gossamer")

NO_HANDLER, FAILED, BUSY, INVALID, BODY = "no-handler", "failed", "busy", "invalid", "body"
LATE, DISK, LOST, DENIED = "late", "disk", "lost", "denied"
ONE, MANY = "one", "many"  # there is such a handler, but it gives one answer, or a stream of them
DROPPED = {  # how ``node.dropped`` counts a message that was not handled
    NO_HANDLER: DropReason.NO_HANDLER, FAILED: DropReason.HANDLER_FAILED, INVALID: DropReason.INVALID_VALUE,
    BODY: DropReason.INVALID_BODY, LATE: DropReason.HANDLER_TIMEOUT, DISK: DropReason.DISK_REFUSED,
    DENIED: DropReason.DENIED,
}  # fmt: skip
WORDS_MAX = 1000


class Fault(NamedTuple):
    """What went wrong with one message: a word for its kind, and what to tell."""

    error: str
    words: str


def fault_of(wrong: Exception, what: str, context: Context, span: Span | None = None) -> Fault:
    """What ``wrong`` means, raised by a handler at ``what``; logged, under its trace and the handler's ``span``."""
    where = f" (trace {context.trace.id})" if context.trace else ""
    ids = {"trace.id": context.trace.id} if context.trace else {}
    note = partial(write, log, extra={FIELDS: {"trace.id": span.trace_id, "span.id": span.span_id} if span else ids})
    match wrong:
        case BodyRefused():
            note(logging.WARNING, "%s%s is not what the handler takes: %s", what, where, wrong)
            return Fault(BODY, str(wrong))
        case ValueRefused():
            note(logging.WARNING, "%s%s: %s", what, where, wrong)
            return Fault(INVALID, str(wrong))
        case OutOfTime():
            note(logging.WARNING, "%s%s: %s", what, where, wrong)
            return Fault(LATE, str(wrong))
        case SpaceReadOnly() | BacklogFull() | StorageFailed():  # this node's disk, not the message
            note(logging.WARNING, "the handler failed on %s%s: %s", what, where, wrong)
            return Fault(DISK, str(wrong))
    note(logging.ERROR, "the handler failed on %s%s", what, where, wrong=wrong)
    return Fault(FAILED, shortened(summary(wrong)))


def shortened(words: str) -> str:
    """At most ``WORDS_MAX`` characters: the beginning, and the end, where the first cause of a chain of them stands."""
    words = words.encode(errors="backslashreplace").decode()  # a lone surrogate could not be sent
    if len(words) <= WORDS_MAX:
        return words
    return words[: WORDS_MAX // 2 - 2] + " … " + words[-(WORDS_MAX // 2 - 2) :]


def denial_body(denial: AccessDenied) -> bytes:
    """The body of an answer with the error ``DENIED``."""
    return encode_value([denial.caller, denial.action, denial.remedy])


def failure(peer: NodeId, name: str, error: str, body: bytes) -> MeshError:
    """The error that ``peer`` answered with when it was asked for ``name``; ``body`` is its text as a value."""
    match error:
        case "no-handler":
            return NoHandler(peer, name)
        case "one":
            return NoHandler(peer, name, "node.request")
        case "many":
            return NoHandler(peer, name, "node.stream")
        case "busy":
            return Busy(peer, name)
        case "lost":
            return AnswerLost(peer, name)
    try:
        value = decode_value(body)
        if error == DENIED and isinstance(value, list) and len(value) == 3:
            return AccessDenied(*(_harmless(str(each)) for each in value))
        words = _harmless(str(value))
    except ValueRefused as wrong:
        words = f"in words that are no value: {wrong}"
    return BodyInvalid(peer, name, words) if error == BODY else HandlerFailed(peer, name, words)


def _harmless(words: str) -> str:
    """A peer's words for an exception, which ends on a terminal as a rule: what would speak to that is escaped."""
    return "".join(
        each if each.isprintable() or each == "\n" else each.encode("unicode_escape").decode("ascii") for each in words
    )

"""Errors of handlers: how they are sent to the caller, and raised there."""

import logging
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from gossamer.mesh.base import durations
from gossamer.mesh.base.callbacks import write
from gossamer.mesh.base.error_texts import leaves, summary
from gossamer.mesh.base.errors import (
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
from gossamer.mesh.base.loggers import FIELDS
from gossamer.mesh.base.retry_hints import FATAL, LATE, NO_MODULE, is_fatal, rate_limit_s
from gossamer.mesh.base.tracebacks import FRAMES_MAX, TRACEBACK_HEADING
from gossamer.mesh.messaging.content.body import BodyRefused
from gossamer.mesh.messaging.content.handler import OutOfTime
from gossamer.mesh.messaging.content.metadata import Context
from gossamer.mesh.messaging.content.spans import Span
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.codec import decode_value, encode_value
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId

log = logging.getLogger("gossamer")

# The error codes on the wire, beside those of ``retry_hints``. A node reads an unknown one as FAILED.
NO_HANDLER = "no-handler"
FAILED = "failed"  # the handler raised an exception
BUSY = "busy"
INVALID = "invalid"  # a value or the metadata cannot be encoded or decoded
BODY = "body"  # the body does not fit the handler's annotation
LIMITED = "limited:"  # the handler has met a rate limit; the seconds of the pause follow
DISK = "disk"  # the receiver cannot write to its disk
LOST = "lost"  # no reply will follow
DENIED = "denied"
EXPIRED = "expired"  # the message has waited for longer than its ``ttl``
ONE = "one"  # a stream was requested, but the handler returns one answer
MANY = "many"  # one answer was requested, but the handler yields a stream
DROPPED = {  # how ``node.dropped`` counts a message that was not handled
    NO_HANDLER: DropReason.NO_HANDLER, FAILED: DropReason.HANDLER_FAILED, INVALID: DropReason.INVALID_VALUE,
    BODY: DropReason.INVALID_BODY, LATE: DropReason.HANDLER_TIMEOUT, DISK: DropReason.DISK_REFUSED,
    DENIED: DropReason.DENIED, EXPIRED: DropReason.EXPIRED,
}  # fmt: skip
WORDS_MAX = 1000


class HandlerFault(NamedTuple):
    """Why a message was not handled: an error code, and a text for its sender."""

    error: str
    words: str


def fault_of(
    wrong: Exception, what: str, context: Context, span: Span | None = None, timeout_advice: str = ""
) -> HandlerFault:
    """Log the exception of a handler with its trace and span, and return the fault. ``what`` names the message."""
    where = f" (trace {context.trace.id})" if context.trace else ""
    ids = {"trace.id": context.trace.id} if context.trace else {}
    note = partial(write, log, extra={FIELDS: {"trace.id": span.trace_id, "span.id": span.span_id} if span else ids})
    match wrong:
        case BodyRefused():
            note(logging.WARNING, "%s%s has an invalid body: %s", what, where, wrong)
            return HandlerFault(BODY, str(wrong))
        case ValueRefused():
            note(logging.WARNING, "%s%s: %s", what, where, wrong)
            return HandlerFault(INVALID, str(wrong))
        case OutOfTime():
            note(logging.WARNING, "%s%s: %s%s", what, where, wrong, timeout_advice)
            return HandlerFault(LATE, str(wrong))
        case SpaceReadOnly() | BacklogFull() | StorageFailed():  # this node's disk, not the message
            note(logging.WARNING, "the handler failed on %s%s: %s", what, where, wrong)
            return HandlerFault(DISK, str(wrong))
    if isinstance(wrong, MeshError) and rate_limit_s(wrong) is not None:
        note(logging.WARNING, "the handler met a rate limit on %s%s: %s", what, where, wrong)
    else:
        note(logging.ERROR, "the handler failed on %s%s", what, where, wrong=wrong)
    return HandlerFault(FAILED, shortened(summary(wrong)))


def with_hint(fault: HandlerFault, wrong: Exception) -> HandlerFault:
    """Return ``fault`` with a code from which a caller can decide whether, when and where to try again."""
    if fault.error != FAILED:
        return fault
    if is_fatal(wrong):
        return HandlerFault(FATAL, fault.words)
    if (pause_s := rate_limit_s(wrong)) is not None:
        return HandlerFault(f"{LIMITED}{pause_s}", fault.words)
    if all(isinstance(part, ImportError) for part in leaves(wrong)):
        return HandlerFault(NO_MODULE, fault.words)
    return fault


def shortened(words: str) -> str:
    """Truncate a text to ``WORDS_MAX`` characters. The end is kept too: it names the root of a chain of errors."""
    words = words.encode(errors="backslashreplace").decode()  # a lone surrogate could not be sent
    if len(words) <= WORDS_MAX:
        return words
    return words[: WORDS_MAX // 2 - 2] + " … " + words[-(WORDS_MAX // 2 - 2) :]


def denial_body(denial: AccessDenied) -> bytes:
    """The body of an answer with the error ``DENIED``."""
    return encode_value([denial.caller, denial.action, denial.remedy])


def failure(peer: NodeId, name: str, error: str, body: bytes) -> MeshError:
    """Return the exception for an error reply of ``peer`` to the request ``name``. ``body`` is its encoded text."""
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
    frames: list[object] = []
    try:
        value = decode_value(body)
        if error == DENIED and isinstance(value, list) and len(value) == 3:
            return AccessDenied(*(_escaped(str(field)) for field in value))
        match value:
            case [str(text), list(sent)]:
                value, frames = text, sent[:FRAMES_MAX]
        words = _escaped(str(value))
    except ValueRefused as malformed:
        words = f"its error message cannot be decoded: {malformed}"
    if error == BODY:
        return BodyInvalid(peer, name, words)
    failed = HandlerFailed(peer, name, words)
    if frames:
        lines = [TRACEBACK_HEADING, *(_escaped(str(frame)) for frame in frames)]
        failed.add_note("\n  ".join(lines))
    if error in (FATAL, NO_MODULE, LATE):
        failed._hint = error
    elif error.startswith(LIMITED):
        with suppress(ValueError, TypeError):  # without a valid pause, it is an ordinary failure
            failed._rate_limit_s = durations.seconds("the pause", float(error.removeprefix(LIMITED)))
    return failed


def _escaped(words: str) -> str:
    """Escape the control characters in a peer's text, because exceptions are usually printed to a terminal."""
    return "".join(
        char if char.isprintable() or char == "\n" else char.encode("unicode_escape").decode("ascii") for char in words
    )

"""The metadata of a message: trace context, path of nodes, idempotency key.

    trace   25 bytes: trace id (16), the sender's span (8), flags (1: ``SAMPLED`` and ``RECORDED``)
    state   W3C tracestate, as it came
    by      keys of the nodes on whose behalf the sender acts, the first one first
    key     idempotency key
    scope   the ``KeyScope`` of that key
    task    the id of a durable task, or of a handler that works for one, which may ask when the handler has ended
    via     the brokers and meshes that a bridged message has passed; messages that it causes do not inherit it
    sent    the ``Envelope`` of a message; it is not inherited either

On the wire this is a MessagePack map. Unknown entries are kept and passed on. Nothing in it is verified: each node
vouches for the one before it. Source: W3C Trace Context, level 1 (2021), sections 3.2 and 3.3.
"""

import re
from abc import abstractmethod
from dataclasses import dataclass, field
from random import Random
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
from msgspec import Meta

from gossamer.mesh.base.errors import ChainTooLong
from gossamer.mesh.base.messages import ABOUT_BYTES_MAX
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import KEY_BYTES, NodeId

CHAIN_MAX = 16  # nodes in ``by``; a longer chain is most likely a cycle of handlers that call each other
KEY_CHARS_MAX = 128
STATE_CHARS_MAX = 512  # the standard asks for 512 at least
STATE_ENTRY_CHARS = 128  # longer entries are the first to be dropped (3.3.1.5)
MORE_BYTES_MAX = 512  # size of the entries that this version does not know
SENDER_BYTES = 4  # size of the id in an envelope
TRACE_BYTES = 25
ID_BYTES = 16
SAMPLED = 1  # the one flag of level 1; "other bits must be set to zero" (3.2.2.5)
RECORDED = 0x80  # between nodes only: the sender keeps a span of this message, and so should its handler

_PARENT = re.compile(r"([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?", re.ASCII)


@dataclass(frozen=True, slots=True)
class Trace:
    """A chain of calls across nodes, as in W3C Trace Context. ``str(trace)`` is the ``traceparent`` header.

    ``id`` (32 hex digits) is the same for all calls of the chain. ``span`` (16 hex digits) identifies the call that
    brought this message.
    """

    id: str
    span: str
    # The W3C trace flags, in which 1 means "sampled". A new trace has that flag, so that OpenTelemetry records it.
    flags: int = 0
    state: str = ""  # W3C tracestate: data of tracing vendors, which is passed on

    def __str__(self) -> str:
        return f"00-{self.id}-{self.span}-{self.flags:02x}"

    @classmethod
    def parse(cls, traceparent: str, state: str = "") -> Trace | None:
        """Parse the headers ``traceparent`` and ``tracestate``. Returns None if ``traceparent`` is invalid.

        A ``tracestate`` of more than 512 characters loses whole entries: the long ones first, then the last ones.
        """
        found = _PARENT.fullmatch(traceparent.strip())
        if found is None:
            return None
        version, trace, span, flags, more = found.groups()
        if version == "ff" or (version == "00" and more) or not int(trace, 16) or not int(span, 16):
            return None
        return cls(trace, span, int(flags, 16) & SAMPLED, _state_of(state))

    @classmethod
    def begin(cls, rng: Random) -> Trace:
        """Start a new trace."""
        return cls(
            (rng.getrandbits(128) or 1).to_bytes(16).hex(), (rng.getrandbits(64) or 1).to_bytes(8).hex(), SAMPLED
        )

    def checked(self) -> Trace | None:
        """Return an equal trace if this one is valid, else None."""
        return Trace.parse(str(self), self.state)

    def follow(self, rng: Random) -> Trace:
        """Return the same trace with a new span, for the next call."""
        return Trace(self.id, f"{rng.getrandbits(64) or 1:016x}", self.flags, self.state)


class Envelope(NamedTuple):
    """When and how a message was sent.

    A node that does not know this entry copies it into the messages that its handler sends. So ``sender`` has the first
    bytes of the original sender's id, and a receiver ignores the envelope if they do not match the actual sender.
    """

    sender: bytes
    at_ms: Annotated[int, Meta(ge=-(1 << 45), le=1 << 47)]  # a ``datetime`` can hold it
    ttl_s: float | None = None
    priority: Literal["high", "normal", "low"] = "normal"


class KeyScope(NamedTuple):
    """A caller that can move between nodes: a task of ``namespace``, or a client. Its idempotency keys move with it."""

    id: Annotated[bytes, Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
    namespace: Annotated[str, Meta(max_length=MORE_BYTES_MAX)] = "default"
    is_task: bool = False


@dataclass(frozen=True, slots=True)
class Context:
    """The immutable metadata that is sent with a body, such as its trace.

    Internal: ``scope``, ``task``.
    """

    trace: Trace | None = None
    on_behalf_of: tuple[NodeId, ...] = ()
    key: str = ""
    more: tuple[tuple[str, bytes], ...] = ()  # entries this version does not know, encoded
    is_recorded: bool = field(default=False, compare=False)
    via: str = ""
    envelope: Envelope | None = field(default=None, compare=False)
    scope: KeyScope | None = None
    task: str = ""

    @property
    def about(self) -> bytes:
        """The encoded metadata. It is empty if there is none."""
        fields: dict[str, Any] = {}
        if (trace := self.trace) is not None:
            flags = trace.flags | RECORDED if self.is_recorded else trace.flags
            fields["trace"] = bytes.fromhex(trace.id + trace.span) + flags.to_bytes()
            if trace.state:
                fields["state"] = trace.state
        if self.on_behalf_of:
            fields["by"] = [bytes(node) for node in self.on_behalf_of]
        if self.key:
            fields["key"] = self.key
        if self.scope is not None:
            fields["scope"] = self.scope
        if self.task:
            fields["task"] = self.task
        if self.via:
            fields["via"] = self.via
        if (envelope := self.envelope) is not None:
            has_options = envelope.ttl_s is not None or envelope.priority != "normal"
            fields["sent"] = envelope if has_options else (envelope.sender, envelope.at_ms)
        for name, raw in self.more:
            fields[name] = msgspec.Raw(raw)
        return msgspec.msgpack.encode(fields) if fields else b""

    def _with_envelope(self, envelope: Envelope) -> Context:
        return Context(
            self.trace, self.on_behalf_of, self.key, self.more, self.is_recorded, self.via, envelope, self.scope
        )

    def handed_on(self, sender: NodeId, rng: Random) -> Context:
        """Return the metadata for a call that is caused by this message from ``sender``. Raises ``ChainTooLong``."""
        chain = (*self.on_behalf_of, sender)
        if len(chain) > CHAIN_MAX:
            raise ChainTooLong(chain)
        return Context(self.trace.follow(rng) if self.trace else None, chain, "", self.more)


NOTHING = Context()


class WithMetadata:
    """The base of received messages, which exposes the fields of their metadata."""

    __slots__ = ()

    @property
    @abstractmethod
    def context(self) -> Context: ...

    @property
    def trace(self) -> Trace | None:
        """The trace of this message. Messages that its handler sends continue it."""
        return self.context.trace

    @property
    def on_behalf_of(self) -> tuple[NodeId, ...]:
        """The nodes whose calls led to this message, the original caller first. It is empty if ``sender`` acts for
        itself. The nodes report this; it is not verified."""
        return self.context.on_behalf_of


_Chain = Annotated[list[Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]], Meta(max_length=CHAIN_MAX)]
_map = msgspec.msgpack.Decoder(dict[Annotated[str, Meta(max_length=32)], msgspec.Raw])
_trace = msgspec.msgpack.Decoder(Annotated[bytes, Meta(min_length=TRACE_BYTES, max_length=TRACE_BYTES)])
_state = msgspec.msgpack.Decoder(Annotated[str, Meta(max_length=STATE_CHARS_MAX)])
_key = msgspec.msgpack.Decoder(Annotated[str, Meta(max_length=KEY_CHARS_MAX)])
_via = msgspec.msgpack.Decoder(Annotated[str, Meta(max_length=MORE_BYTES_MAX)])
_envelope = msgspec.msgpack.Decoder(Envelope)
_scope = msgspec.msgpack.Decoder(KeyScope)
_by = msgspec.msgpack.Decoder(_Chain)


def read_about(about: bytes) -> Context:
    """Decode the result of ``Context.about``. Raises ``ValueRefused`` if it is malformed."""
    if not about:
        return NOTHING
    if len(about) > ABOUT_BYTES_MAX:
        raise ValueRefused(f"the metadata of a message has {len(about)} bytes, the maximum is {ABOUT_BYTES_MAX}")
    try:
        fields = _map.decode(about)
        trace = None
        is_recorded = False
        if (raw := fields.pop("trace", None)) is not None:
            whole = _trace.decode(raw)
            state = fields.pop("state", None)
            ids = whole[:-1].hex()
            flags = whole[-1]
            is_recorded = flags >= RECORDED
            tracestate = "" if state is None else _state_of(_state.decode(state))
            trace = Trace(ids[: 2 * ID_BYTES], ids[2 * ID_BYTES :], flags & SAMPLED, tracestate)
        if not fields:
            return Context(trace, is_recorded=is_recorded)
        by = _by.decode(fields.pop("by")) if "by" in fields else []
        key = _key.decode(fields.pop("key")) if "key" in fields else ""
        scope = _scope.decode(fields.pop("scope")) if "scope" in fields else None
        task = _key.decode(fields.pop("task")) if "task" in fields else ""
        via = _via.decode(fields.pop("via")) if "via" in fields else ""
        envelope = _envelope.decode(fields.pop("sent")) if "sent" in fields else None
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError, ValueError) as error:
        raise ValueRefused(f"the metadata of a message is malformed ({error})") from None
    more = tuple((name, bytes(raw)) for name, raw in sorted(fields.items())) if fields else ()
    if more and sum(len(raw) for _, raw in more) > MORE_BYTES_MAX:
        raise ValueRefused(f"unknown entries in a message's metadata may have at most {MORE_BYTES_MAX} bytes")
    if by:
        scope = None  # a handler has none of its own, but a stored message of format 6 may have its caller's
    return Context(trace, tuple(map(NodeId, by)), key, more, is_recorded, via, envelope, scope, task)


class _OnlyEnvelope(msgspec.Struct):
    sent: Envelope | None = None


_only_envelope = msgspec.msgpack.Decoder(_OnlyEnvelope)


def read_envelope(about: bytes, sender: NodeId) -> Envelope | None:
    """Return the envelope of ``sender``, if ``about`` has a valid one. This is much faster than ``read_about``."""
    try:
        envelope = _only_envelope.decode(about).sent
    except msgspec.MsgspecError, RecursionError, ValueError:
        return None
    return envelope if envelope is not None and sender.startswith(envelope.sender) else None


def _state_of(text: str) -> str:
    """Return a ``tracestate``, shortened as ``Trace.parse`` describes, or "" if it is not valid in a header."""
    text = text.replace("\t", " ")
    if len(text) > STATE_CHARS_MAX:
        text = ",".join(entry for entry in map(str.strip, text.split(",")) if 0 < len(entry) <= STATE_ENTRY_CHARS)
    if len(text) > STATE_CHARS_MAX:
        text = text[: STATE_CHARS_MAX + 1].rpartition(",")[0]
    return text if text.isascii() and text.isprintable() else ""


def check_key(key: str) -> str:
    """Return ``key``, or raise ``ValueError`` if it is not a valid idempotency key."""
    if not isinstance(key, str) or len(key) > KEY_CHARS_MAX:
        raise ValueError(f"an idempotency key must be a str of at most {KEY_CHARS_MAX} characters, got {key!r:.150}")
    return key

"""Runs the handshake on a new connection, which then becomes a link.

``handshake`` only turns messages into messages. This module adds the raw connection (``Conduit``), the timeout and the
owner's decision. It works by callbacks, without tasks.
"""

from collections.abc import Callable
from dataclasses import dataclass

from gossamer.transport.base import SECOND, Conduit, Env, Timer, ignore
from gossamer.transport.errors import HandshakeCut, HandshakeError, HandshakeTimeout, KeyInUse
from gossamer.transport.handshake import (
    BOOT_BYTES,
    CLIENT_VERSION,
    KNOCK,
    NONCE_BYTES,
    ON_DEMAND_VERSION,
    VERSIONS,
    Gate,
    Handshake,
    Proven,
    refusal,
)
from gossamer.transport.identity import Identity, Mesh, NodeId
from gossamer.transport.lanes import DEFAULT, LanesConfig
from gossamer.transport.link import EstablishedLink, detach
from gossamer.transport.timeouts import Countdown

HANDSHAKE_TIMEOUT_NS = 5 * SECOND


@dataclass(frozen=True, slots=True)
class Refusal:
    """The report of a failed handshake."""

    address: str
    reason: str  # of ``transport.errors.HandshakeError``
    peer: NodeId | None  # the id that the other end has claimed, which may be unproven
    detail: str
    error: HandshakeError
    is_clone: bool = False  # the peer has proven that another process had this node's key first


KeyCheck = Callable[[Proven, Callable[[bool], None]], None]
"""Calls back, now or later, with whether another process runs under the key of a peer."""


def assume_unused(proven: Proven, done: Callable[[bool], None]) -> None:
    done(False)


class Opening:
    """Authenticates the other end of ``conduit``, and later calls either ``on_link`` or ``on_refused``, once.

    ``admit`` is called when the peer is proven, and before this side commits. It returns None to accept, a reason to
    decline, or "" to close without any message or callback. The owner must set the link's callbacks inside
    ``on_link``. ``on_end`` is called after the link's own ``on_close``.

    If the first message asks for pairing, ``on_knock`` gets the conduit, and no other callback follows.
    """

    __slots__ = ("_admit", "_asked_ns", "_check_key", "_conduit", "_env", "_handshake", "_lanes", "_on_end",
                 "_on_knock", "_on_link", "_on_refused", "_rtt_ns", "_timer", "dialed", "is_committed")  # fmt: skip

    def __init__(
        self, env: Env, conduit: Conduit, identity: Identity, mesh: Mesh, *, dialed: bool, on_demand: bool = False,
        on_link: Callable[[EstablishedLink], None], on_refused: Callable[[Refusal], None],
        on_end: Callable[[EstablishedLink, str], None] = ignore, admit: Callable[[Proven], str | None] = ignore,
        expected: NodeId | None = None, boot: bytes = bytes(BOOT_BYTES), insist: bool = False,
        timeout_ns: int = HANDSHAKE_TIMEOUT_NS, lanes: LanesConfig = DEFAULT, as_client: bool = False,
        gate: Gate | None = None, check_key: KeyCheck = assume_unused, running_ms: Callable[[], int] = lambda: 0,
        on_knock: Callable[[Conduit], None] | None = None,
    ) -> None:  # fmt: skip
        self._env = env
        self._conduit = conduit
        self.dialed = dialed
        self._lanes = lanes
        self._on_link = on_link
        self._on_refused = on_refused
        self._on_end = on_end
        self._admit = admit
        self._check_key = check_key
        self._on_knock = on_knock
        versions = (*VERSIONS, ON_DEMAND_VERSION) if on_demand else VERSIONS
        self._handshake = Handshake(
            identity, mesh, dialed=dialed, binding=conduit.binding, nonce=env.entropy(NONCE_BYTES), boot=boot,
            expected=expected, insist=insist, versions=(CLIENT_VERSION,) if as_client else versions, gate=gate,
            running_ms=running_ms(),
        )  # fmt: skip
        self._asked_ns = env.mono()  # when the message was sent by which the round trip is measured
        self._rtt_ns = 0
        self.is_committed = False  # this side has sent its last message, so the peer may already have a link
        self._timer: Timer | None = Countdown.in_env(env, timeout_ns, self._on_timeout)  # None after the end
        conduit.on_message = self._on_message
        conduit.on_close = self._on_closed
        conduit.on_drained = ignore
        hello = self._handshake.open()
        if hello is not None:
            conduit.send(hello)

    @property
    def claimed(self) -> NodeId | None:
        """The id that the other end claims. It is proven once ``admit`` has been called."""
        return self._handshake.claimed

    def abandon(self, reason: str = "closed") -> None:
        """Close the conduit without any callback, and without sending a refusal."""
        if self._stop():
            self._conduit.close(reason)

    def _stop(self) -> bool:
        """Release the timer and the conduit. Only the first call returns True, so at most one outcome is reported."""
        if self._timer is None:
            return False
        self._timer.cancel()
        self._timer = None
        detach(self._conduit)
        return True

    def _on_message(self, raw: bytes) -> None:
        handshake = self._handshake
        if raw == KNOCK and self._on_knock is not None and handshake.claimed is None:
            self._stop()
            self._on_knock(self._conduit)
            return
        try:
            reply = handshake.receive(raw)
        except HandshakeError as error:
            self._refuse(error)
            return
        if reply is not None:
            self._asked_ns = self._env.mono()
            self._conduit.send(reply)
            return
        if handshake.is_up:
            self._finish()
            return
        proven = handshake.proven
        assert proven is not None  # there is no reply and no link, so the handshake waits for this side's decision
        self._rtt_ns = self._env.mono() - self._asked_ns
        check = assume_unused if proven.version == CLIENT_VERSION else self._check_key
        check(proven, lambda is_in_use: self._decide(proven, is_in_use))

    def _decide(self, proven: Proven, is_in_use: bool) -> None:
        if self._has_ended():
            return
        if is_in_use:
            self._refuse(KeyInUse(proven.peer))
            return
        verdict = self._admit(proven)
        if verdict:
            self._refuse(self._handshake.decline(verdict))
        elif verdict is not None:
            self.abandon()
        elif not self._has_ended():  # ``admit`` may have abandoned this opening
            self._conduit.send(self._handshake.commit())
            self.is_committed = True
            self._finish()

    def _has_ended(self) -> bool:
        return self._timer is None

    def _finish(self) -> None:
        handshake = self._handshake
        if handshake.is_up and self._stop():
            proven = handshake.proven
            assert proven is not None
            self._on_link(
                EstablishedLink(
                    self._env, self._conduit, proven, dialed=self.dialed, rtt_ns=self._rtt_ns, lanes=self._lanes,
                    on_end=self._on_end,
                )
            )  # fmt: skip

    def _on_timeout(self) -> None:
        self._refuse(HandshakeTimeout(self._handshake.claimed))

    def _on_closed(self, reason: str) -> None:
        self._refuse(HandshakeCut(self._handshake.claimed, reason))

    def _refuse(self, error: HandshakeError) -> None:
        if not self._stop():
            return
        message = refusal(error)
        # After the commit the peer may already have a link, on which a handshake message is a protocol violation.
        if message is not None and not self.is_committed:
            self._conduit.send(message)
        self._conduit.close(error.reason)
        is_clone = self._handshake.is_clone
        self._on_refused(Refusal(self._conduit.remote, error.reason, error.peer, error.detail, error, is_clone))

"""The member's side of ``gossamer pair``: it holds the code, and answers new nodes at its usual port."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from gossamer.mesh.core.control_request import ControlStream, NotSo
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.listening import is_listening_at
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.trust.invite import Invite
from gossamer.transport.address import host_of, split_address
from gossamer.transport.base import Conduit, Discovery, Hint, Timer
from gossamer.transport.discovery.pairing_search import searching
from gossamer.transport.handshake import refused
from gossamer.transport.identity import NodeId
from gossamer.transport.link import detach
from gossamer.transport.pairing import LIFETIME_MS, Code, MemberExchange, PairingFailed, new_code

if TYPE_CHECKING:
    from gossamer.mesh.trust.trust import Trust

EXCHANGE_S = 20.0  # guess: far more than a slow machine needs for its three messages
EXCHANGES_MAX = 8  # at the limit, the oldest that has not begun its try is closed
EXPIRY_POLL_S = 1.0  # a timer would stand still while the machine sleeps
LINGER_S = LIFETIME_MS / 1000  # a member can be found this long after its code has ended, to give the cause


class Pair(ControlStream, frozen=True, tag="pair"):
    """Make a code, and report each try until the code ends. ``invite`` is handed over in place of the secret.

    The items are ``{"event": "code"}``, any ``"failed"`` ones, and then ``"paired"`` or ``"ended"``.
    """

    invite: str | None = None

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        pairing = Pairing.of(node)
        code, events = pairing.begin(self.invite)
        try:
            yield {"event": "code", "code": code.digits, "expires_s": LIFETIME_MS // 1000, **pairing.where()}
            while not (end := code.end(pairing.context.uptime_ms())) or not events.empty():
                try:
                    async with asyncio.timeout(EXPIRY_POLL_S):
                        event = await events.get()
                except TimeoutError:
                    continue
                yield event
            if end != "used":
                yield {"event": "ended", "cause": end}
        finally:
            pairing.withdraw(code)


class Pairing(Extension):
    """Holds this node's latest pairing code. An ended code is kept, so that a late node learns why it is refused."""

    def open(self, context: Context) -> None:
        super().open(context)
        self._code: Code | None = None
        self._events: asyncio.Queue[dict[str, Any]] = asyncio.Queue()  # one for each try of the code
        self._exchanges: list[_Exchange] = []  # oldest first
        self._announcing: Timer | None = None
        self._lingering: Timer | None = None

    def close(self) -> None:
        if self._code is not None:
            self._code.close("withdrawn")
        self._end_exchanges()
        self._stop_announcing()

    def begin(self, invite: str | None) -> tuple[Code, asyncio.Queue[dict[str, Any]]]:
        """A new code, and the queue for the outcomes of its tries. Raises ``NotSo``."""
        context = self.context
        now_ms = context.uptime_ms()
        if self._code is not None and not self._code.end(now_ms):
            raise NotSo("this node already shows a code; use that one, or end its `gossamer pair` with Ctrl-C")
        if context.disk.is_copy:
            raise NotSo("this node is a copy from a backup, and admits no member; pair on a member of the mesh")
        if context.rights.trust is None:
            grant = _secret_of(context.node, invite)
            invited = ""
        else:
            invitation = _checked_invitation(context.rights.trust, invite)
            grant = invitation.text
            invited = invitation.invitation.name
        self._end_exchanges()
        mesh = str(context.mesh.name)  # the default name is of a subclass, which cannot be encoded
        self._code = Code(new_code(context.entropy), now_ms, mesh=mesh, grant=grant, invited=invited)
        self._events = asyncio.Queue()
        context._runtime.dialer.on_knock = partial(self._accept, self._code, self._events.put_nowait)
        if self._lingering is not None:
            self._lingering.cancel()
        if context.node._join_options.searches_lan and self._announcing is None:
            self._announcing = context.spawn(self._announce(), "pairing")
        return self._code, self._events

    def withdraw(self, code: Code) -> None:
        """Cancel ``code``, because the command that showed it has ended."""
        code.close("withdrawn")
        if code is self._code and self._announcing is not None:
            self._lingering = self.context.call_later(LINGER_S, self._stop_announcing)

    def where(self) -> dict[str, Any]:
        """How a new node reaches this one."""
        node = self.context.node
        addresses = next(member.addresses for member in node.members() if member.id == node.id)
        return {
            "addresses": list(addresses),
            "discovery": node._join_options.searches_lan,
            "loopback_only": node.is_loopback_only,
        }

    async def _announce(self) -> None:
        context = self.context
        node = context.node
        multicast_sources: list[Discovery] = []

        def on_hint(hint: Hint) -> None:
            # The new node's firewall may drop discovery's answer, which is unicast, and still admit its queries.
            for discovery in multicast_sources:
                discovery.rescan()

        _, port = split_address(node.addresses[0])
        listens_at = partial(is_listening_at, node._listen_at, node.addresses)
        async with searching(
            context._env, context.identity, port, on_hint, is_member=True, loopback_only=node.is_loopback_only,
            listens_at=listens_at,
        ) as sources:  # fmt: skip
            multicast_sources += (source for source in sources if source.name == "scout")
            await asyncio.Future()

    def _stop_announcing(self) -> None:
        for timer in (self._announcing, self._lingering):
            if timer is not None:
                timer.cancel()
        self._announcing = self._lingering = None

    def _accept(self, code: Code, report: Callable[[dict[str, Any]], None], conduit: Conduit) -> None:
        context = self.context
        try:
            core = MemberExchange(code, context.identity, context.entropy, context.uptime_ms())
        except PairingFailed as failed:
            conduit.send(refused(failed.reason))
            conduit.close(failed.reason)
            return
        self._exchanges = [exchange for exchange in self._exchanges if not exchange.has_ended]
        if len(self._exchanges) >= EXCHANGES_MAX:
            next(exchange for exchange in self._exchanges if exchange.core.joiner is None).refuse("busy")
        self._exchanges.append(_Exchange(context, conduit, code, core, report))

    def _end_exchanges(self) -> None:
        for exchange in self._exchanges:
            exchange.refuse("withdrawn")


class _Exchange:
    """Runs ``core`` on ``conduit``. If that counts as a try of ``code``, its outcome is passed to ``report``."""

    def __init__(
        self, context: Context, conduit: Conduit, code: Code, core: MemberExchange,
        report: Callable[[dict[str, Any]], None],
    ) -> None:  # fmt: skip
        self.core = core
        self.has_ended = False
        self._context = context
        self._conduit = conduit
        self._code = code
        self._report = report
        self._timeout = context.call_later(EXCHANGE_S, partial(self.refuse, "timeout"))
        conduit.on_message = self._on_message
        conduit.on_close = lambda _: self._end("disconnected")
        conduit.send(core.offer)

    def refuse(self, reason: str) -> None:
        """Refuse the new node, unless the exchange has already ended."""
        if not self.has_ended:
            self._conduit.send(refused(reason))
            self._end(reason)

    def _on_message(self, raw: bytes) -> None:
        try:
            self._conduit.send(self.core.receive(raw, self._context.uptime_ms()))
        except PairingFailed as failed:
            self.refuse(failed.reason)
            return
        if self.core.is_granted:
            self._end("paired")

    def _end(self, reason: str) -> None:
        self.has_ended = True
        self._timeout.cancel()
        detach(self._conduit)
        self._conduit.close(reason)
        self.core.close()
        joiner = self.core.joiner
        if joiner is None:
            return
        host = host_of(self._conduit.remote)
        if self.core.is_granted:
            name = self._code.invited or joiner.name
            self._report({"event": "paired", "name": name, "id": str(NodeId(joiner.key)), "host": host})
        else:
            self._report({"event": "failed", "cause": reason, "host": host, "tries_left": self._code.tries_left})


def _secret_of(node: CoreNode, invite: str | None) -> str:
    if invite is not None:
        raise NotSo("this mesh has no invitations; run `gossamer pair` without a name")
    if node._open:
        raise NotSo("this mesh is open, so a new machine needs no code; start it with: gossamer up --open")
    secret = node._secret
    if secret is None:
        raise NotSo(
            "this node has no secret to hand over, and only this machine can reach it. Save what `gossamer secret` "
            "prints in a new file, and restart the node with --secret-file FILE"
        )
    try:
        return secret.decode() if isinstance(secret, bytes) else secret
    except UnicodeDecodeError:
        raise NotSo("the secret of this mesh is not text, so `gossamer up` cannot use it") from None


def _checked_invitation(trust: Trust, invite: str | None) -> Invite:
    if invite is None:
        raise NotSo("this mesh admits by invitation; name the new member: gossamer pair NAME --key FILE")
    parsed = Invite.parse(invite)
    if parsed.charter != trust.root.raw:
        raise NotSo("the invitation is for another mesh")
    return parsed

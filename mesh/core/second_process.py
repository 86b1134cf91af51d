"""Detects a cloned data directory: refuses a second process with a member's key while the first one answers.

A handshake shows the boot id of a process, which is random at each start. A new boot id under a known key is a restart
or a copied data directory, and only the first process can show which. So the handshake waits while that one is probed.
"""

from collections.abc import Callable, Mapping
from functools import partial

from msgspec import Struct, field

from gossamer.mesh.base.messages import LinkMessage, Note, Probe
from gossamer.mesh.protocol.members import MemberTable
from gossamer.transport.base import SECOND, Env, Timer
from gossamer.transport.handshake import Proven
from gossamer.transport.identity import NodeId
from gossamer.transport.link import EstablishedLink

# A probe for a member without a link, which others relay. The answer is its body, followed by the boot.
ASK = "mesh/boot/ask"
ANSWER = "mesh/boot"
NUMBER_BYTES = 6
PROBE_NS = 2 * SECOND  # longer than a busy process takes, and well within the time for a handshake


class _Check(Struct):
    """One probe, and the handshakes that wait for it. The dialer limits those."""

    number: int
    boot: bytes  # of the first process; only a prefix if it comes from the member's record
    link: EstablishedLink | None
    timer: Timer
    waiting: list[tuple[Proven, Callable[[bool], None]]] = field(default_factory=list)  # the first has caused it


class SecondProcesses:
    """Probes the process that had a key first. ``boot`` is this one's id. ``send`` needs a link; ``post`` does not."""

    def __init__(
        self,
        env: Env,
        boot: bytes,
        table: MemberTable,
        links: Mapping[NodeId, EstablishedLink],
        *,
        send: Callable[[NodeId, LinkMessage], object],
        post: Callable[[NodeId, LinkMessage], object],
    ) -> None:
        self._env = env
        self._boot = boot
        self._table = table
        self._links = links
        self._send = send
        self._post = post
        self._checks: dict[NodeId, _Check] = {}
        self.listeners = {ASK: self._on_ask, ANSWER: self._on_answer}

    def check(self, proven: Proven, done: Callable[[bool], None]) -> None:
        """Call ``done``, now or later, with whether another process runs under the key of ``proven``."""
        peer = proven.peer
        boot = self._boot_of(peer)
        # It is the same process, or ``boot`` is empty because there is no first process to ask.
        if proven.boot.startswith(boot):
            done(False)
            return
        check = self._checks.get(peer) or self._probe(peer, boot)
        check.waiting.append((proven, done))

    def _boot_of(self, peer: NodeId) -> bytes:
        """Return what is known of the boot of the process that runs as ``peer``. It is empty if none can be asked."""
        if link := self._links.get(peer):
            return link.boot
        member = self._table.get(peer)
        return member.record.boot if member is not None and member.state.is_present and self._links else b""

    def _probe(self, peer: NodeId, boot: bytes) -> _Check:
        nonce = self._env.entropy(NUMBER_BYTES)
        timer = self._env.call_at(self._env.mono() + PROBE_NS, partial(self._end, peer, is_in_use=False))
        check = _Check(int.from_bytes(nonce), boot, self._links.get(peer), timer)
        self._checks[peer] = check
        if check.link is not None:
            self._send(peer, Probe(check.number))
        else:
            self._post(peer, Note(ASK, nonce))
        return check

    def _end(self, peer: NodeId, *, is_in_use: bool) -> None:
        check = self._checks.pop(peer)
        check.timer.cancel()
        for at, (proven, done) in enumerate(check.waiting):
            # A later handshake needs a probe of its own: the process that has answered may have restarted since.
            decide = partial(self.check, proven, done) if is_in_use and at > 0 else partial(done, is_in_use)
            # The caller may be in the middle of changing links or members.
            self._env.call_at(self._env.mono(), decide)

    def on_ack(self, peer: NodeId, number: int) -> None:
        check = self._checks.get(peer)
        if check is not None and check.number == number:
            self._end(peer, is_in_use=True)

    def _on_ask(self, peer: NodeId, nonce: bytes) -> None:
        self._post(peer, Note(ANSWER, nonce[:NUMBER_BYTES] + self._boot))

    def _on_answer(self, peer: NodeId, body: bytes) -> None:
        check = self._checks.get(peer)
        if check is not None and check.number == int.from_bytes(body[:NUMBER_BYTES]):
            # After a restart, the new process may have got the request over a link to another member.
            self._end(peer, is_in_use=body[NUMBER_BYTES:].startswith(check.boot))

    def review(self) -> None:
        """Links or members have changed: stop waiting for the processes that have ended."""
        for peer, check in list(self._checks.items()):
            if check.link is not None:
                has_ended = self._links.get(peer) is not check.link
            else:
                has_ended = not self._boot_of(peer).startswith(check.boot)
            if has_ended:
                self._end(peer, is_in_use=False)

    def close(self) -> None:
        for check in self._checks.values():
            check.timer.cancel()
        self._checks.clear()

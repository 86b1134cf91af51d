"""Keeps one link to each peer: connects, accepts, and retries.

Two nodes may dial each other at the same time, and both must keep the same connection. The acceptor is the last to
commit in the ``handshake``, so it decides, by these rules:

1. While both dial, the connection from the smaller key wins. That node refuses the other one as "crossed".
2. A new connection replaces the present link if it comes from the node that dialed that link, from a peer that has
   restarted, or from the smaller key. So a half-open link does not lock its peer out.
3. A node that was refused as "crossed", and still has no link a moment later, dials again and insists. That also
   replaces the link.

``candidates`` holds the addresses, ``reconnect`` decides when to dial them, and ``dial_attempts`` does so.
"""

from collections.abc import Callable, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, Final, Literal

from gossamer.transport.address import host_of
from gossamer.transport.base import MILLISECOND, SECOND, Conduit, DialFault, Env, HasUser, Hint, ignore
from gossamer.transport.config import DialerConfig
from gossamer.transport.dialing.candidates import Candidate, CandidateTable
from gossamer.transport.dialing.dial_attempts import DialAttempt, DialRound, DialRounds
from gossamer.transport.dialing.halfopen import HalfOpen
from gossamer.transport.dialing.reconnect import LIVE, DialSchedule
from gossamer.transport.dialing.repeated_refusals import RefusalFilter
from gossamer.transport.errors import (
    HandshakeCut,
    HandshakeTimeout,
    KeyCopied,
    OtherUser,
    Revoked,
    Selfie,
    WrongMesh,
    WrongSecret,
    WrongVersion,
)
from gossamer.transport.handshake import BOOT_BYTES, CLIENT_VERSION, ON_DEMAND_VERSION, Gate, Proven, refused
from gossamer.transport.identity import Identity, Mesh, NodeId
from gossamer.transport.link import EstablishedLink, Traffic
from gossamer.transport.opening import KeyCheck, Opening, Refusal, assume_unused
from gossamer.transport.system.user_ids import ROOT_USER, UNKNOWN_USER
from gossamer.transport.timeouts import GrowingTimeouts

OVERLAY_LINKS_EXTRA = 96  # accepted beyond ``open_links_max``, so that links on demand cannot lock the overlay out

# Refusals that a retry cannot change.
_PERMANENT = (WrongMesh, WrongSecret, WrongVersion, OtherUser, Selfie, KeyCopied, Revoked)

# The host accepted the connection, and then closed it. A process that is exiting looks like this: its links close
# first, and a dial that arrives before its listener closes lands in a backlog that is never served.
_HUNG_UP = frozenset((DialFault.TLS.value, HandshakeCut.reason))
_SILENT = frozenset((DialFault.TIMEOUT.value, HandshakeTimeout.reason))
_BLOCKED = _SILENT | {DialFault.UNREACHABLE.value}  # by a firewall that drops, or one that rejects
_OVERHEARD = frozenset(("known", "member", "scout", "mdns"))  # sources of addresses that the program did not give


def _ns(seconds: float) -> int:
    return round(seconds * SECOND)


def _refuse_pairing(conduit: Conduit) -> None:
    conduit.send(refused("no-code"))
    conduit.close("no-code")


class Dialer:
    """Owns all links of a node. Callbacks run on the event loop.

    - ``on_link`` and ``on_lost`` alternate for each peer. After ``on_lost(link, "replaced")`` the new link follows at
      once, and the peer was connected throughout.
    - ``on_unreached(member, refused)`` follows a failed round over the addresses of a known node. With ``refused``,
      its host is up but no process listens there.
    - ``on_refused`` reports a failed handshake, once in ``report_again_s`` for each host, reason and peer.
    - ``is_served(member)`` returns whether the overlay knows the member, and will ask for a link if it needs one. Hints
      of such a member are not dialed. Otherwise every node of a large mesh would dial each new one, and be dropped.
    - ``delay_ns(source, now)`` returns the range of the delay before a node that this source has discovered is
      dialed. It is None unless many other members have discovered that node too.

    A backup that is opened as a copy ``is_isolated``: it ignores all hints, and accepts only clients. ``boot`` is a
    random id for this start of the node, by which peers recognise a restart. Without ``admits_other_users``, it
    has no link to a process of another user of this machine.
    """

    def __init__(
        self, env: Env, identity: Identity, mesh: Mesh, *, config: DialerConfig | None = None,
        on_link: Callable[[EstablishedLink], None], on_lost: Callable[[EstablishedLink, str], None],
        on_refused: Callable[[Refusal], None], on_unreached: Callable[[NodeId, bool], None],
        is_served: Callable[[NodeId], bool] = lambda member: False, gate: Gate | None = None,
        boot: bytes = b"", is_isolated: bool = False, check_key: KeyCheck = assume_unused,
        on_clone: Callable[[], None] = ignore, on_seed: Callable[[NodeId], None] = ignore,
        on_outdated: Callable[[NodeId], None] = ignore,
        delay_ns: Callable[[str, int], tuple[int, int] | None] = lambda source, now: None,
        lacks_links: Callable[[], bool] = lambda: False, admits_other_users: bool = True,
    ) -> None:  # fmt: skip
        self._env = env
        self._id = identity.id
        self._config = config or DialerConfig()
        self._is_served = is_served
        self._lacks_links = lacks_links  # whether the overlay can use a link that it has not asked for
        self._is_isolated = is_isolated
        self._admits_other_users = admits_other_users
        self._started_ns = env.mono()
        self._is_closed = False
        # This node has no link, and was refused because another process had its key first. The next link resets it.
        self.is_clone = False

        self._on_link = on_link
        self._on_lost = on_lost
        self._on_refused = on_refused
        self._on_unreached = on_unreached
        self._on_clone = on_clone  # ``is_clone`` has changed
        self._on_seed = on_seed  # a node has answered at an address that was given to join
        self._on_outdated = on_outdated  # a node was refused again after ``refuse_version``

        # Hooks of optional features (clients, pairing, invitations), which set them when they start.
        self.on_client: Callable[[EstablishedLink], None] | None = None  # takes over a client's link; None declines it
        self.on_knock: Callable[[Conduit], None] = _refuse_pairing  # takes over the conduit of a node that asks to pair
        self.on_admitted: Callable[[EstablishedLink], None] = ignore  # sees each link before its owner gets it

        # Links.
        self._links: dict[NodeId, EstablishedLink] = {}
        self.links: Final[Mapping[NodeId, EstablishedLink]] = MappingProxyType(self._links)
        self._since: dict[NodeId, int] = {}  # when each link came up
        self.clients: dict[EstablishedLink, None] = {}
        self.traffic = Traffic()  # of all links, including those of clients

        # Handshakes, in either direction.
        self._open = partial(
            Opening, env, identity=identity, mesh=mesh, boot=boot or env.entropy(BOOT_BYTES), on_end=self._ended,
            lanes=self._config.lanes, gate=gate, check_key=check_key, running_ms=self._running_ms,
        )  # fmt: skip
        self._timeouts = GrowingTimeouts()  # by host
        self._committed: dict[NodeId, DialAttempt] = {}  # dials that have sent their proof, and wait for the welcome
        self._half_open = HalfOpen(self._config.half_open_max, self._config.half_open_per_host_max)
        self._denied: frozenset[NodeId] = frozenset()  # set by ``deny``
        self._outdated: dict[NodeId, bytes] = {}  # the boot id with which each was passed to ``refuse_version``
        self._refusals = RefusalFilter(self._config.reports_max, _ns(self._config.report_again_s))

        # Dialing.
        self._rounds = DialRounds(
            env, self._config, on_conduit=self._dialed, on_attempt_failed=self._attempt_failed,
            on_failed=self._round_failed, on_freed=self._freed, is_redundant=self._is_redundant,
        )  # fmt: skip
        self._candidates = CandidateTable(self._config.candidates_max)
        self._schedule = DialSchedule(
            env, self._config, self._candidates, self._rounds, is_linked=self._links.__contains__,
            is_denied=self._is_denied, is_redundant=self._is_redundant, delay_ns=delay_ns,
        )  # fmt: skip

    def _running_ms(self) -> int:
        """Return the uptime by which two processes with one key decide which came first. A known clone claims none."""
        return 0 if self.is_clone else (self._env.mono() - self._started_ns) // MILLISECOND

    def _handshake_ns(self, conduit: Conduit) -> int:
        return _ns(self._config.handshake_timeout_s) * self._timeouts.factor(host_of(conduit.remote))

    def _is_denied(self, node: NodeId | None) -> bool:
        return node in self._denied

    def _is_redundant(self, candidate: Candidate) -> bool:
        """Whether a dial would only find a member that the overlay already knows."""
        if candidate.node is None:
            return candidate.resolved is not None and self._is_served(candidate.resolved)
        return candidate.is_speculative and self._is_served(candidate.node)

    def _is_full(self) -> bool:
        return len(self._links) >= self._config.open_links_max

    # -- requests and queries ----------------------------------------------------------------------------------------

    def accept(self, conduit: Conduit) -> None:
        """Start the handshake on an incoming connection."""
        if self._is_closed:
            conduit.close("closing")
            return

        def begin(leave: Callable[[], None]) -> Opening:
            def on_link(link: EstablishedLink) -> None:
                leave()
                if link.is_client and self.on_client is not None:
                    link.traffic = self.traffic
                    self.clients[link] = None
                    self.on_admitted(link)
                    self.on_client(link)
                else:
                    self._up(link, None)

            def on_refused(refusal: Refusal) -> None:
                leave()
                self._report(refusal)

            def admit(proven: Proven) -> str | None:
                verdict = self._check_user(conduit, proven) or self._admit_inbound(proven)
                if verdict == "":  # the opening closes silently, so no other callback would release its slot
                    leave()
                return verdict

            def on_knock(conduit: Conduit) -> None:
                leave()
                self.on_knock(conduit)

            return self._open(
                conduit,
                dialed=False,
                on_link=on_link,
                on_refused=on_refused,
                admit=admit,
                on_knock=on_knock,
                timeout_ns=self._handshake_ns(conduit),
            )

        self._half_open.enter(conduit.remote, begin)

    def hint(self, hint: Hint) -> None:
        """Consider dialing the addresses in ``hint``, unless its node already has a link.

        A hint with this node's own key is dialed too. The handshake shows whether another process has a copy of it.
        """
        if self._is_closed or self._is_isolated or not hint.addresses:
            return
        if hint.node is None or hint.node == self._id:
            for address in hint.addresses:
                self._schedule.hint(None, address, (address,), hint.source)
        elif hint.node not in self._links:
            self._schedule.hint(hint.node, hint.node, hint.addresses, hint.source)

    def connect(self, member: NodeId, addresses: tuple[str, ...]) -> None:
        """Keep a link to ``member`` until ``forget``: dial it now, and again whenever the link is lost.

        A repeated call skips the back-off, unless the last links were short-lived. ``addresses`` are added to the known
        ones, and tried first.
        """
        if self._is_closed:
            return
        if member == self._id:
            self.hint(Hint("member", addresses, member))
            return
        candidate = self._schedule.enter(member, member, addresses, is_wanted=True)
        if candidate is None or member in self._links:
            return
        # The member's own link to this node may have just closed because its process is exiting.
        candidate.second_looks = self._config.second_looks_max
        if candidate.short_lives <= self._config.short_lives_max:
            self._schedule.start(candidate)
        else:
            # New links have not cured whatever closes them, so dialing at once would make a tight loop.
            self._schedule.start_at(candidate, self._env.mono() + self._schedule.pause_ns(candidate), sooner=True)

    def demand(self, member: NodeId, addresses: tuple[str, ...]) -> bool:
        """Dial ``member`` once, for a link outside the overlay. Returns False if the dialer is closed or at a limit."""
        if self._is_closed or self._is_full():
            return False
        candidate = self._schedule.enter(member, member, addresses)
        if candidate is None:
            return False
        candidate.is_demanded = True
        candidate.second_looks = self._config.second_looks_max
        self._schedule.start(candidate)
        return True

    def stage(self, member: NodeId) -> Literal["", "queued", "dial", "handshake"]:
        """Return how far the attempt to reach ``member`` has come, or "" if there is none."""
        round = self._rounds.get(member)
        if round is None:
            return ""
        if any(attempt.opening is not None for attempt in round.attempts.values()):
            return "handshake"
        return "dial" if round.attempts else "queued"

    def is_progressing(self, member: NodeId) -> bool:
        """Whether a dial of ``member`` is under way, with no sign that it is unreachable."""
        round = self._rounds.get(member)
        return round is not None and round.is_progressing

    def is_trying(self, is_awaited: Callable[[NodeId], bool] = lambda node: True) -> bool:
        """Whether some known address has not failed. The address of a known node counts only if it ``is_awaited``."""
        awaited = (candidate for candidate in self._candidates if candidate.node is None or is_awaited(candidate.node))
        return any(not record.is_failed for candidate in awaited for record in candidate.addresses.values())

    def has_silent_address(self) -> bool:
        """Whether a node may run at a known address, and has not answered yet."""
        addresses = (address for candidate in self._candidates for address in candidate.addresses.values())
        return any(not address.is_failed or address.outcome in _SILENT for address in addresses)

    def has_blocked_node(self) -> bool:
        """Whether a node has announced itself on the LAN, and cannot be reached at any of its addresses."""
        for candidate in self._candidates:
            is_announced = not candidate.sources.keys().isdisjoint(LIVE)
            if is_announced and all(record.outcome in _BLOCKED for record in candidate.addresses.values()):
                return True
        return False

    def is_connecting(self) -> bool:
        """Whether a member that was passed to ``connect`` has no link yet, and an address that has not failed."""
        wanted = (candidate for candidate in self._candidates if candidate.is_wanted)
        unlinked = (candidate for candidate in wanted if candidate.node not in self._links)
        return any(not record.is_failed for candidate in unlinked for record in candidate.addresses.values())

    def awaits(self, is_known: Callable[[NodeId], bool], *, after_timeout: bool) -> bool:
        """Whether an unknown node may still answer at an address that was given, directly or by a registry.

        With ``after_timeout``, an address also counts if its last attempt timed out.
        """
        for candidate in self._candidates:
            if _OVERHEARD.issuperset(candidate.sources):
                continue
            node = candidate.node or candidate.resolved
            if node is not None and is_known(node):
                continue
            for record in candidate.addresses.values():
                if not record.is_failed or (after_timeout and record.outcome in _SILENT):
                    return True
        return False

    def seeds(self) -> list[str]:
        """The addresses that were given to join, and at which a node of the mesh has answered."""
        return [address for candidate in self._candidates if candidate.is_seed for address in candidate.addresses]

    def is_wanted(self, member: NodeId) -> bool:
        """Whether ``member`` was passed to ``connect``, and not to ``forget`` since."""
        candidate = self._candidates.get(member)
        return candidate is not None and candidate.is_wanted

    @property
    def config(self) -> DialerConfig:
        return self._config

    def forget(self, member: NodeId) -> None:
        """Stop trying to reach ``member``. An open link stays, and a later hint may find the member again."""
        candidate = self._candidates.get(member)
        if candidate is None:
            return
        candidate.is_wanted = False
        candidate.is_lasting = False
        candidate.is_proven = False
        if candidate.is_demanded:
            return
        self._schedule.cancel(candidate)
        round = self._rounds.get(member)
        # After the commit, the peer may already have the link, and would see a cancelled handshake as a lost link.
        if round is not None and not round.is_committed:
            self._rounds.stop(member)

    def redial(self, member: NodeId) -> None:
        """Dial ``member`` now, despite back-off and barred addresses. Does nothing if it is linked or unknown."""
        candidate = self._candidates.get(member)
        if candidate is not None and not self._is_closed and member not in self._links:
            candidate.failures = 0
            for record in candidate.addresses.values():
                record.barred_until_ns = 0
            self._schedule.start(candidate)

    def deny(self, members: set[NodeId]) -> None:
        """Block exactly these members silently, as if the network were partitioned. This is for tests."""
        lifted = self._denied - members
        self._denied = frozenset(members)
        for member in sorted(members):
            if member in self._links:
                self._links[member].close("closed")
            self._rounds.stop(member)
        for candidate in self._candidates:
            if (candidate.node or candidate.resolved) in lifted:
                candidate.failures = 0
                self._schedule.start(candidate)

    def refuse_version(self, link: EstablishedLink) -> None:
        """Close the link to an outdated node. Its handshakes fail until it restarts, as for an upgrade."""
        self._outdated[link.peer] = link.boot
        if len(self._outdated) > self._config.candidates_max:
            del self._outdated[next(iter(self._outdated))]
        link.close("closed")

    def close(self) -> None:
        """Cancel all dials and handshakes, and close the links to members with the cause "left"."""
        self._is_closed = True
        self._schedule.close()
        self._rounds.stop_all()
        self._half_open.clear()
        for link in list(self._links.values()):
            link.close("left")

    def handshakes_fill(self) -> tuple[int, int]:
        """Return the number of incoming handshakes in progress, and its limit."""
        return len(self._half_open), self._config.half_open_max

    def explain(self) -> list[dict[str, Any]]:
        """Return a row for each candidate: its addresses, their last results, and the time of the next attempt."""
        now = self._env.mono()
        rows = []
        for candidate in self._candidates:
            peer = candidate.node or candidate.resolved
            round = self._rounds.get(candidate.key)
            row = candidate.explain(now)
            row["linked"] = peer in self._links
            row["denied"] = peer in self._denied
            row["dialing"] = [] if round is None else [*round.attempts]
            rows.append(row)
        return rows

    @property
    def refused(self) -> Mapping[str, int]:
        """The number of failed handshakes by reason, including those that were not reported."""
        return MappingProxyType(self._refusals.counts)

    @property
    def counts(self) -> dict[str, int]:
        """The use of the dialer's limits, and how much was dropped because of them."""
        return {
            "half_open": len(self._half_open), "half_open_evicted": self._half_open.evicted,
            "candidates": len(self._candidates), "candidates_dropped": self._candidates.dropped,
            "dials": self._rounds.dials,
        }  # fmt: skip

    # -- rounds ------------------------------------------------------------------------------------------------------

    def _dialed(self, attempt: DialAttempt, conduit: Conduit) -> None:
        candidate = attempt.round.candidate
        attempt.opening = self._open(
            conduit, dialed=True, expected=candidate.node, insist=candidate.insist,
            timeout_ns=self._handshake_ns(conduit),
            on_demand=candidate.is_demanded and not candidate.is_wanted,
            on_link=lambda link: self._up(link, attempt), on_refused=lambda refusal: self._declined(attempt, refusal),
            admit=lambda proven: self._check_user(conduit, proven) or self._admit_outbound(attempt, proven),
        )  # fmt: skip

    def _declined(self, attempt: DialAttempt, refusal: Refusal) -> None:
        candidate = attempt.round.candidate
        now = self._env.mono()
        record = candidate.addresses.get(attempt.address)
        may_be_upgraded = isinstance(refusal.error, WrongVersion) and refusal.peer in self._outdated
        if record is not None and isinstance(refusal.error, _PERMANENT) and not may_be_upgraded:
            record.barred_until_ns = now + _ns(self._config.barred_s)
        self._report(refusal)
        if refusal.is_clone and not self._links:
            self._set_clone(True)
        if refusal.reason == "declined" and refusal.detail == "crossed" and not attempt.round.is_over:
            # This is not a failure: another connection to this peer has won. Dial again in case it never comes up.
            candidate.note(attempt.address, "crossed", "", now)
            self._rounds.free(attempt)
            self._rounds.stop(candidate.key)
            candidate.insist = refusal.error.told
            self._schedule.start_at(candidate, now + _ns(self._config.crossed_wait_s))
            return
        self._rounds.fail(attempt, refusal.reason, refusal.detail)

    def _attempt_failed(self, attempt: DialAttempt, outcome: str, detail: str) -> None:
        round = attempt.round
        candidate = round.candidate
        candidate.note(attempt.address, outcome, detail, self._env.mono())
        # If the node's last port is closed, its process has ended. Report that before the other addresses time out.
        last = candidate.last_linked()
        has_exited = bool(last) and all(round.outcomes.get(address) == DialFault.REFUSED.value for address in last)
        if has_exited and candidate.node is not None and not round.is_reported:
            round.is_reported = True
            self._on_unreached(candidate.node, True)

    def _round_failed(self, round: DialRound) -> None:
        candidate = round.candidate
        if candidate.second_looks and not round.is_reported and not _HUNG_UP.isdisjoint(round.outcomes.values()):
            # The process may be exiting. In a moment its port refuses connections, which is clear evidence.
            candidate.second_looks -= 1
            self._schedule.start_at(candidate, self._env.mono() + _ns(self._config.second_look_s))
            return
        candidate.failures += 1
        candidate.insist = False
        is_kept = candidate.is_wanted or candidate.is_lasting or candidate.is_proven
        was_demanded = candidate.is_demanded
        candidate.is_demanded = False
        if not is_kept and (was_demanded or candidate.failures >= self._config.hint_tries_max):
            self._candidates.remove(candidate)
        else:
            self._schedule.start_at(candidate, self._env.mono() + self._schedule.backoff_ns(candidate.failures))
        if candidate.node is not None and not round.is_reported:
            self._on_unreached(candidate.node, round.is_refused)

    def _freed(self, attempt: DialAttempt) -> None:
        for peer in [peer for peer, committed in self._committed.items() if committed is attempt]:
            del self._committed[peer]

    # -- links -------------------------------------------------------------------------------------------------------

    def _check_user(self, conduit: Conduit, proven: Proven) -> str | None:
        """Return a reason to decline a process of another user, or None."""
        if self._admits_other_users or not isinstance(conduit, HasUser):
            return None
        user = conduit.other_user()
        if user == UNKNOWN_USER:
            return "unknown-user"  # it has probably just closed the connection, so a retry may succeed
        # Root can read the data directory anyway, and a client has no data that could merge.
        if user is None or (user == ROOT_USER and proven.version == CLIENT_VERSION):
            return None
        return OtherUser.reason

    def _admit_outbound(self, attempt: DialAttempt, proven: Proven) -> str | None:
        """Decide on a peer that answered a dial. Return None to accept, a reason to decline, or "" to just close."""
        peer = proven.peer
        candidate = attempt.round.candidate
        candidate.resolved = peer
        if self._is_closed or peer in self._denied:
            self._rounds.fail(attempt, "denied", "")
            return ""
        if self._outdated.get(peer) == proven.boot:
            self._on_outdated(peer)
            return WrongVersion.reason
        if candidate.is_seed:
            self._on_seed(peer)
        # The overlay may have learned of this node during the handshake. A given address is known to all nodes, so a
        # needless link there would soon be evicted. Any other saves a dial if the overlay lacks links.
        if self._is_redundant(candidate) and not (candidate.is_speculative and self._lacks_links()):
            self._rounds.stop(candidate.key)
            self._schedule.start(candidate)
            return ""
        link = self._links.get(peer)
        # Commit to only one connection at a time, or the two ends could keep different ones. A link with another boot
        # id does not count, because it leads to the peer's previous process.
        if (link is not None and link.boot == proven.boot) or peer in self._committed:
            return "crossed"
        if proven.version == ON_DEMAND_VERSION and self._is_full():
            return "busy"
        self._committed[peer] = attempt
        return None

    def _admit_inbound(self, proven: Proven) -> str | None:
        """Decide on a peer that dialed this node and has committed. The result is as for ``_admit_outbound``."""
        peer = proven.peer
        if peer in self._denied:
            return ""
        if self._is_closed:
            return "closing"
        if self._outdated.get(peer) == proven.boot:
            self._on_outdated(peer)
            return WrongVersion.reason
        if proven.version == CLIENT_VERSION:
            return "busy" if self.on_client is None else None
        if self._is_isolated:
            return "copy"
        link = self._links.get(peer)
        if proven.version == ON_DEMAND_VERSION and link is None and self._is_full():
            return "busy"
        if link is None and len(self._links) >= self._config.open_links_max + OVERLAY_LINKS_EXTRA:
            return "busy"
        ours_wins = self._id < peer and not proven.insist
        if link is not None:
            # A peer that has restarted, or that dials a second time, no longer has its end of the present link.
            is_newer = proven.boot != link.boot or not link.dialed
            return "crossed" if ours_wins and not is_newer else None
        return "crossed" if peer in self._committed and ours_wins else None

    def _up(self, link: EstablishedLink, attempt: DialAttempt | None) -> None:
        """Make ``link`` the only connection to its peer. ``attempt`` is None for an incoming one."""
        peer = link.peer
        now = self._env.mono()
        link.traffic = self.traffic
        if attempt is not None:
            self._rounds.free(attempt)
        other = self._committed.get(peer)
        if other is not None:  # this node's own dial has crossed the new link, and lost
            self._rounds.stop(other.round.candidate.key)
        self._rounds.stop(peer)
        if attempt is not None:
            self._rounds.stop(attempt.round.candidate.key)
        old = self._links.pop(peer, None)
        if old is not None:
            old.end("replaced")
        self._links[peer] = link
        self._since[peer] = now
        self._timeouts.reset(host_of(link.remote))
        self._set_clone(False)
        if attempt is not None:
            via = attempt.round.candidate
            via.failures = 0
            via.insist = False
            via.is_proven = True
            via.linked((attempt.address,), now)
            via.note(attempt.address, "linked", "", now)
            if via.node is None:
                self._schedule.enter(peer, peer, (attempt.address,))
        candidate = self._candidates.get(peer)
        if candidate is not None:
            candidate.insist = False
            candidate.is_demanded = False
            candidate.is_proven = not link.is_on_demand
            self._schedule.cancel(candidate)
            # Compare only hosts, because an incoming link does not come from the port at which the peer listens.
            host = host_of(link.remote)
            candidate.linked([address for address in candidate.addresses if host_of(address) == host], now)
        self.on_admitted(link)
        self._on_link(link)

    def _ended(self, link: EstablishedLink, cause: str) -> None:
        if link.is_client:
            self.clients.pop(link, None)
            return
        peer = link.peer
        now = self._env.mono()
        if self._links.get(peer) is link:
            del self._links[peer]
            was_stable = now - self._since.pop(peer) >= _ns(self._config.lived_s)
            for candidate in self._candidates:
                if candidate.node == peer and (candidate.is_wanted or not link.is_on_demand):
                    self._schedule_reconnect(candidate, cause, was_stable)
                elif candidate.node is None and candidate.resolved == peer:
                    # The node's own candidate is dialed first. This one finds a different node that takes the address.
                    self._schedule.start_at(candidate, now + _ns(1.0))
        self._on_lost(link, cause)

    def _schedule_reconnect(self, candidate: Candidate, cause: str, was_stable: bool) -> None:
        now = self._env.mono()
        candidate.second_looks = self._config.second_looks_max
        if cause in ("evicted", "banned"):
            candidate.ignores_hints_until_ns = now + _ns(self._config.rest_s)
        if not candidate.is_wanted and cause in ("evicted", "banned", "left"):
            return
        if was_stable:
            candidate.failures = 0
            candidate.short_lives = 0
            self._schedule.start_at(candidate, now)
        else:
            candidate.failures += 1
            candidate.short_lives += 1
            self._schedule.start_at(candidate, now + self._schedule.pause_ns(candidate))

    # -- reports -----------------------------------------------------------------------------------------------------

    def _set_clone(self, is_clone: bool) -> None:
        if is_clone != self.is_clone:
            self.is_clone = is_clone
            self._on_clone()

    def _report(self, refusal: Refusal) -> None:
        if isinstance(refusal.error, HandshakeTimeout):
            self._timeouts.double(host_of(refusal.address))
        if self._refusals.should_report(refusal, self._env.mono()) and not self._is_closed:
            self._on_refused(refusal)

"""Keeps one link to each peer: connects, accepts, and retries.

Which link stays is decided alike on both ends, by the last one to commit (``handshake``):

- while both dial, the dial of the smaller key wins: it refuses the other's as "crossed", the larger key gives way;
- a new connection by the dialler of the present link replaces it, as does one from a peer that restarted, or from a
  smaller key; so nobody is locked out by its own half-open link;
- whoever was told "crossed" and still has no link soon after dials again and insists, which replaces too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, Final, Literal

from .address import host_of
from .base import MILLISECOND, SECOND, Conduit, DialFault, Env, Hint
from .candidates import Candidate, CandidateTable
from .config import DialerConfig
from .dial_attempts import Attempt, Round, Rounds
from .errors import HandshakeCut, HandshakeTimeout, KeyCopied, Revoked, Selfie, WrongMesh, WrongSecret, WrongVersion
from .halfopen import HalfOpen
from .handshake import BOOT_BYTES, CLIENT_VERSION, ON_DEMAND_VERSION, Gate, Proven, refused
from .identity import Identity, Mesh, NodeId
from .link import EstablishedLink, Traffic, ignore
from .opening import KeyCheck, Opening, Refusal, assume_unused
from .reconnect import LIVE, Schedule
from .repeated_refusals import Audit

_HOPELESS = (WrongMesh, WrongSecret, WrongVersion, Selfie, KeyCopied, Revoked)  # will not change by asking again


# Outcomes of a host that took the connection and let go of it: the sockets of a process that dies close one by one,
# its links first, and a dial that comes in between lands in the backlog of a listener that nobody serves any more.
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
    """See the module. All callbacks come on the loop; ``on_link`` and ``on_lost`` alternate for each peer.

    ``on_lost(link, "replaced")`` is followed at once by ``on_link`` of the new one: the peer was never gone.
    ``on_unreached(member, refused)`` after each round over all addresses of a known node; ``refused``: every host
    answered that nobody listens there. ``on_refused`` once for each host, reason and peer in ``report_again_s``.
    ``on_client`` gets the links of clients, which are then its own; while it is None they are declined.
    ``is_served(member)``: whoever decides on links knows this one and asks for a link when there should be one, so that
    a mere hint dials it no more. Else every node of a large mesh would dial each newcomer, to be let go of again.
    If it ``is_isolated``, it dials no node and accepts only clients.
    ``is_clone``: it has no link, and was refused because another process had its key first. The next link ends that.
    """

    def __init__(
        self, env: Env, identity: Identity, mesh: Mesh, *, config: DialerConfig | None = None,
        on_link: Callable[[EstablishedLink], None], on_lost: Callable[[EstablishedLink, str], None],
        on_refused: Callable[[Refusal], None], on_unreached: Callable[[NodeId, bool], None],
        is_served: Callable[[NodeId], bool] = lambda member: False, gate: Gate | None = None,
        boot: bytes = b"", is_isolated: bool = False,
    ) -> None:  # fmt: skip
        self._is_served = is_served
        self._is_isolated = is_isolated
        self.check_key: KeyCheck = assume_unused
        self._started_ns = env.mono()
        self.is_clone = False
        self.on_clone: Callable[[], None] = ignore  # ``is_clone`` has changed
        self.on_client: Callable[[EstablishedLink], None] | None = None
        self.on_knock: Callable[[Conduit], None] = _refuse_pairing  # takes over the conduit of a node that would pair
        self.on_admitted: Callable[[EstablishedLink], None] = ignore  # each link, before its owner gets it
        self.clients: dict[EstablishedLink, None] = {}
        self._env, self._id = env, identity.id
        self._config = config or DialerConfig()
        self._on_link, self._on_lost = on_link, on_lost
        self._on_refused, self._on_unreached = on_refused, on_unreached
        self._open = partial(  # a handshake, on either side
            Opening, env, identity=identity, mesh=mesh, boot=boot or env.entropy(BOOT_BYTES), on_end=self._ended,
            timeout_ns=_ns(self._config.handshake_timeout_s), lanes=self._config.lanes, gate=gate,
            check_key=lambda proven, done: self.check_key(proven, done), running_ms=self._running_ms,
        )  # fmt: skip
        self._links: dict[NodeId, EstablishedLink] = {}
        self.links: Final[Mapping[NodeId, EstablishedLink]] = MappingProxyType(self._links)  # the present one of each
        self.traffic = Traffic()  # of all links, also those of clients
        self._since: dict[NodeId, int] = {}  # when each link came up
        self._rounds = Rounds(
            env, self._config, on_conduit=self._dialed, on_attempt_failed=self._attempt_failed,
            on_failed=self._failed, on_freed=self._freed, is_moot=self._is_moot,
        )  # fmt: skip
        self._candidates = CandidateTable(self._config.candidates_max)
        self._schedule = Schedule(
            env, self._config, self._candidates, self._rounds, is_linked=self._links.__contains__,
            is_denied=self._is_denied, is_moot=self._is_moot,
        )  # fmt: skip
        self._committed: dict[NodeId, Attempt] = {}  # proven, our proof is sent, their welcome not yet here
        self._half_open = HalfOpen(self._config.half_open_max, self._config.half_open_per_host_max)
        self._denied: frozenset[NodeId] = frozenset()
        self._outdated: dict[NodeId, bytes] = {}  # the boot of each: see ``refuse_version``
        self.on_outdated: Callable[[NodeId], None] = ignore  # one of those was refused again
        self.on_seed: Callable[[NodeId], None] = ignore  # it has answered at an address that was given
        self._audit = Audit(self._config.reports_max, _ns(self._config.report_again_s))
        self._is_closed = False

    def _running_ms(self) -> int:
        """A node that was refused as a clone has no claim to be the first with its key."""
        return 0 if self.is_clone else (self._env.mono() - self._started_ns) // MILLISECOND

    def _is_denied(self, node: NodeId | None) -> bool:
        return node in self._denied

    def _is_moot(self, candidate: Candidate) -> bool:
        if candidate.node is None:
            return candidate.resolved is not None and self._is_served(candidate.resolved)
        return candidate.is_mere_hint and self._is_served(candidate.node)

    def _is_full(self) -> bool:
        return len(self._links) >= self._config.open_links_max

    # -- what others ask ---------------------------------------------------------------------------------------------

    def accept(self, conduit: Conduit) -> None:
        """Somebody came in by the listener."""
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
                verdict = self._admit_inbound(proven)
                if verdict == "":
                    leave()
                return verdict

            def on_knock(conduit: Conduit) -> None:
                leave()
                self.on_knock(conduit)

            return self._open(
                conduit, dialed=False, on_link=on_link, on_refused=on_refused, admit=admit, on_knock=on_knock
            )

        self._half_open.enter(conduit.remote, begin)

    def hint(self, hint: Hint) -> None:
        """Somebody may be there. Nothing happens for a node that is linked. One that has our own key is dialled like a
        stranger: the handshake tells whether it is this process, or there is a copy of the key."""
        if self._is_closed or self._is_isolated or not hint.addresses:
            return
        if hint.node is None or hint.node == self._id:
            for address in hint.addresses:
                self._schedule.hint(None, address, (address,), hint.source)
        elif hint.node not in self._links:
            self._schedule.hint(hint.node, hint.node, hint.addresses, hint.source)

    def connect(self, member: NodeId, addresses: tuple[str, ...]) -> None:
        """Hold a link to ``member`` from now on: dialled at once, and again whenever it is lost, until ``forget``.

        Asked again while there is none, it dials at once too, whatever the back-off, unless the last links ended as
        soon as they were up; ``addresses`` are added to those known, and tried first."""
        if self._is_closed:
            return
        if member == self._id:
            self.hint(Hint("member", addresses, member))
            return
        candidate = self._schedule.enter(member, member, addresses, is_wanted=True)
        if candidate is None or member in self._links:
            return
        candidate.second_looks = self._config.second_looks_max  # it may be the link it had to us that was lost just now
        if candidate.short_lives <= self._config.short_lives_max:
            self._schedule.start(candidate)
        else:  # we disagree on something that a new link does not settle: no storm of links (``_lost`` has set when)
            self._schedule.start_at(candidate, self._env.mono() + self._schedule.pause_ns(candidate), sooner=True)

    def demand(self, member: NodeId, addresses: tuple[str, ...]) -> bool:
        """Dial ``member`` once, for a link outside the overlay. False: there is no room for one."""
        if self._is_closed or self._is_full() or not (candidate := self._schedule.enter(member, member, addresses)):
            return False
        candidate.is_demanded, candidate.second_looks = True, self._config.second_looks_max
        self._schedule.start(candidate)
        return True

    def stage(self, member: NodeId) -> Literal["", "queued", "dial", "handshake"]:
        """How far the attempt to reach ``member`` has come; empty without one."""
        if (round := self._rounds.get(member)) is None:
            return ""
        if any(each.opening is not None for each in round.attempts.values()):
            return "handshake"
        return "dial" if round.attempts else "queued"

    def is_trying(self, is_awaited: Callable[[NodeId], bool] = lambda node: True) -> bool:
        """Whether an address is known at which the last attempt has not failed, or none has ended yet. That of a known
        node counts only if it ``is_awaited``."""
        awaited = (each for each in self._candidates if each.node is None or is_awaited(each.node))
        return any(not each.is_failed for candidate in awaited for each in candidate.addresses.values())

    def has_silent_address(self) -> bool:
        """Whether a node may run at a known address, and has not answered yet."""
        addresses = (address for candidate in self._candidates for address in candidate.addresses.values())
        return any(not address.is_failed or address.outcome in _SILENT for address in addresses)

    def has_blocked_node(self) -> bool:
        """Whether a node has announced itself on the LAN, and cannot be reached at any of its addresses."""
        announced = (candidate for candidate in self._candidates if not candidate.sources.keys().isdisjoint(LIVE))
        return any(all(each.outcome in _BLOCKED for each in candidate.addresses.values()) for candidate in announced)

    def is_connecting(self) -> bool:
        """Whether a member for which ``connect`` holds has no link yet, and an address that has not failed."""
        unlinked = (each for each in self._candidates if each.is_wanted and each.node not in self._links)
        return any(not each.is_failed for candidate in unlinked for each in candidate.addresses.values())

    def awaits(self, is_known: Callable[[NodeId], bool], *, after_timeout: bool) -> bool:
        """Whether an unknown node may still answer at an address that was given, directly or by a registry.
        ``after_timeout``: also if the last attempt there got no answer in time."""
        return any(
            not each.is_failed or (after_timeout and each.outcome in _SILENT)
            for candidate in self._candidates
            if not _OVERHEARD.issuperset(candidate.sources)
            if (node := candidate.node or candidate.resolved) is None or not is_known(node)
            for each in candidate.addresses.values()
        )

    def seeds(self) -> list[str]:
        """The addresses that were given to join, and at which a node of the mesh has answered."""
        return [address for candidate in self._candidates if candidate.is_seed for address in candidate.addresses]

    def is_wanted(self, member: NodeId) -> bool:
        """Whether ``connect`` holds for ``member``."""
        return (candidate := self._candidates.get(member)) is not None and candidate.is_wanted

    @property
    def config(self) -> DialerConfig:
        return self._config

    def forget(self, member: NodeId) -> None:
        """No longer try to reach ``member``. A link that is there stays; a later hint may find it again."""
        candidate = self._candidates.get(member)
        if candidate is not None:
            candidate.is_wanted = candidate.is_lasting = candidate.is_proven = False
            if candidate.is_demanded:
                return
            self._schedule.rest(candidate)
            if (round := self._rounds.get(member)) and not round.is_committed:
                self._rounds.stop(member)

    def redial(self, member: NodeId) -> None:
        """Try ``member`` now, whatever its back-off and bars say. Nothing for one that is linked or unknown."""
        candidate = self._candidates.get(member)
        if candidate is not None and not self._is_closed and member not in self._links:
            candidate.failures = 0
            for record in candidate.addresses.values():
                record.barred_until_ns = 0
            self._schedule.start(candidate)

    def deny(self, members: set[NodeId]) -> None:
        """Have nothing to do with exactly these, in silence, as if the path were cut. For tests of partitions."""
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
        """End it all: dials, handshakes, and links with the cause "left"."""
        self._is_closed = True
        self._schedule.close()
        self._rounds.stop_all()
        self._half_open.clear()
        for link in list(self._links.values()):
            link.close("left")

    def handshakes_fill(self) -> tuple[int, int]:
        """Incoming connections in their handshake, and the limit."""
        return len(self._half_open), self._config.half_open_max

    def explain(self) -> list[dict[str, Any]]:
        """Every candidate: where it is said to be, what came of it, when it is tried again."""
        now = self._env.mono()
        rows = []
        for candidate in self._candidates:
            peer, round = candidate.node or candidate.resolved, self._rounds.get(candidate.key)
            rows.append(
                candidate.explain(now)
                | {
                    "linked": peer in self._links,
                    "denied": peer in self._denied,
                    "dialing": [] if round is None else [*round.attempts],
                }
            )
        return rows

    @property
    def refused(self) -> Mapping[str, int]:
        """How many handshakes came to nothing, by reason: those told, repeats, and those that are nobody's fault."""
        return MappingProxyType(self._audit.counts)

    @property
    def counts(self) -> dict[str, int]:
        """What the bounds did: strangers waiting and put out, candidates dropped, dials now."""
        return {
            "half_open": len(self._half_open), "half_open_evicted": self._half_open.evicted,
            "candidates": len(self._candidates), "candidates_dropped": self._candidates.dropped,
            "dials": self._rounds.dials,
        }  # fmt: skip

    # -- rounds ------------------------------------------------------------------------------------------------------

    def _dialed(self, attempt: Attempt, conduit: Conduit) -> None:
        candidate = attempt.round.candidate
        attempt.opening = self._open(
            conduit, dialed=True, expected=candidate.node, insist=candidate.insist,
            on_demand=candidate.is_demanded and not candidate.is_wanted,
            on_link=lambda link: self._up(link, attempt), on_refused=lambda refusal: self._declined(attempt, refusal),
            admit=lambda proven: self._admit_outbound(attempt, proven),
        )  # fmt: skip

    def _declined(self, attempt: Attempt, refusal: Refusal) -> None:
        candidate, now = attempt.round.candidate, self._env.mono()
        record = candidate.addresses.get(attempt.address)
        may_be_upgraded = isinstance(refusal.error, WrongVersion) and refusal.peer in self._outdated
        if record is not None and isinstance(refusal.error, _HOPELESS) and not may_be_upgraded:
            record.barred_until_ns = now + _ns(self._config.barred_s)
        self._report(refusal)
        if refusal.is_clone and not self._links:
            self._set_clone(True)
        if refusal.reason == "declined" and refusal.detail == "crossed" and not attempt.round.is_over:
            # Not a failure: a link to this peer is there or on its way. See to it that it comes.
            candidate.note(attempt.address, "crossed", "", now)
            self._rounds.free(attempt)
            self._rounds.stop(candidate.key)
            candidate.insist = refusal.error.told
            self._schedule.start_at(candidate, now + _ns(self._config.crossed_wait_s))
            return
        self._rounds.fail(attempt, refusal.reason, refusal.detail)

    def _attempt_failed(self, attempt: Attempt, outcome: str, detail: str) -> None:
        round, candidate = attempt.round, attempt.round.candidate
        candidate.note(attempt.address, outcome, detail, self._env.mono())
        # Where it was last, nobody listens any more: that is news now, not when other addresses have timed out.
        best = candidate.best()
        is_gone = bool(best) and all(round.outcomes.get(each) == DialFault.REFUSED.value for each in best)
        if is_gone and candidate.node is not None and not round.has_told:
            round.has_told = True
            self._on_unreached(candidate.node, True)

    def _failed(self, round: Round) -> None:
        candidate = round.candidate
        if candidate.second_looks and not round.has_told and not _HUNG_UP.isdisjoint(round.outcomes.values()):
            candidate.second_looks -= 1  # it may be dying this very moment: look again before anything is said
            self._schedule.start_at(candidate, self._env.mono() + _ns(self._config.second_look_s))
            return
        candidate.failures += 1
        candidate.insist = False
        lasts = candidate.is_wanted or candidate.is_lasting or candidate.is_proven
        was_demanded, candidate.is_demanded = candidate.is_demanded, False
        if not lasts and (was_demanded or candidate.failures >= self._config.hint_tries_max):
            self._candidates.remove(candidate)
        else:
            self._schedule.start_at(candidate, self._env.mono() + self._schedule.backoff_ns(candidate.failures))
        if candidate.node is not None and not round.has_told:
            self._on_unreached(candidate.node, round.is_refused)

    def _freed(self, attempt: Attempt) -> None:
        for peer in [peer for peer, each in self._committed.items() if each is attempt]:
            del self._committed[peer]

    # -- links -------------------------------------------------------------------------------------------------------

    def _admit_outbound(self, attempt: Attempt, proven: Proven) -> str | None:
        """Whether to go on with the peer that answered our dial."""
        peer, candidate = proven.peer, attempt.round.candidate
        candidate.resolved = peer
        if self._is_closed or peer in self._denied:
            self._rounds.fail(attempt, "denied", "")
            return ""
        if self._outdated.get(peer) == proven.boot:
            self.on_outdated(peer)
            return WrongVersion.reason
        if candidate.is_seed:
            self.on_seed(peer)
        if self._is_moot(candidate):  # by now: others told of it while the handshake went on
            self._rounds.stop(candidate.key)
            self._schedule.start(candidate)
            return ""
        link = self._links.get(peer)
        if (link is not None and link.boot == proven.boot) or peer in self._committed:
            return "crossed"
        if proven.version == ON_DEMAND_VERSION and self._is_full():
            return "busy"
        self._committed[peer] = attempt
        return None

    def _admit_inbound(self, proven: Proven) -> str | None:
        """Whether to go on with the peer that dialled us and has committed to it."""
        peer = proven.peer
        if peer in self._denied:
            return ""
        if self._is_closed:
            return "closing"
        if self._outdated.get(peer) == proven.boot:
            self.on_outdated(peer)
            return WrongVersion.reason
        if proven.version == CLIENT_VERSION:
            return "busy" if self.on_client is None else None
        if self._is_isolated:
            return "copy"
        link = self._links.get(peer)
        if proven.version == ON_DEMAND_VERSION and link is None and self._is_full():
            return "busy"
        ours_wins = self._id < peer and not proven.insist
        if link is not None:
            is_newer = proven.boot != link.boot or not link.dialed
            return "crossed" if ours_wins and not is_newer else None
        return "crossed" if peer in self._committed and ours_wins else None

    def _up(self, link: EstablishedLink, attempt: Attempt | None) -> None:
        peer, now = link.peer, self._env.mono()
        link.traffic = self.traffic
        if attempt is not None:
            self._rounds.free(attempt)
        other = self._committed.get(peer)
        if other is not None:  # it crossed, and gives way
            self._rounds.stop(other.round.candidate.key)
        self._rounds.stop(peer)
        if attempt is not None:
            self._rounds.stop(attempt.round.candidate.key)
        old = self._links.pop(peer, None)
        if old is not None:
            old.end("replaced")
        self._links[peer], self._since[peer] = link, now
        self._set_clone(False)
        if attempt is not None:
            via = attempt.round.candidate
            via.failures, via.insist, via.is_proven = 0, False, True
            via.linked((attempt.address,), now)
            via.note(attempt.address, "linked", "", now)
            if via.node is None:
                self._schedule.enter(peer, peer, (attempt.address,))
        candidate = self._candidates.get(peer)
        if candidate is not None:
            candidate.insist, candidate.is_demanded, candidate.is_proven = False, False, not link.is_on_demand
            self._schedule.rest(candidate)
            # It came from this host, so what is said of its doors there is true of it, whoever dialled.
            host = host_of(link.remote)
            candidate.linked([each for each in candidate.addresses if host_of(each) == host], now)
        self.on_admitted(link)
        self._on_link(link)

    def _ended(self, link: EstablishedLink, cause: str) -> None:
        if link.is_client:
            self.clients.pop(link, None)
            return
        peer, now = link.peer, self._env.mono()
        if self._links.get(peer) is link:
            del self._links[peer]
            lived = now - self._since.pop(peer) >= _ns(self._config.lived_s)
            for candidate in self._candidates:
                if candidate.node == peer and (candidate.is_wanted or not link.is_on_demand):
                    self._lost(candidate, cause, lived)
                elif candidate.node is None and candidate.resolved == peer:
                    # The node's own entry goes first; this one is for the case that another node lives there now.
                    self._schedule.start_at(candidate, now + _ns(1.0))
        self._on_lost(link, cause)

    def _lost(self, candidate: Candidate, cause: str, lived: bool) -> None:
        now = self._env.mono()
        candidate.second_looks = self._config.second_looks_max
        if cause in ("evicted", "banned"):
            candidate.rests_until_ns = now + _ns(self._config.rest_s)
        if not candidate.is_wanted and cause in ("evicted", "banned", "left"):
            return
        candidate.failures = 0 if lived else candidate.failures + 1
        candidate.short_lives = 0 if lived else candidate.short_lives + 1
        self._schedule.start_at(candidate, now if lived else now + self._schedule.pause_ns(candidate))

    # -- telling -----------------------------------------------------------------------------------------------------

    def _set_clone(self, is_clone: bool) -> None:
        if is_clone != self.is_clone:
            self.is_clone = is_clone
            self.on_clone()

    def _report(self, refusal: Refusal) -> None:
        if self._audit.is_news(refusal, self._env.mono()) and not self._is_closed:
            self._on_refused(refusal)

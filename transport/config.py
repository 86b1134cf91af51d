"""Settings of dialling and accepting (``dialing/``)."""

from dataclasses import dataclass
from math import inf

from gossamer.transport.lanes import DEFAULT, LanesConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class DialerConfig:
    """Limits and timeouts for opening (dialing) and accepting connections.

    A hint is an address from discovery or from a peer, for a node that the overlay has not asked to connect to.
    """

    # Nodes and addresses that are remembered for dialing. Each takes about 1 KB.
    candidates_max: int = 1024
    # Connection attempts at the same time. Hyperswarm allows 3, but its peers do not have several dead addresses.
    dials_max: int = 16
    # How many of these attempts may be for hints. The rest is reserved for links that the overlay asks for.
    hinted_dials_max: int = 12
    # Hints that are still dialed when there are too many, as at the start of a large mesh. Nodes found on the LAN also
    # wait while this many connections are being accepted. The default is enough for a random graph to be connected.
    crowd_dials: int = 3
    # Seconds between attempts on two addresses of one peer. RFC 8305 recommends 0.25 for the internet.
    stagger_s: float = 0.05
    # Seconds that opening a connection may take. TCP repeats a lost SYN after 1 and 3 s. For a host that
    # accepts the connection and is then too slow, the limit doubles up to two times.
    dial_timeout_s: float = 4.0
    # Seconds that the handshake may take. It needs two round trips and four Ed25519 operations. After a timeout,
    # the limit for that host doubles up to two times.
    handshake_timeout_s: float = 5.0
    # The longest wait after the first failed attempt, in seconds. It doubles with each further failure.
    backoff_min_s: float = 0.2
    # The limit of that doubling, in seconds. The actual wait is random, and half as long on average (full jitter,
    # Brooker 2015).
    backoff_max_s: float = 30.0
    # Seconds until another attempt, if a link was lost and the peer closed the new connection too. Its process may be
    # exiting; closing its sockets takes less than the default.
    second_look_s: float = 0.03
    # Such quick attempts before the failure is reported.
    second_looks_max: int = 3
    # Seconds for which an address is not dialed after it turned out to be another mesh, or this node itself.
    barred_s: float = 60.0
    # Seconds for which hints of a peer are ignored after it was evicted or banned. The default is an estimate.
    rest_s: float = 60.0
    # The least time, in seconds, between attempts that repeated hints cause for one peer.
    hint_gap_s: float = 0.5
    # Failed attempts after which a hint is forgotten, unless it is repeated or a link is asked for. The default takes
    # about half a minute.
    hint_tries_max: int = 8
    # Seconds to wait for the peer's connection when two nodes dial each other at once and the peer's attempt wins.
    crossed_wait_s: float = 0.5
    # A link that closes within this many seconds counts as a failed attempt. This prevents a tight loop of reconnects.
    lived_s: float = 5.0
    # Such short-lived links in a row, after which even a link that the overlay asks for is delayed.
    short_lives_max: int = 3
    # The longest such delay, in seconds. It is short, so that a flapping path is used soon after it recovers. The
    # default is an estimate.
    short_lives_pause_s: float = 2.0
    # Incoming handshakes at the same time. The default is an estimate.
    half_open_max: int = 64
    # Incoming handshakes at the same time from one host.
    half_open_per_host_max: int = 16
    # Failed handshakes that are remembered, so that a repeated failure is reported only once.
    reports_max: int = 512
    # Seconds after which the same failure is reported again.
    report_again_s: float = 600.0
    # Links on demand that are kept open, beside those of the overlay. Beyond that, the idle ones that were unused for
    # longest are closed.
    cached_links: int = 128
    # Seconds after which an unused link on demand is closed.
    cached_idle_s: float = 60.0
    # With this many links, busy ones included, a node opens and accepts no further link on demand, and messages are
    # relayed. Each link takes a file descriptor, of which a process usually has 1,024.
    open_links_max: int = 512
    # The limits of each link.
    lanes: LanesConfig = DEFAULT

    def __post_init__(self) -> None:
        if not 0 < self.hinted_dials_max <= self.dials_max or not 0 < self.backoff_min_s <= self.backoff_max_s:
            raise ValueError(
                "hinted_dials_max must be 1 to dials_max, and backoff_min_s must be positive and at most "
                f"backoff_max_s, got {self}"
            )
        if min(self.cached_links, self.open_links_max) < 0 or not 0 < self.cached_idle_s < inf:
            raise ValueError(f"cached_links and open_links_max must be >= 0, cached_idle_s finite and > 0, got {self}")
        if min(self.candidates_max, self.half_open_max, self.half_open_per_host_max, self.reports_max) < 1:
            raise ValueError(f"limits must be at least 1, got {self}")

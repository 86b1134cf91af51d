"""Unicasts topic frames to their subscribers instead of broadcasting them, while these are few and all answer.

    publisher                     subscriber
    TopicOffer   ───────────▶     I have published up to here
                 ◀───────────     TopicFetch: I have this much, and these patterns since these times
    TopicResume  ───────────▶     skip this much, count that much as lost; frames follow, and new ones as they come

The offer is repeated until it is acknowledged. So a subscription counts from when it was opened, however late the
publisher learns of it. One neighbour gets a copy of each such direct frame, so that the frame outlasts its
publisher (``copies.py``).

If the mesh is small, or the subscribers are many, or one of them is silent or has recently gone offline, a frame goes
to all members over the overlay instead. A subscriber can then fetch it from its own neighbours.

A segment is a series of consecutive direct frames, and is open until a frame goes to the overlay (``segments.py``). A
follower is a subscriber for which this node has recently had a message. All topics share one log, so a follower gets
every direct frame, whatever its topic.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass

from gossamer.mesh.base.messages import TopicFetch, TopicOffer, TopicResume
from gossamer.mesh.base.waits import Progress
from gossamer.mesh.messaging.routing.tunnel import Tunnel
from gossamer.mesh.messaging.topics.pattern import Pattern
from gossamer.mesh.messaging.topics.publisher import Outlet
from gossamer.mesh.messaging.topics.segments import (
    DIRECT,
    PAUSE_NS,
    SUMMARISES,
    DirectSegments,
    topics_of,
    with_summary,
)
from gossamer.mesh.messaging.topics.subscribers import Subscribers
from gossamer.mesh.messaging.topics.topiclog import TopicLogs
from gossamer.mesh.messaging.topics.window import Window
from gossamer.mesh.protocol.joining import Joining
from gossamer.mesh.protocol.members import LEFT, MemberTable
from gossamer.mesh.state.holders.directory import Directory
from gossamer.transport.base import MILLISECOND, SECOND, Env, Lane, Timer
from gossamer.transport.frame import SignedFrame, parse, span_of
from gossamer.transport.identity import NodeId

DIRECT_ABOVE = 20  # other members that must be online; in a smaller mesh the overlay costs little more
# The publisher sends each frame once for each follower. With more followers than this, or than half of the other
# members, it uses the overlay.
FOLLOWERS_MAX = 32
OFFER_NS = 500 * MILLISECOND  # between offers to a subscriber that has not acknowledged everything
SILENT_NS = 2 * SECOND  # if a subscriber does not answer for this time, frames go to the overlay
ABSENT_NS = 600 * SECOND  # frames also go there while a subscriber has been offline for less than this
BATCH_BYTES = 256 << 10  # in answer to one fetch
# The most offline subscribers that are remembered, to get an offer when they return. One that was forgotten catches up
# at the next message for it.
AWAY_MAX = 4096


@dataclass(frozen=True, slots=True, kw_only=True)
class Reach:
    """The parts of a node that direct delivery uses to find and reach subscribers."""

    table: MemberTable
    directory: Directory
    tunnel: Tunnel
    links: Mapping[NodeId, Outlet]
    joining: Joining
    progress: Progress
    may_return: Callable[[NodeId], bool]  # of a member that is offline


@dataclass(slots=True)
class _Follower:
    """A member that gets the direct frames. It is an ``Outlet``, so that it sets the publisher's pace."""

    peer: NodeId
    links: Mapping[NodeId, Outlet]
    acknowledged: int  # the last sequence that it has confirmed
    matched_at: int  # when a message last matched its patterns
    sent: int = -1  # the last sequence that was sent to it, or -1 before its first fetch
    unsent_bytes: int = 0  # of the direct frames that it has to fetch, because they could not be pushed
    offered_at: int | None = None  # time of the first offer without an answer

    def queued(self, lane: Lane) -> int:
        link = self.links.get(self.peer)
        return self.unsent_bytes + (0 if link is None else link.queued(lane))


class DirectSender:
    """Chooses between direct delivery and the overlay for each frame of this node, and serves its subscribers."""

    def __init__(
        self, env: Env, reach: Reach, subscribers: Subscribers, logs: TopicLogs, window: Window,
        neighbours: Callable[[], Iterable[Outlet]],
    ) -> None:  # fmt: skip
        self._env = env
        self._reach = reach
        self._subscribers = subscribers
        self._logs = logs
        self._window = window
        self._table = reach.table
        self._tunnel = reach.tunnel
        self._neighbours = neighbours
        self._segments = DirectSegments()
        self._followers: dict[NodeId, _Follower] = {}
        self._away: dict[NodeId, None] = {}  # passed over, since they were not expected back
        self._last = 0  # the sequence of the last direct message
        self._last_at = 0  # its time
        self._has_unlisted: bool | None = None  # whether the directory may lack a subscription; None: not computed
        self._timer: Timer | None = None
        self._is_stopping = False
        reach.directory.on_readers.add(self._on_directory)

    @property
    def is_idle(self) -> bool:
        return not self._segments.is_open

    def outlets(self) -> list[Outlet]:
        """Return the subscribers that set the pace. The list is empty while frames go to the overlay."""
        followers = self._followers.values() if self._segments.is_open else ()
        return [
            follower
            for follower in followers
            if self._silence(follower) < SILENT_NS and self._table.is_present(follower.peer)
        ]

    def members_changed(self) -> None:
        """Offer the open segment to the subscribers that have returned although they were not expected to."""
        self._has_unlisted = None
        back = [*filter(self._table.is_present, self._away)]
        for node in back:
            del self._away[node]
        if back and self._segments.is_open:
            self._catch_up(back)

    def renew(self) -> None:
        """Forget the segments and followers, because the publisher has begun a new log."""
        self._segments = DirectSegments()
        self._followers = {}
        self._last = 0

    # -- routing -----------------------------------------------------------------------------------------------------

    def route(self, items: list[bytes], first: int) -> int:
        """Decide whether the next frame is direct, and return the flags for its ``hlc``.

        ``first`` is the sequence of its first item. If the frame ends a segment, that item is replaced by one with the
        summary of the segment. A frame with a broadcast, whose topic is empty, is never direct.
        """
        if self._may_go_direct() and "" not in (topics := topics_of(items)):
            nodes = dict.fromkeys(node for topic in topics for node in self._subscribers.of(topic))
            if self._are_few_and_responsive(nodes):
                self._last = first + len(items) - 1
                self._last_at = self._env.mono()
                self._segments.add(topics, first - 1, self._last, self._last_at)
                self._follow(nodes, first - 1)
                return DIRECT
        if not self._segments.is_open:
            return 0
        items[0] = with_summary(items[0], self._segments.close())
        return SUMMARISES

    def _may_go_direct(self) -> bool:
        if self._table.others < DIRECT_ABOVE or self._is_stopping or self._reach.joining.awaits("directory"):
            return False
        if self._has_unlisted is None:  # a member with a full disk lists no new subscription
            self._has_unlisted = any(
                member.record.status == "full" and self._is_expected(member.record.node) for member in self._table
            )
        return not self._has_unlisted

    def _is_behind(self, follower: _Follower) -> bool:
        return follower.acknowledged < self._last and self._is_expected(follower.peer)

    def _is_expected(self, node: NodeId) -> bool:
        """Whether ``node`` is online, or is expected to return."""
        member = self._table.get(node)
        has_left = member is not None and member.state is LEFT
        return self._table.is_present(node) or (not has_left and self._reach.may_return(node))

    def _are_few_and_responsive(self, nodes: Iterable[NodeId]) -> bool:
        slots_left = min(FOLLOWERS_MAX, self._table.others // 2)
        for node in filter(self._is_expected, {*nodes, *self._followers}):
            member = self._table.get(node)
            follower = self._followers.get(node)
            if member is not None and member.state.is_present:
                slots_left -= 1
                if slots_left < 0 or (follower is not None and self._silence(follower) >= SILENT_NS):
                    return False
            elif member is not None and self._env.mono() - member.since < ABSENT_NS:
                return False
        return True

    def _silence(self, follower: _Follower) -> int:
        return 0 if follower.offered_at is None else self._env.mono() - follower.offered_at

    def _follow(self, nodes: Iterable[NodeId], after: int) -> None:
        """Make followers of ``nodes``, and schedule the next offers. A new follower needs nothing up to ``after``."""
        now = self._env.mono()
        for node in nodes:
            if not self._is_expected(node):
                self._pass_over(node)
                continue
            if node not in self._followers:
                self._followers[node] = _Follower(node, self._reach.links, after, now)
            self._followers[node].matched_at = now
        if self._timer is None and self._followers:
            self._timer = self._env.call_at(now + OFFER_NS, self._on_time)

    def _pass_over(self, node: NodeId) -> None:
        self._away[node] = None
        if len(self._away) > AWAY_MAX:
            del self._away[next(iter(self._away))]

    def _catch_up(self, nodes: list[NodeId]) -> None:
        """Offer the open segment to ``nodes``."""
        self._follow(nodes, self._logs.own.shared.seq)
        for node in filter(self._followers.__contains__, nodes):
            self._offer(self._followers[node])

    def _on_directory(self, text: str) -> None:
        """Offer the open segment to new subscribers of the pattern ``text``. They may predate some of its messages."""
        listed = self._reach.directory.readers.get(text, ()) if self._segments.is_open else ()
        if new := [node for node in listed if node not in self._followers and node != self._table.me]:
            with suppress(ValueError):  # any member can write anything there
                if any(map(Pattern(text).matches, self._segments.topics())):
                    self._catch_up(new)

    # -- sending -----------------------------------------------------------------------------------------------------

    def on_sealed(self, frame: SignedFrame) -> None:
        """Push a newly signed direct frame to the followers that are up to date, and to one neighbour as a copy.

        The other followers get an offer, and fetch it. A frame for the overlay counts as sent, since the overlay
        delivers it.
        """
        is_direct = frame.hlc & DIRECT
        for follower in self._followers.values():
            if follower.sent == frame.first - 1 and (not is_direct or self._send(follower, frame.raw)):
                follower.sent = frame.last
            elif is_direct:
                if not follower.unsent_bytes:
                    self._offer(follower)
                follower.unsent_bytes += len(frame.raw)
        for neighbour in self._neighbours() if is_direct else ():
            if neighbour.peer not in self._followers and self._tunnel.push(neighbour.peer, frame.raw):
                break

    def _send(self, follower: _Follower, raw: bytes) -> bool:
        return self._tunnel.send(follower.peer, Lane.BROADCAST, raw)

    def _offer(self, follower: _Follower) -> None:
        if follower.offered_at is None:
            follower.offered_at = self._env.mono()
        if self._table.is_present(follower.peer):
            self._tunnel.post(follower.peer, TopicOffer(self._logs.own.slot.origin, self._last, self._env.mono()))

    def on_fetch(self, peer: NodeId, fetch: TopicFetch) -> None:
        own = self._logs.own
        if fetch.origin != own.slot.origin or fetch.after > own.head.seq or not self._is_expected(peer):
            return
        if peer not in self._followers:
            self._follow([peer], fetch.after)
        follower = self._followers[peer]
        follower.acknowledged = fetch.after
        follower.offered_at = None
        if not fetch.offered:
            self._offer(follower)
            return
        follower.sent = max(follower.sent, fetch.after)
        if fetch.after < fetch.offered or follower.sent < self._last:
            with suppress(ValueError):  # no correct member sends such a pattern
                self._serve(follower, fetch, [(Pattern(text), since) for text, since in fetch.patterns])
        if follower.sent >= self._last:
            follower.unsent_bytes = 0

    def _serve(self, follower: _Follower, fetch: TopicFetch, wants: list[tuple[Pattern, int]]) -> None:
        """Send the next batch of frames, and report which earlier messages to skip and which have left the window."""
        own = self._logs.own
        # Skip nothing beyond the offer. A later message may match a subscription that this fetch does not list yet.
        skip = max(fetch.after, min(fetch.offered, self._segments.skip(fetch.after, wants)))
        lost, frames, _ = self._window.after(own.slot, skip, BATCH_BYTES)
        if not frames:
            lost = own.head.seq
        last = lost
        for raw in frames:
            if not self._send(follower, raw):
                break
            _, last = span_of(raw)
        follower.sent = max(follower.sent, last)
        target = self._last if follower.sent < self._last else fetch.offered
        more_after = last if fetch.after < last < target else 0
        if lost > fetch.after or more_after:
            self._tunnel.post(follower.peer, TopicResume(fetch.origin, fetch.after, skip, lost, more_after))

    def _on_time(self) -> None:
        """Repeat the unacknowledged offers, note the silent followers in the directory, and drop the idle ones."""
        self._timer = None
        for node, follower in [*self._followers.items()]:
            is_behind = self._is_behind(follower)
            if is_behind:
                self._offer(follower)
            else:
                follower.offered_at = None
            is_silent = self._silence(follower) >= SILENT_NS
            if is_silent != (self._logs.own.slot.origin in self._reach.directory.outstanding.get(str(node), ())):
                self._note(follower, is_outstanding=is_silent)
            if not is_behind and self._env.mono() - follower.matched_at >= PAUSE_NS:
                del self._followers[node]
                if follower.acknowledged < self._last:
                    self._pass_over(node)
        self._follow((), 0)

    def _note(self, follower: _Follower, *, is_outstanding: bool) -> None:
        """Write to the directory which sequences ``follower`` has not acknowledged, or remove that entry.

        The subscriber can then count what it has missed, even if it never reaches this node again.
        """
        outstanding = (follower.acknowledged, self._last) if is_outstanding else None
        self._reach.directory.set_outstanding(self._logs.own.slot.origin, follower.peer, outstanding)

    # -- the end -----------------------------------------------------------------------------------------------------

    async def hand_over(self) -> None:
        """The node stops: wait a moment for subscriptions that are on their way, and for acknowledgements."""
        self._is_stopping = True
        began = self._env.mono()

        def left_s() -> float:
            is_awaited = any(map(self._is_behind, self._followers.values()))
            ends_at = began + SILENT_NS if is_awaited else self._last_at + OFFER_NS
            return (ends_at - self._env.mono()) / SECOND

        await self._reach.progress.wait_until(lambda: left_s() <= 0, due_in=left_s)
        behind = list(filter(self._is_behind, self._followers.values()))
        for follower in behind:
            self._note(follower, is_outstanding=True)
        if behind:
            self._leave_copies(min(follower.acknowledged for follower in behind))

    def _leave_copies(self, after: int) -> None:
        """Send the unacknowledged frames to all neighbours. The one with the copies may be unreachable too."""
        _, frames, _ = self._window.after(self._logs.own.slot, after, BATCH_BYTES)
        for raw in frames:
            for neighbour in self._neighbours() if parse(raw).hlc & DIRECT else ():
                self._tunnel.push(neighbour.peer, raw)

    def close(self) -> None:
        self.renew()
        if self._timer is not None:
            self._timer.cancel()

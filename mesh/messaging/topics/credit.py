"""Flow control for ``publish_many``, which can send far more at once than a subscription holds.

    publisher                        member
    TopicCreditAsk  ───────────▶     how far are you with my log?
                    ◀───────────     TopicCredit: I have it up to here, and each subscription can take this much more

The publisher sends a batch when it fits into the credit of every matching subscription, together with what is still in
flight. So the slowest reader sets the pace. Credit belongs to a subscription and not to a link or a node: a slow reader
delays no other topic and no write, and a program can publish what it reads without waiting for itself.

A publisher begins without credit. It first waits until it knows the members, and then for the first answer of each.
So a script that starts, publishes and ends is paced like a server. Each member counts as a subscriber until it has
answered. One that has just fallen silent cannot be asked, and gets the smallest credit, so it delays only large bursts.

Like TCP with a closed window, the publisher asks again until it has credit. So a member remembers nothing about its
publishers, and a lost request or answer needs no repair.

Only ``publish_many`` with ``on_full="wait"`` uses credit. It does not wait for a subscription whose reader has stalled,
for a member that has received nothing for ``PATIENCE_NS``, or for more than ``AUDIENCE_MAX`` other members. Such
subscriptions may overflow, and then drop their oldest messages.
"""

from collections import deque
from contextlib import suppress

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.messages import TopicCredit, TopicCreditAsk
from gossamer.mesh.messaging.topics.direct_sender import DIRECT_ABOVE, Reach
from gossamer.mesh.messaging.topics.pattern import Pattern
from gossamer.mesh.messaging.topics.publisher import Publisher
from gossamer.mesh.messaging.topics.readers import TopicReaders
from gossamer.mesh.messaging.topics.subscribers import Subscribers
from gossamer.mesh.messaging.topics.subscription import CREDIT_BYTES_MIN, ENTRY_BYTES
from gossamer.mesh.messaging.topics.topiclog import TOPICS, TopicLogs
from gossamer.mesh.protocol.effects import slot_of
from gossamer.mesh.protocol.members import DOWN, Member
from gossamer.transport.base import MILLISECOND, SECOND, Env
from gossamer.transport.identity import NodeId

AUDIENCE_MAX = 32  # other members that are asked for credit, since each may need a link on demand
VALID_NS = SECOND  # an older answer may lack a subscription that has opened since
REFRESH_NS = VALID_NS // 2  # after this time an answer is renewed, and an unanswered request is repeated
ASK_GAP_NS = 5 * MILLISECOND  # the least time between two requests to one member
# A member that receives nothing for this time is no longer waited for. Until then it counts even if it is taken for
# down, since a reader that blocks its event loop looks like that.
PATIENCE_NS = 60 * SECOND
WARNING_NS = 5 * SECOND  # a longer wait for one member is logged, once
# The pause between two checks for credit grows slowly, so that it stays a small part of the whole wait.
POLL_MIN_S = 0.001
POLL_GROWTH = 1.25
POLL_MAX_S = 0.25

log = escaping_logger("gossamer.topics")


class _Account:
    """What one member has granted, and what was sent to it beyond the position that it has reported."""

    def __init__(self, now: int) -> None:
        self.credits: list[tuple[Pattern, int]] = []  # of the last answer
        self.has_answered = False
        self.received = 0  # the position in that answer
        self.batches: deque[tuple[int, int]] = deque()  # the last sequence and the size of each batch in flight
        self.in_flight = 0  # the sum of their sizes
        self.asked_at: int | None = None
        self.answered_at = now - VALID_NS
        self.progressed_at = now  # when an answer last showed that messages arrive
        self.is_lagging = False  # it has exhausted ``PATIENCE_NS``
        self.is_reported = False  # a long wait for it was logged

    def may_subscribe(self, topic: str) -> bool:
        return not self.has_answered or any(pattern.matches(topic) for pattern, _ in self.credits)

    def credit(self, topic: str, now: int, *, can_be_asked: bool) -> int | None:
        """Return the bytes on ``topic`` that may be in flight, or None if this member sets no limit."""
        if self.is_lagging:
            return None
        if can_be_asked and not self.has_answered:
            return 0
        credits = [credit for pattern, credit in self.credits if pattern.matches(topic)]
        if now - self.answered_at >= VALID_NS:
            credits.append(CREDIT_BYTES_MIN)
        return min(credits, default=None)

    def should_ask(self, is_running_low: bool, now: int) -> bool:
        if self.asked_at is None:
            return True
        is_answered = self.answered_at >= self.asked_at
        if now - self.asked_at < (ASK_GAP_NS if is_answered else REFRESH_NS):
            return False
        # An answer that has expired is renewed only when needed, so occasional small batches cause no requests.
        is_expiring = REFRESH_NS <= now - self.answered_at < VALID_NS
        return is_running_low or is_expiring or self.is_lagging

    def on_answer(self, answer: TopicCredit, last: int, now: int) -> None:
        """Adopt the member's credit. ``last`` is the sequence of the last message that this node has queued."""
        self.has_answered = True
        self.answered_at = now
        self.credits = []
        for text, credit in answer.credits:
            with suppress(ValueError):  # no correct member sends such a pattern
                self.credits.append((Pattern(text), credit))
        # A batch whose call was cancelled has a sequence beyond ``last``, and will never arrive.
        while self.batches and min(self.batches[0][0], last) <= answer.received:
            _, size = self.batches.popleft()
            self.in_flight -= size
        if answer.received > self.received or not self.batches:
            self.progressed_at = now
            self.is_lagging = False
        self.received = answer.received


class Credit:
    """Keeps the credit that this node has as a publisher, and grants credit for its subscriptions."""

    def __init__(
        self,
        env: Env,
        reach: Reach,
        subscribers: Subscribers,
        readers: TopicReaders,
        logs: TopicLogs,
        publisher: Publisher,
    ) -> None:
        self._env = env
        self._table = reach.table
        self._tunnel = reach.tunnel
        self._joining = reach.joining
        self._progress = reach.progress
        self._subscribers = subscribers
        self._readers = readers
        self._logs = logs
        self._publisher = publisher
        self._accounts: dict[NodeId, _Account] = {}  # of the members that may be waited for

    async def spend(self, topic: str, listed_as: str, items: list[bytes]) -> None:
        """Wait until the subscribers of ``topic`` have space for ``items``, and count these as in flight.

        ``listed_as`` is the topic by which the directory knows these subscribers. It differs for a private one.
        """
        size = sum(map(len, items)) + ENTRY_BYTES * len(items)
        await self._progress.wait_until(lambda: not self._joining.awaits("writes") or self._publisher.is_closed)
        began = self._env.mono()
        pause_s = POLL_MIN_S
        while not self._publisher.is_closed:
            if self._try_spend(topic, listed_as, size, len(items), began):
                return
            await self._env.sleep(pause_s)
            pause_s = min(POLL_GROWTH * pause_s, POLL_MAX_S)
        raise Closed("node.publish_many()")

    def _try_spend(self, topic: str, listed_as: str, size: int, count: int, began: int) -> bool:
        now = self._env.mono()
        needed = min(size, CREDIT_BYTES_MIN)  # a larger batch would never fit into the smallest credit
        limiting: list[_Account] = []
        has_credit = True
        for node in self._audience(topic, listed_as):
            account = self._accounts.get(node) or self._accounts.setdefault(node, _Account(now))
            can_be_asked = self._table.is_present(node)
            credit = account.credit(topic, now, can_be_asked=can_be_asked)
            # Asking at half of the credit lets the answer arrive before the other half is used.
            is_running_low = credit is not None and 2 * (account.in_flight + needed) > credit
            if can_be_asked and account.should_ask(is_running_low, now):
                account.asked_at = now
                self._tunnel.post(node, TopicCreditAsk(self._logs.own.slot.origin))
            if credit is None:
                continue
            limiting.append(account)
            if account.in_flight + needed > credit:
                has_credit = False
                account.is_lagging = now - max(began, account.progressed_at) >= PATIENCE_NS
                if now - began >= WARNING_NS and not account.is_reported:
                    account.is_reported = True
                    text = "publish_many on %r waits for %r, whose subscription is behind or which does not answer"
                    log.warning(text, topic, self._table.name_of(node))
        if has_credit:
            for account in limiting:
                account.batches.append((self._publisher.last + count, size))
                account.in_flight += size
        return has_credit

    def _audience(self, topic: str, listed_as: str) -> list[NodeId]:
        """Return this node, and up to ``AUDIENCE_MAX`` members that may subscribe to ``topic``."""
        table = self._table
        if table.others < DIRECT_ABOVE:  # the directory may list no subscriptions
            members = [member for member in table if member.record.node != table.me]
        else:
            members = [member for member in map(table.get, self._subscribers.of(listed_as)) if member is not None]
        others = []
        for member in members:
            account = self._accounts.get(member.record.node)
            is_silent_subscriber = self._is_silent(member) and (account is None or account.may_subscribe(topic))
            if member.state.is_present or is_silent_subscriber:
                others.append(member.record.node)
        return [table.me, *others[:AUDIENCE_MAX]]

    def _is_silent(self, member: Member) -> bool:
        """Whether ``member`` has lately ceased to answer, but its process was not seen to end."""
        is_recent = member.has_changed and self._env.mono() - member.since < PATIENCE_NS
        return member.state is DOWN and member.cause == "timeout" and is_recent

    def on_ask(self, peer: NodeId, ask: TopicCreditAsk) -> None:
        slot = slot_of(TOPICS, ask.origin)
        log = self._logs.get(slot)
        received = self._logs.end_of(slot) if log is None else log.head.seq
        credits = self._readers.credits(peer, members=self._table.size, is_present=self._table.is_present)
        self._tunnel.post(peer, TopicCredit(ask.origin, received, credits))

    def on_credit(self, peer: NodeId, answer: TopicCredit) -> None:
        account = self._accounts.get(peer)
        if account is not None and answer.origin == self._logs.own.slot.origin:
            account.on_answer(answer, self._publisher.last, self._env.mono())

    def members_changed(self) -> None:
        """Forget the members that are no longer waited for."""
        for node in list(self._accounts):
            member = self._table.get(node)
            if member is None or not (member.state.is_present or self._is_silent(member)):
                del self._accounts[node]

    def renew(self) -> None:
        """Forget all positions, because the publisher has begun a new log."""
        self._accounts = {}

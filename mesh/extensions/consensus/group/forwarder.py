"""Forwards a member's reads and writes to the Raft leader in batches, and retries them until their timeout."""

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import Literal

from msgspec import Struct

from gossamer.mesh.base.errors import AccessDenied, Closed
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.consensus.base.errors import ConsensusFull, NoQuorum, no_quorum
from gossamer.mesh.extensions.consensus.base.names import SPACE
from gossamer.mesh.extensions.consensus.group.directory import Directory
from gossamer.mesh.extensions.consensus.group.machine import VALUE_BYTES_MAX
from gossamer.mesh.extensions.consensus.group.wire import (
    Batch,
    Note,
    Opened,
    Probe,
    Refused,
    Report,
    Results,
    batches,
    node_of,
)
from gossamer.transport.base import Timer
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId

CALLS_MAX = 65_536  # calls that wait on one member; a further one raises ConsensusFull
SENT_MAX = 1024  # calls in flight; the others wait within their timeout
TICK_S = 0.025  # while calls wait
PATIENCE_S = 0.5  # after this time without an answer, or a third of its timeout, a call looks for another leader
RESEND_S = 1.0  # and after this time it is sent to the same leader again
PROBE_S_MAX = 0.25  # between two searches; the first ones follow each other at each tick
BOOTSTRAP_S = 1.0  # a call waits this long for the news that voters were bootstrapped

Kind = Literal["write", "read"]


class Call(Struct, eq=False):
    """A pending call. ``attempt`` is its batch in flight, or 0. ``is_in_doubt``: an earlier send may take effect."""

    kind: Kind
    body: bytes
    what: str
    future: asyncio.Future[bytes]
    began: float
    timeout: float
    attempt: int = 0
    sent_at: float = 0.0
    term: int = 0
    session: tuple[str, int] = ("", 0)
    is_in_doubt: bool = False


class Forwarder:
    """The client of a group, with one session. It has a timer only while calls wait."""

    def __init__(self, context: Context, directory: Directory, send: Callable[[NodeId, Note], bool]) -> None:
        self._context = context
        self._directory = directory
        self._send = send
        self._number = context.rng("voters").getrandbits(48)  # answers to an earlier run may still arrive
        self.calls: dict[int, Call] = {}
        self._unsent: dict[int, Call] = {}
        self._group = directory.group
        self._session = 0
        self._opening = 0  # the attempt that asks for a session
        self._opening_at = 0.0
        self._leader: NodeId | None = None
        self._term = 0
        self._found_at = self._lost_at = self._probe_at = 0.0
        self._reports: dict[NodeId, tuple[float, Report]] = {}  # of voters
        self._timer: Timer | None = None
        self._flushing: Timer | None = None

    async def call(self, kind: Kind, body: bytes, what: str, timeout: float) -> bytes:
        """The result of a command or query. Raises ``NoQuorum``, ``ConsensusFull``, ``ValueRefused`` and ``Closed``."""
        if len(body) > VALUE_BYTES_MAX:
            raise ValueRefused(
                f"{what} is {len(body)} bytes; the limit is {VALUE_BYTES_MAX}. Keep large values in blobs"
            )
        if len(self.calls) >= CALLS_MAX:
            raise ConsensusFull(f"this node has {CALLS_MAX} pending consensus calls", "Make fewer calls at once")
        number = self._number = self._number + 1
        call = Call(kind, body, what, asyncio.get_running_loop().create_future(), self._context.clock(), timeout)
        self.calls[number] = self._unsent[number] = call
        self._flush_soon()
        if self._timer is None:
            self._timer = self._context.call_later(min(TICK_S, timeout), self._tick)
        try:
            return await call.future
        finally:
            self._remove(number)

    def fill(self) -> tuple[int, int]:
        """The calls that wait, and their limit."""
        return len(self.calls), CALLS_MAX

    def _remove(self, number: int) -> Call | None:
        """Remove a call, and return it if its caller still waits."""
        self._unsent.pop(number, None)
        call = self.calls.pop(number, None)
        return None if call is None or call.future.done() else call

    def _fail(self, number: int, why: str = "", remedy: str = "") -> None:
        if (call := self._remove(number)) is not None:
            may_take_effect = call.kind == "write" and (call.is_in_doubt or call.attempt != 0)
            call.future.set_exception(self.no_quorum(call.what, call.began, why, remedy, may_take_effect))

    def close(self) -> None:
        for timer in (self._timer, self._flushing):
            if timer is not None:
                timer.cancel()
        for number, call in list(self.calls.items()):
            if call.kind == "write" and (call.is_in_doubt or call.attempt):
                self._fail(number, "this node has stopped", "Ask another member")
            elif self._remove(number):
                call.future.set_exception(Closed(call.what))

    # -- sending

    def _flush_soon(self) -> None:
        if self._flushing is None and self._unsent:
            self._flushing = self._context.call_later(0, self._flush)

    def _flush(self) -> None:
        self._flushing = None
        if not self.calls or self._group not in self._directory.groups:
            return
        if self._leader is None:
            self.search()
            return
        items: dict[Kind, list[tuple[int, bytes]]] = {"write": [], "read": []}
        session = (self._group, self._session)
        needs_session = False
        free = max(0, SENT_MAX - len(self.calls) + len(self._unsent))
        for number, call in list(islice(self._unsent.items(), free)):
            if call.kind == "write" and call.is_in_doubt and call.session != session:
                # Only the old session could recognize it as a repeat.
                self._fail(number, "this node's Raft client session has ended", "Read the key to find out")
            elif call.kind == "write" and not self._session:
                needs_session = True
            else:
                items[call.kind].append((number, call.body))
        if needs_session and not self._opening:
            self._opening = self._number + 1
            self._opening_at = self._context.clock()
            self._send_batch("open", [])
        for kind, waiting in items.items():
            for each in batches(waiting):
                self._send_batch(kind, each)

    def _send_batch(self, kind: Literal["open", "write", "read"], items: list[tuple[int, bytes]]) -> None:
        if (leader := self._leader) is None or not self.calls:
            return
        attempt = self._number = self._number + 1
        now = self._context.clock()
        session = (self._group, self._session)
        for number, _ in items:
            call = self._unsent.pop(number)
            call.attempt = attempt
            call.sent_at = now
            call.term = self._term
            call.session = session
        generation = self._directory.groups[self._group]
        floor = next(iter(self.calls))
        if not self._send(leader, Batch(self._group, generation, attempt, kind, self._session, floor, items)):
            self.on_refused(Refused(attempt, "unavailable"))

    def _requeue(self, number: int, call: Call, *, is_in_doubt: bool) -> None:
        call.attempt = 0
        call.is_in_doubt |= is_in_doubt
        self._unsent[number] = call

    def _tick(self) -> None:
        self._timer = None
        now = self._context.clock()
        for number, call in list(self.calls.items()):
            age = now - call.began
            if age + TICK_S > call.timeout or (not self._group and self.is_wait_futile(age)):
                self._fail(number)
            elif now - max(call.sent_at or call.began, self._found_at) > min(PATIENCE_S, call.timeout / 3):
                self._lose_leader()
        if self.calls:
            self._timer = self._context.call_later(TICK_S, self._tick)
            self._flush()

    def is_wait_futile(self, waited_s: float) -> bool:
        """Whether it is useless to wait for a single group."""
        joining = self._context.joining
        is_early = waited_s < BOOTSTRAP_S or joining.awaits("announcements", SPACE) or joining.awaits("required member")
        return bool(self._directory.groups) or not is_early

    # -- answers

    def on_results(self, note: Results) -> None:
        """Complete the calls whose results have arrived."""
        for number, result in note.items:
            if (call := self._remove(number)) is not None:
                call.future.set_result(result)
        self._flush_soon()

    def on_opened(self, note: Opened) -> None:
        """Adopt the session that the leader has opened."""
        # Also the answer to an earlier attempt counts, or a slow group would never give us one.
        if not self._session and note.group == self._group and 0 <= self._number - note.attempt < 1 << 32:
            self._session = note.session
            self._opening = 0
            self._flush_soon()

    def on_refused(self, note: Refused) -> None:
        """Handle a batch that a voter has refused."""
        is_ours = note.attempt == self._opening
        if is_ours:
            self._opening = 0
        for number, call in self.calls.items():
            if call.attempt == note.attempt:
                is_ours = True
                self._requeue(number, call, is_in_doubt=note.reason == "deposed")
                if note.reason == "expired" and call.session == (self._group, self._session):
                    self._session = 0
        if is_ours and note.reason != "expired":
            self._lose_leader()
        self._flush_soon()

    # -- the leader

    def on_directory(self) -> None:
        """React to a change of the directory, after which another group may be the valid one."""
        if self._group != self._directory.group:
            self._group = self._directory.group
            self._reports = {}
            self._session = self._opening = self._term = 0
            self._lose_leader()
            for number, call in self.calls.items():
                if call.attempt:
                    self._requeue(number, call, is_in_doubt=True)
        self._flush_soon()

    def on_members(self) -> None:
        """React to a change of membership, in which the leader may have gone down."""
        if self._leader is not None and self._leader != self._context.id and not self._context.is_present(self._leader):
            self._lose_leader()

    def _lose_leader(self) -> None:
        if self._leader is not None:
            self._leader = None
            self._lost_at = self._context.clock()

    def search(self) -> None:
        """Ask the voters who leads, unless that was done just now."""
        if self._group and (now := self._context.clock()) >= self._probe_at:
            self._lost_at = self._lost_at or now
            self._probe_at = now + min(PROBE_S_MAX, max(TICK_S / 2, (now - self._lost_at) / 4))
            roster = self._directory.roster(self._group)
            for node in dict.fromkeys(map(node_of, roster.voters + roster.learners)):
                self._send(node, Probe(self._group))

    def on_report(self, sender: NodeId, report: Report) -> None:
        """A voter has answered ``search``."""
        if report.group == self._group:
            self._reports[sender] = self._context.clock(), report
            if report.is_leader:
                self.on_leader(report.term, sender)

    def on_leader(self, term: int, leader: NodeId) -> None:
        if term < self._term:
            return  # a frozen leader has woken up
        now = self._found_at = self._context.clock()
        if term > self._term or now - self._opening_at > RESEND_S:
            self._opening = 0
        self._leader = leader
        self._term = term
        self._lost_at = 0.0
        for number, call in self.calls.items():
            if call.attempt and (call.term != term or now - call.sent_at > RESEND_S):
                self._requeue(number, call, is_in_doubt=True)
        self._flush_soon()

    def denial(self) -> AccessDenied | None:
        """The error if this node is revoked, so that no voter answers it."""
        guard = self._context.rights.guard
        return None if guard is None else guard.member_denial("use locks or keys")

    def no_quorum(
        self, what: str, began: float, why: str = "", remedy: str = "", may_take_effect: bool = False
    ) -> NoQuorum | AccessDenied:
        """The error for a call that has waited since ``began``. It names the voters that have not answered of late."""
        directory = self._directory
        missing = []
        words = []
        if denial := self.denial():
            if not may_take_effect:
                return denial
            why = "this node was revoked"
            remedy = "Ask another member"
        elif not self._group:
            why, remedy = directory.obstacle()
        elif not why:
            since = max(began, self._context.clock() - 2 * PATIENCE_S)
            for voter in sorted(directory.roster(self._group).voters, key=directory.name):
                at, report = self._reports.get(node_of(voter), (0.0, None))
                if problem := directory.problem(voter, report if at >= since else None):
                    missing.append(voter)
                    words.append(f"{directory.name(voter)} {problem}")
            why = ", ".join(words) or "all are reachable, but no leader has reached a majority in time"
        error = no_quorum(
            what,
            map(directory.name, missing),
            nodes=map(node_of, missing),
            why=why,
            remedy=remedy,
            may_take_effect=may_take_effect,
        )
        if not directory.groups and not self._context.joining.misses_mesh():
            error._has_no_voters = True
        return error

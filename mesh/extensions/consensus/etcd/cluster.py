"""Sends requests to an etcd cluster, with failover between its members, retries and authentication."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused, NoQuorum, no_quorum
from gossamer.mesh.extensions.consensus.etcd.connection import Connections
from gossamer.mesh.extensions.consensus.etcd.credentials import password
from gossamer.mesh.extensions.consensus.etcd.messages import Cause, Failure, Reply, TokenReply
from gossamer.mesh.extensions.consensus.etcd.url import EtcdUrl

REQUESTS_MAX = 128  # at once, each on its own connection; further ones wait within their timeout
PATIENCE_S = 1.0  # then the next member is asked; it doubles with each round. etcd's election timeout
FRESH_S = 1.0  # a member that has reached a majority this recently is not checked again
PAUSE_S = 0.05  # between two rounds over all members
SURVEY_S = 0.25  # the end of a timeout, at most a fifth of it, serves to find out which members answer
TERM_CHECK_S = 0.5  # how often a write without an answer looks for a new leader

_TRY_AGAIN = {Cause.UNKNOWN, Cause.UNAVAILABLE, Cause.UNUSABLE, Cause.TOKEN}


@dataclass(slots=True)
class Member:
    """One etcd endpoint of the URL. ``confirmed_at`` is the loop time at which it last proved to have a quorum."""

    address: str
    confirmed_at: float = -math.inf
    failure: Failure | None = None
    confirming: asyncio.Lock = field(default_factory=asyncio.Lock)


@dataclass(slots=True)
class Call:
    """One call of the backend. ``may_take_effect``: it has sent a write, and etcd has not refused that."""

    what: str
    timeout: float
    may_take_effect: bool = False
    is_writing: bool = False  # it has sent a write that must not be sent again
    why: str = ""  # after ``NoQuorum``: its cause, and its remedy
    remedy: str = ""
    deadline: asyncio.Timeout = field(init=False)
    patience: asyncio.Timeout = field(init=False)  # timeout of the present attempt


class Cluster:
    """All requests go to one member until it fails, and then to the next one in the URL."""

    def __init__(self, url: EtcdUrl) -> None:
        self.connections = Connections(url)
        self._url = url
        self._members = [Member(each) for each in url.addresses]
        self._current = 0
        self._term = 0
        self._slots = asyncio.Semaphore(REQUESTS_MAX)
        self._login = asyncio.Lock()
        self._token: str | None = None if url.server.user else ""  # None: log in first

    async def run[T](self, call: Call, attempt: Callable[[Member, str], Awaitable[T]]) -> T:
        """Repeat ``attempt`` with a member and a token until it succeeds, unless ``call.is_writing``.

        Raises ``NoQuorum`` within the timeout, ``ConsensusRefused``, and a ``Failure`` that the caller has to explain.
        """
        survey_s = min(SURVEY_S, call.timeout / 5)
        with suppress(TimeoutError, _Abandoned):
            async with asyncio.timeout(call.timeout - survey_s) as call.deadline, self._slots:
                return await self._repeat(call, attempt)
        raise await self._no_quorum(call, survey_s * 0.8)

    async def _repeat[T](self, call: Call, attempt: Callable[[Member, str], Awaitable[T]]) -> T:
        patience_s = min(PATIENCE_S, call.timeout / len(self._members))
        while True:
            unusable = set()
            has_timed_out = False
            for _ in self._members:
                member = self._members[self._current]
                token = self._token
                try:
                    async with asyncio.timeout(patience_s) as call.patience:
                        token = await self._log_in(member) if token is None else token
                        return await attempt(member, token)
                except TimeoutError:
                    failure = Failure(Cause.UNKNOWN, "no answer")
                    has_timed_out = True
                except Failure as failed:
                    failure = failed
                except asyncio.CancelledError:
                    if call.deadline.expired():  # the next call should not wait for this member too
                        self.report(member, Failure(Cause.UNKNOWN, "no answer"), token)
                    raise
                self.report(member, failure, token)
                if call.is_writing:
                    raise _Abandoned
                if failure.cause is Cause.UNUSABLE:
                    unusable.add(member.address)
            if len(unusable) == len(self._members) and not call.may_take_effect:
                raise ConsensusRefused(f"etcd at {member.address} cannot be used: {failure.reason}. {failure.remedy}")
            patience_s *= 2 if has_timed_out else 1
            await asyncio.sleep(PAUSE_S)

    def report(self, member: Member, failure: Failure, token: str | None) -> None:
        """Prepare the next attempt after ``failure``, or raise it if another attempt would fail too."""
        if failure.cause is Cause.REFUSED:
            raise ConsensusRefused(f"etcd has refused the request: {failure.reason}. {failure.remedy}") from None
        if failure.cause not in _TRY_AGAIN:
            raise failure
        member.failure = failure
        if failure.cause is not Cause.TOKEN:
            member.confirmed_at = -math.inf
            if member is self._members[self._current]:
                self._current = (self._current + 1) % len(self._members)
        elif not self._url.server.user:
            variable = self._url.server.password_variable
            raise ConsensusRefused(
                f"etcd requires a user. Write etcd://USER@HOST, and set {variable} or add password_file=FILE"
            ) from None
        elif token == self._token:
            self._token = None

    async def _log_in(self, member: Member) -> str:
        async with self._login:  # etcd takes 0.1 s of CPU time to check a password
            if self._token is None:
                try:
                    self._token = (
                        await self.connections.post(
                            member.address,
                            "/v3/auth/authenticate",
                            {"name": self._url.server.user, "password": password(self._url.server)},
                            "",
                            TokenReply,
                        )
                    ).token
                except Failure as failed:
                    if failed.cause is not Cause.NO_AUTH:
                        raise
                    self._token = ""
            return self._token

    async def post[R: Reply](self, member: Member, token: str, path: str, body: Any, kind: type[R]) -> R:
        """A request that etcd answers only with a majority."""
        reply = await self.connections.post(member.address, path, body, token, kind)
        member.confirmed_at = asyncio.get_running_loop().time()
        member.failure = None
        self._term = reply.header.raft_term
        return reply

    async def term(self, member: Member, token: str) -> int:
        """The term of the present leader, from a linearizable read."""
        body = {"key": self._url.prefix.encode(), "count_only": True}
        return (await self.post(member, token, "/v3/kv/range", body, Reply)).header.raft_term

    async def confirm(self, member: Member, token: str) -> None:
        """Return if ``member`` reaches a majority, or did so a moment ago."""
        since = asyncio.get_running_loop().time() - FRESH_S
        if member.confirmed_at < since:
            async with member.confirming:  # one read serves all calls that begin together
                if member.confirmed_at < since:
                    await self.term(member, token)

    async def write[R: Reply](self, call: Call, member: Member, token: str, path: str, body: Any, kind: type[R]) -> R:
        """Send a write that must not be repeated.

        A read finds a member with a majority first, because a read can be repeated. So a write is in doubt only if a
        fault begins shortly before or during it.
        """
        await self.confirm(member, token)
        call.patience.reschedule(None)
        call.may_take_effect = call.is_writing = True
        term = self._term
        watchers: list[asyncio.Task[None]] = []

        async def end_after_election() -> None:
            # etcd does not report a write that was lost with the old leader. The caller need not wait for its timeout.
            while self._term <= term:
                with suppress(Failure, TimeoutError, ConsensusRefused):
                    async with asyncio.timeout(TERM_CHECK_S):
                        await self.confirm(member, token)
                await asyncio.sleep(PAUSE_S * 2)
            call.patience.reschedule(0)

        loop = asyncio.get_running_loop()
        timer = loop.call_later(TERM_CHECK_S, lambda: watchers.append(loop.create_task(end_after_election())))
        try:
            return await self.post(member, token, path, body, kind)
        except Failure as failed:
            call.may_take_effect = call.is_writing = failed.cause in {Cause.UNKNOWN, Cause.FULL}
            raise
        finally:
            timer.cancel()
            for each in watchers:
                each.cancel()

    async def survey(self, survey_s: float) -> list[tuple[Member, Failure | None]]:
        """Each member, and why it does not answer. All are asked at once."""

        async def ping(member: Member) -> Failure | None:
            try:
                async with asyncio.timeout(survey_s):
                    await self.connections.ping(member.address)
            except TimeoutError:
                return Failure(Cause.UNKNOWN, "no answer")
            except Failure as failed:
                return failed
            return None

        return list(zip(self._members, await asyncio.gather(*map(ping, self._members)), strict=True))

    async def _no_quorum(self, call: Call, survey_s: float) -> NoQuorum:
        found = await self.survey(survey_s)  # the call may have had time for only one member
        missing = {member.address: failure for member, failure in found if failure}
        others = {member.address: member.failure for member, failure in found if member.failure and not failure}
        parts = [
            f"{words} {', '.join(f'{address} ({failure.reason})' for address, failure in group.items())}"
            for words, group in (("cannot reach etcd at", missing), ("no result from etcd at", others))
            if group
        ]
        remedies = (each.remedy for each in (*missing.values(), *others.values()) if each.remedy)
        call.why = "; ".join(parts) or "etcd did not answer in time"
        call.remedy = next(remedies, "`etcdctl endpoint status --cluster` shows the members")
        return no_quorum(call.what, missing, why=call.why, remedy=call.remedy, may_take_effect=call.may_take_effect)


class _Abandoned(Exception):
    """The outcome of a write is unknown."""

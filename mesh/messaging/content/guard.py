"""Authorizes the actions of callers in a mesh with invitations, and reports the denials.

The receiver's check is the one that protects. A node also checks its own calls, so that they fail at once.

``mesh/trust/policy.py`` defines the right, or ``Need``, that each action requires. An ``Invitee`` has the name and role
of a caller. A node is presumed revoked if members refuse it as revoked, whether or not it has received the revocation
itself.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import lru_cache

from gossamer.mesh.base.errors import AccessDenied
from gossamer.mesh.protocol.facts import Fact, RightDenied
from gossamer.mesh.trust.policy import PRESUMED_REVOKED, Need, topic_need
from gossamer.mesh.trust.principal import Principal
from gossamer.mesh.trust.statements import ROLES
from gossamer.mesh.trust.trust import Invitee, Trust
from gossamer.transport.base import SECOND, Env, Timer
from gossamer.transport.identity import NodeId

type Who = NodeId | str
"""The key of a member or a client, or the name under which a gateway or the page knows its caller."""

CACHED_MAX = 4096  # decisions; the least recently used one is made again
REPORT_NS = 10 * SECOND  # repeats of a denial within this time become one event
REPORTED_MAX = 32  # different denials in that time; further ones are counted for their caller, and then together

# The asyncio task that is inside ``Guard.acting_for``, and the caller for which it acts. The task is recorded because
# links and background work inherit the variables of whatever started them, and must not act for that caller.
_acting: ContextVar[tuple[object, Who] | None] = ContextVar("gossamer.acting", default=None)


class Guard:
    """Decides whether a caller has a right. Decisions are cached until the statements in ``trust`` change."""

    def __init__(self, env: Env, me: NodeId, trust: Trust, emit: Callable[[Fact], None]) -> None:
        self._env = env
        self.me = me
        self._trust = trust
        self._emit = emit
        self.on_change = trust.on_change
        # These three caches have the version of ``trust`` in their keys, so a new statement invalidates all entries.
        self._decided = lru_cache(CACHED_MAX)(self._decide)
        self._principals = lru_cache(CACHED_MAX)(self._principal)
        self._topics = lru_cache(CACHED_MAX)(lambda topic, version: topic_need(topic, trust.private))
        self._repeats: dict[tuple[str, str], int] = {}  # the repeats of recent denials, by caller and action
        self._timer: Timer | None = None
        self._is_presumed_revoked = False
        self.on_presumed_revoked = trust.on_presumed_revoked  # when ``is_presumed_revoked`` changes

    @property
    def is_presumed_revoked(self) -> bool:
        """Whether members refuse this node as revoked, so that what it accepts would reach none of them."""
        return self._is_presumed_revoked

    @is_presumed_revoked.setter
    def is_presumed_revoked(self, is_out: bool) -> None:
        if is_out != self._is_presumed_revoked:
            self._is_presumed_revoked = is_out
            self.on_presumed_revoked()

    @property
    def is_out(self) -> bool:
        """Whether this node holds its own revocation, or is presumed revoked."""
        return self._is_presumed_revoked or self._trust.is_revoked(self.me)

    def member_denial(self, action: str) -> AccessDenied | None:
        """Return the error for ``action`` if this node is revoked or presumed revoked."""
        return AccessDenied(self._trust.invitees[self.me].name, action, PRESUMED_REVOKED) if self.is_out else None

    def require_member(self, action: str) -> None:
        """Raise ``AccessDenied`` if this node is revoked or presumed revoked."""
        if denial := self.member_denial(action):
            raise denial

    def allows(self, who: Who, need: Need) -> bool:
        """Whether ``who`` has this right now. Nothing is reported."""
        return self._decided(who, need, self._trust.version)

    def _invitee(self, who: Who) -> Invitee | None:
        return self._trust.named(who) if isinstance(who, str) else self._trust.invitee(who)

    def _decide(self, who: Who, need: Need, version: int) -> bool:
        found = self._invitee(who)
        if need.kind is not None:
            return self._trust.permits(found, need.kind, need.name, need.access, need.namespace)
        if found is not None and found.is_revoked:
            return False
        # While the mesh still accepts its former secret, every key that is not revoked is a writer.
        if self._trust.is_mixed and need.role != "admin":
            return True
        return found is not None and ROLES.index(found.role) >= ROLES.index(need.role)

    def denial(self, who: Who, need: Need) -> AccessDenied | None:
        """None if ``who`` has this right. Otherwise the denial is reported."""
        if self._decided(who, need, self._trust.version):
            return None
        denial = need.denial(who, self._invitee(who), self._trust)
        self.report(denial.caller, denial.action)
        return denial

    def require(self, need: Need, who: Who | None = None) -> None:
        """Raise ``AccessDenied`` unless ``who`` has this right. The default is this node."""
        if (denial := self.denial(self.me if who is None else who, need)) is not None:
            raise denial
        if self.is_presumed_revoked and who in (None, self.me) and need.access != "read" and need.role != "reader":
            self.require_member(need.action)

    def topic(self, topic: str) -> Need:
        """Return the right that is needed to publish on ``topic``."""
        return self._topics(topic, self._trust.version)

    # -- who has called ----------------------------------------------------------------------------------------------

    def principal(self, member: NodeId, acting_for: Who = "") -> Principal | None:
        """Return the principal of ``member``, or of the caller for which it acts. None if that has no invitation.

        A member cannot lend a higher role than its own, and a reader cannot act for another caller.
        """
        return self._principals(member, acting_for, self._trust.version)

    def _principal(self, member: NodeId, acting_for: Who, version: int) -> Principal | None:
        if (own := self._trust.invitee(member)) is None:
            return None
        if acting_for in ("", member) or own.role == "reader":
            return Principal(own.name, own.role)
        if (other := self._invitee(acting_for)) is None:
            return None
        return Principal(other.name, min(other.role, own.role, key=ROLES.index), own.name)

    @contextmanager
    def acting_for(self, who: Who) -> Iterator[None]:
        """Attribute to ``who`` what the current asyncio task does in this block. It checks nothing."""
        token = _acting.set((asyncio.current_task(), who))
        try:
            yield
        finally:
            with suppress(ValueError):  # the garbage collector closes its coroutine, in another context
                _acting.reset(token)

    @property
    def actor(self) -> Who:
        """For whom the current asyncio task acts: by default this node."""
        acting = _acting.get()
        if acting is None:
            return self.me
        task, who = acting
        return who if task is asyncio.current_task() else self.me

    @property
    def caller(self) -> Principal | None:
        """The principal of ``actor``, as other members see it."""
        return self.principal(self.me, self.actor)

    # -- reports -----------------------------------------------------------------------------------------------------

    def report(self, name: str, action: str) -> None:
        """Report a denial, or count it if it is a repeat."""
        key = name, action
        if key not in self._repeats and len(self._repeats) >= REPORTED_MAX:
            key = name if len(self._repeats) < 2 * REPORTED_MAX else "(others)", "(various)"
        if key in self._repeats:
            self._repeats[key] += 1
            return
        self._repeats[key] = 0
        self._timer = self._timer or self._env.call_at(self._env.mono() + REPORT_NS, self.flush)
        self._emit(RightDenied(name, action, 1))

    def flush(self) -> None:
        """Report the repeats that were only counted so far."""
        if self._timer is not None:
            self._timer.cancel()
        repeats = self._repeats
        self._repeats = {}
        self._timer = None
        for key, count in repeats.items():
            if count:
                self._emit(RightDenied(*key, count))

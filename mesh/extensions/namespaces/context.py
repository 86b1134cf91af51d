"""``PrivateContext``: a private namespace, presented to an extension as a mesh of its own."""

from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping
from contextlib import aclosing
from functools import cached_property
from inspect import CORO_CLOSED, getcoroutinestate
from random import Random
from typing import Any, cast

from gossamer.mesh.base.callbacks import Callbacks
from gossamer.mesh.base.errors import NotReached
from gossamer.mesh.core.context_members import ContextMembers
from gossamer.mesh.core.context_rights import ContextRights
from gossamer.mesh.core.extension import Context, Extension, Peer
from gossamer.mesh.core.metrics import Metrics
from gossamer.mesh.trust.policy import Need, private_name
from gossamer.mesh.trust.privacy import may_read, was_removed
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import NodeId

PRUNE_AT_MIN = 64  # background tasks, from which those that have ended are forgotten


class PrivateRights(ContextRights):
    """Requires access to the namespace in addition to every other permission."""

    namespace: str

    def __init__(self, root: ContextRights, namespace: str) -> None:
        vars(self).update(vars(root))
        self.namespace = namespace

    def require(self, need: Need, who: NodeId | str | None = None) -> None:
        super().require(need, who)
        super().require(self._implied(need), who)

    def allows(self, who: NodeId | str, need: Need) -> bool:
        return super().allows(who, need) and super().allows(who, self._implied(need))

    def _implied(self, need: Need) -> Need:
        """A role alone gives no right here."""
        return Need("namespace", self.namespace, access="write" if need.kind is None else "read")


class PrivateMembers(ContextMembers):
    """Shows only the members that may read the namespace. One that has lost this right counts as retired."""

    def __init__(self, root: ContextMembers, rights: PrivateRights, trust: Trust) -> None:
        super().__init__(root._runtime, rights)
        self._root = root
        self._trust = trust
        self._namespace = rights.namespace

    def is_inside(self, member: NodeId) -> bool:
        return member == self._id or may_read(self._trust, member, self._namespace)

    @cached_property
    def peers(self) -> Mapping[NodeId, Peer]:
        return {id: peer for id, peer in self._root.peers.items() if self.is_inside(id)}

    def is_retired(self, member: NodeId) -> bool:
        return self._root.is_retired(member) or was_removed(self._trust, member, self._namespace)

    def voters(self) -> list[NodeId]:
        return [*filter(self.is_inside, super().voters())]

    def unheard(self) -> list[NodeId]:
        return [*filter(self.is_inside, super().unheard())]


class PrivateContext(Context):
    """A ``Context`` that sees only the members inside a private namespace, and sends nothing to any other.

    Its requests, stores and spaces have names of their own. So a member that has not heard that the namespace is
    private has no handler for them, and takes none of its data.
    """

    namespace: str
    members: PrivateMembers

    def __init__(self, root: Context, trust: Trust, namespace: str) -> None:
        vars(self).update(vars(root))
        self.namespace = namespace
        self._trust = trust
        self.rights = PrivateRights(root.rights, namespace)
        self.members = PrivateMembers(root.members, self.rights, trust)
        self.metrics = Metrics()
        self.spawn = self._spawn
        self.began = self.clock()
        self.extensions: dict[type[Extension], Extension] = {}
        self._on_members = Callbacks[Callable[[], object]]()
        self._ends = [root.on_members(self._on_root_members)]
        self._spawned: dict[Coroutine[Any, Any, None], Any] = {}
        self._prune_at = PRUNE_AT_MIN

    def close(self) -> None:
        """End its extensions, handlers and background tasks. The node may continue."""
        for extension in reversed(self.extensions.values()):
            extension.close()
        for end in self._ends:
            end()
        for each in self._spawned.values():
            each.cancel()

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> Any:
        if len(self._spawned) >= self._prune_at:
            self._spawned = {each: it for each, it in self._spawned.items() if getcoroutinestate(each) != CORO_CLOSED}
            self._prune_at = PRUNE_AT_MIN + 2 * len(self._spawned)
        handle = self._spawned[work] = self.root.spawn(work, name)
        return handle

    def extension[E: Extension](self, kind: type[E]) -> E:
        return cast(E, self.extensions[kind])

    def _own_extensions(self) -> list[Extension]:
        return [*self.extensions.values()]

    def rng(self, stream: str) -> Random:
        return super().rng(f"{self.namespace}/{stream}")

    # -- requests ----------------------------------------------------------------------------------------------------

    def serve(self, name: str, handler: Callable[[Any], object], *, timeout: float | None = None) -> None:
        super().serve(private_name(name, self.namespace), handler, timeout=timeout)
        self._ends.append(lambda: self.node.off(handler))

    async def request(self, to: NodeId, name: str, body: Any = None, *, timeout: float | None) -> Any:
        return await super().request(to, self._name_for(to, name), body, timeout=timeout)

    async def stream(self, to: NodeId, name: str, body: Any) -> AsyncGenerator[Any]:
        async with aclosing(super().stream(to, self._name_for(to, name), body)) as items:
            async for each in items:
                yield each

    def _name_for(self, to: NodeId, name: str) -> str:
        if not self.members.is_inside(to):
            raise NotReached(to, f"the member is not in the private namespace {self.namespace!r}")
        return private_name(name, self.namespace)

    # -- members -----------------------------------------------------------------------------------------------------

    def _on_root_members(self) -> None:
        self.members.invalidate()
        if may_read(self._trust, self.id, self.namespace):  # else it is about to be closed
            self._on_members()

    def is_present(self, member: NodeId) -> bool:
        return member in self.peers and super().is_present(member)

    def may_return(self, member: NodeId) -> bool:
        return self.members.is_inside(member) and super().may_return(member)

    def on_members(self, callback: Callable[[], object]) -> Callable[[], None]:
        return self._on_members.add(callback)

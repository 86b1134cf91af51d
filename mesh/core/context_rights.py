"""``context.rights``: the authorization checks that extensions make for members and callers.

A mesh without invitations has no rights to check. The methods here allow everything in that case, so that an extension
needs no branch for it.
"""

from collections.abc import Callable

from gossamer.mesh.base.callbacks import Callbacks
from gossamer.mesh.base.errors import MeshError, TryAgain
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.messaging.content.guard import Who
from gossamer.mesh.trust import privacy
from gossamer.mesh.trust.policy import Need, namespace_of_space
from gossamer.transport.identity import NodeId


class ContextRights:
    """The rights in the whole mesh. A private namespace has a subclass that also demands the right to it."""

    namespace: str | None = None

    def __init__(self, runtime: Runtime) -> None:
        self._id = runtime.identity.id
        self._on_members = runtime.on_members
        # These three are None in a mesh without invitations.
        self.trust = runtime.trust  # who is invited, and with which rights
        self.guard = runtime.guard  # checks a right, and reports denials
        self.admission = runtime.admission  # admits links, and exchanges the statements of ``trust``
        self.entered: set[str] = set()  # the private namespaces that this node has been in since it started
        self.on_change = Callbacks[Callable[[], object]]()

    def notify_change(self) -> None:
        """Report to ``Context.on_members`` and ``on_change`` that the answers of this class may have changed."""
        self._on_members()
        self.on_change()

    # -- callers -----------------------------------------------------------------------------------------------------

    def require(self, need: Need, who: Who | None = None) -> None:
        """Raise ``AccessDenied`` unless ``who`` has this right. The default is this node."""
        if self.guard is not None:
            self.guard.require(need, who)

    def allows(self, who: Who, need: Need) -> bool:
        """Whether ``who`` has this right."""
        return self.guard is None or self.guard.allows(who, need)

    def principal(self, client: NodeId) -> NodeId:
        """Return the key whose rights ``client`` has.

        That is its own key, except for a local client, which got its key from the control socket and acts as this node.
        """
        is_local = self.admission is not None and client == self.admission.gate.local_client
        return self._id if is_local else client

    # -- members -----------------------------------------------------------------------------------------------------

    def may_write(self, member: NodeId) -> bool:
        """Whether the copies and the agents of ``member`` count."""
        return self.trust is None or privacy.may_write(self.trust, member, self.namespace)

    def may_keep(self, member: NodeId) -> bool:
        """Whether ``member`` may be chosen as a keeper."""
        return self.trust is None or privacy.may_keep(self.trust, member, self.namespace)

    def vouches(self, member: NodeId, title: str) -> bool:
        """Whether other members accept a snapshot of that space from ``member``."""
        return self.trust is None or self.trust.allows(member, "space", title, "write", namespace_of_space(title))

    def is_revoked(self, member: NodeId) -> bool:
        """Whether an administrator has removed ``member`` permanently."""
        return self.trust is not None and self.trust.is_revoked(member)

    # -- private namespaces ------------------------------------------------------------------------------------------

    def is_private(self, namespace: str) -> bool:
        return self.trust is not None and namespace in self.trust.private

    def require_known(self, namespace: str | None) -> None:
        """Raise ``TryAgain`` if this node has never met its mesh, and so cannot know whether ``namespace`` is private.

        Call this before storing data that would stay public if it is. An issuer may be the first node of its mesh.
        """
        if namespace is None or namespace == "default" or self.is_private(namespace):
            return
        if self.admission is None or self.admission.trust.is_mixed:
            return
        if self.admission.arrival_left_s() is not None:
            raise TryAgain(
                f"this node has not reached its mesh yet, so it cannot know whether the namespace {namespace!r} is "
                "private. Nothing was stored. Repeat this when a member is online"
            )

    def may_see(self, namespace: str, who: Who | None = None) -> bool:
        """Whether data of ``namespace`` may go to ``who``. The default is the caller for which this node acts."""
        if self.guard is None or not self.is_private(namespace):
            return True
        return self.guard.allows(who or self.guard.actor, Need("namespace", namespace, access="read"))

    def sees_less_than_caller(self) -> bool:
        """Whether the caller for which this node acts is in a private namespace that the node is not in."""
        private = () if self.trust is None else self.trust.private
        return any(self.may_see(namespace) and not self.may_see(namespace, self._id) for namespace in private)

    def require_still_inside(self, namespace: str | None, who: Who) -> None:
        """Raise ``MeshError`` if ``who`` has lost its right since it asked. Call this before an answer goes out."""
        if namespace is not None and not self.may_see(namespace, who):
            raise MeshError(f"the caller has lost its right to the private namespace {namespace!r} during the request")

    def require_clearance(self, who: Who | None = None) -> None:
        """Raise ``AccessDenied`` unless ``who`` may read data that mixes all namespaces of this node, such as spans."""
        if self.guard is None:
            return
        caller = who or self.guard.actor
        if caller != self._id:
            # A namespace that this node has left counts too, since such data may still contain some of it.
            for namespace in sorted(self.entered):
                self.guard.require(Need("namespace", namespace, access="read"), caller)

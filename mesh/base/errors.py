"""The errors of a node, its spaces and its messages. Each extension defines its own.

The text of each one states what happened, what became of the state, and what to do.
"""

from collections.abc import Callable, Sequence

from gossamer.crdt.core.root_errors import MayHaveHappened, MeshError, NotPermitted, TryAgain, UsageError, ValueRefused
from gossamer.transport.base import StorageFault, StorageInUse
from gossamer.transport.errors import CLONE_REMEDY
from gossamer.transport.identity import NodeId

UNREACHED = "this node reaches no member of its mesh"
ON_MESSAGE = "on_message"  # the name of message handlers in errors, where a request has a name of its own
StorageFailed = StorageFault
"""Another name of ``StorageFault``."""

NameOf = Callable[[NodeId], str]


def names_of(nodes: Sequence[NodeId], name_of: NameOf | None = None) -> str:
    """Join the names of ``nodes``, or else their short ids, for the text of an error."""
    return ", ".join(node.short if name_of is None else name_of(node) for node in nodes) or "none"


# -- state -----------------------------------------------------------------------------------------------------------


IS_CLONE = "another process had this node's key first, so no member accepts its writes"
WAS_REVOKED = "was revoked"  # the ``problem`` of such a voter


class SpaceReadOnly(MeshError):
    """Writing ``space`` to disk failed. Operations ``first`` to ``last`` (0: none) of this node were undone.

    Writes of other members are still received and can be read. Once the disk works again, so does writing.
    A node whose data directory is a copy raises it too, while it is refused.
    """

    def __init__(self, space: str, reason: str, first: int = 0, last: int = 0) -> None:
        undone = f"; this node's operations {first} to {last} were undone" if last else ""
        super().__init__(
            f"space {space!r} is read-only because writing to disk failed: {reason}{undone}. "
            "Free disk space or repair the directory; the space then becomes writable again"
        )
        self.space = space
        self.reason = reason
        self.first = first
        self.last = last


def read_only_clone(space: str) -> SpaceReadOnly:
    error = SpaceReadOnly(space, IS_CLONE)
    error.args = (f"space {space!r} is read-only because {IS_CLONE}: {CLONE_REMEDY}",)
    return error


class SpaceRestoring(SpaceReadOnly, TryAgain):
    """Writes of this node in ``space`` were undone, and the space is being read from disk again, which takes a moment
    for a large one. Nothing was written. ``await space.flush()``, then write again."""

    def __init__(self, space: str) -> None:
        MeshError.__init__(
            self,
            f"space {space!r} is being read from disk again, because writes of this node were undone. "
            "Nothing was written. `await space.flush()`, then write again",
        )
        self.space = space
        self.reason = "it is being read from disk again"
        self.first = 0
        self.last = 0


class BacklogFull(TryAgain):
    """``pending`` bytes already wait for the disk. Nothing was written. ``await space.flush()``, then write again."""

    def __init__(self, space: str, pending: int, pending_max: int) -> None:
        super().__init__(
            f"space {space!r}: the write backlog is full ({pending} bytes, limit {pending_max}). Nothing was written. "
            "`await space.flush()`, then write again"
        )
        self.space = space
        self.pending = pending
        self.pending_max = pending_max


class TransactionSpansAwait(UsageError):
    """A transaction of ``space`` was open during an ``await``, so other code could run. All its writes were undone."""

    def __init__(self, space: str) -> None:
        super().__init__(
            f"a transaction of space {space!r} contains an await, so its writes were undone. Writes of other asyncio "
            "tasks are kept, even if it started them. Await first, then write inside `with space.transaction():`"
        )
        self.space = space


class TooManySpaces(MeshError):
    """This node already has ``spaces_max`` spaces. ``space`` was not opened."""

    def __init__(self, space: str, spaces_max: int) -> None:
        super().__init__(
            f"space {space!r} was not opened: this node already has {spaces_max} spaces, the maximum. "
            "Use one of them, or remove one with `node.drop_space()`"
        )
        self.space = space
        self.spaces_max = spaces_max


class AccessDenied(NotPermitted):
    """``caller`` lacks the right to ``action``. Nothing was changed. ``remedy`` names the missing grant or role."""

    def __init__(self, caller: str, action: str, remedy: str) -> None:
        super().__init__(f"{caller} may not {action}; nothing was done. {remedy}")
        self.caller = caller
        self.action = action
        self.remedy = remedy


class SpaceDropped(MeshError):
    """A member removed ``space``. It is empty, and this object is read-only. Nothing was written."""

    def __init__(self, space: str) -> None:
        super().__init__(
            f"space {space!r} was removed by a member; nothing was written. "
            f"`node.space({space!r})` creates it again, for all members. "
            "A node that has just started learns of earlier drops late: wait for `space.ready()` before you write"
        )
        self.space = space


class SpaceNotReady(TryAgain, TimeoutError):
    """``space`` was not fetched in time. It can be used, but may lack values. ``missing``: the holders that it waits
    for. The node continues to fetch it."""

    def __init__(self, space: str, missing: Sequence[NodeId], name_of: NameOf | None = None) -> None:
        awaited = names_of(missing, name_of) if missing else "the other members"
        super().__init__(
            f"space {space!r} is not ready: it waits for {awaited}, "
            "and may lack values. Wait again, or `gossamer retire` a holder that will not return"
        )
        self.space = space
        self.missing = tuple(missing)


class NotHandedOver(MayHaveHappened, TimeoutError):
    """The keepers of ``space`` did not confirm in time that they have all of this node's copy. ``missing``: those that
    did not. The node keeps its copy until they have; without a disk, only while it runs."""

    def __init__(
        self, space: str, missing: Sequence[NodeId], name_of: NameOf | None = None, *, has_disk: bool = True
    ) -> None:
        why = f"no confirmation from {names_of(missing, name_of)}" if missing else "too few keepers are online"
        fate = "keeps its copy" if has_disk else "has no disk, so writes that only it has are lost when it stops"
        super().__init__(
            f"space {space!r} was not handed over: {why}. This node {fate}; let it run until the keepers are reachable"
        )
        self.space = space
        self.missing = tuple(missing)


class NotConfirmed(MayHaveHappened, TimeoutError):
    """Too few members confirmed in time that the writes are on their disk. The writes stay on this node, and are
    still being sent to the others, unless the message states that this node was revoked.

    ``having``: the members that confirmed. ``missing``: those that did not, and count. ``needed``: how many have to
    confirm, this node included.
    """

    def __init__(
        self, space: str, level: str, needed: int, having: Sequence[NodeId], missing: Sequence[NodeId],
        name_of: NameOf | None = None, *, is_revoked: bool = False, is_alone: bool = True, is_syncing: bool = False,
        has_disk: bool = True, machines: tuple[int, int] | None = None, is_limited: bool = False,
        offline: Sequence[NodeId] = (),
    ) -> None:  # fmt: skip
        # ``offline``: the missing members with a disk that are down.
        # ``machines``: how many have the writes on disk and how many have to, if only that is missing.
        # ``is_limited``: only some members hold the space.
        no_others = "there is no other member yet" if is_alone else "no other holder with a working disk is online"
        others = f"no answer from {names_of(missing, name_of)}" if missing else no_others
        if is_syncing:
            others = "this node has just joined, and is still learning the members"
        place = "on disk" if has_disk else "so far"
        fate = "The writes stay on this node and are still being sent"
        if not has_disk:
            fate = "The writes are still being sent, but this node has no disk, so they may be lost when it stops"
        if is_revoked:
            remedy = (
                "Members refuse this node as revoked, so its writes do not reach them. "
                "Ask for a new invitation, and use a new data directory"
            )
        else:
            remedy = f"{fate}. Call confirm() again, or use {'a lower level' if machines is None else 'fewer disks'}"
            if offline:
                remedy += (
                    f". Offline members with a disk count until they are retired: start {names_of(offline, name_of)}, "
                    "or run `gossamer retire NAME` for one that is lost for good"
                )
        count = f"{len(having)} of {needed} required members have it {place} ({names_of(having, name_of)})"
        if machines is not None:
            machines_having, machines_needed = machines
            count = f"{machines_having} of {machines_needed} required machines have it on disk"
            if not missing and is_limited:
                others = (
                    "no further machine has a holder of this space with a disk. A partial space needs at least as "
                    "many replicas as disks, and a member with keeper=False holds it only while it has it open "
                    "(`member.machine` shows the machines)"
                )
            elif not missing:
                others = "no further machine has a member with a disk (`member.machine` shows the machines)"
        super().__init__(f"space {space!r} was not confirmed at level {level!r}: {count}; {others}. {remedy}")
        self.space = space
        self.level = level
        self.needed = needed
        self.having = tuple(having)
        self.missing = tuple(missing)


class WritesUndone(NotPermitted):
    """Writes of this node to ``space`` were undone, because the mesh cannot accept them.

    Its right to write has ended, it was retired, or it wrote them on a copied data directory and cannot repeat them.
    """

    def __init__(self, space: str) -> None:
        super().__init__(
            f"space {space!r} was not confirmed: writes of this node were undone, because its right to write there "
            "ended before they reached the mesh, it was retired, or its data directory is a copy. "
            "`space.rejected_writes()` lists them; write again what still matters"
        )
        self.space = space


class Closed(MeshError):
    """The node is not running. What was flushed is on disk. Start the node to continue."""

    def __init__(self, what: str, why: str = "") -> None:
        remedy = "the node is not running; use it inside `async with` (or `with`), or after `await node.start()`"
        super().__init__(f"{what}: {why or remedy}")
        self.what = what


class AnotherThread(UsageError):
    """``what`` was called from a thread other than the node's. Nothing was done."""

    def __init__(self, what: str) -> None:
        super().__init__(
            f"{what} was called from a thread other than the node's; nothing was done. "
            "Call it in an `async def`, outside of `asyncio.to_thread` and executors. "
            "Without asyncio, use the object that `with Node(…) as node:` returns; for a transaction, its `run(work)`"
        )
        self.what = what


class DataOfAnotherMesh(UsageError):
    """The data directory ``data`` belongs to the mesh ``owner`` ("": its name is unknown), not to ``mesh``. Nothing was
    changed.

    If the two names are equal, the directory has another secret, which ``merge=True`` changes. A name cannot change.
    """

    def __init__(self, data: str, owner: str, mesh: str) -> None:
        if owner == mesh:
            super().__init__(
                f"the data directory {data} belongs to a mesh with another secret; nothing was changed. "
                "Start with its own secret, or use another data directory. To change its secret, and share all its "
                "data with the nodes that have the new one, start it once with merge=True"
            )
        else:
            whose = f"the mesh {owner!r}" if owner else "a mesh with another name"
            super().__init__(
                f"the data directory {data} belongs to {whose}, not to {mesh!r}; nothing was changed. "
                f"Start with {f'mesh={owner!r}' if owner else 'its former name'}, or use another data directory"
            )
        self.data = data
        self.owner = owner
        self.mesh = mesh


class NotAdmitted(NotPermitted):
    """A mesh with invitations does not admit this node, so it did not start. ``reason`` is "not-invited", "expired",
    "revoked", "invitation-used", "invitation-full", "needs-upgrade", "bad-certificate", "lower-role" or
    "wrong-mesh"."""

    def __init__(self, reason: str, trouble: str, remedy: str) -> None:
        super().__init__(f"{trouble}; {remedy}")
        self.reason = reason
        self.trouble = trouble
        self.remedy = remedy


class BackupError(MeshError):
    """A backup cannot be made, verified or restored. No existing file was changed."""


class UnknownDataFormat(StorageFault):
    """The file ``path`` states that its data directory has the format ``found``, and this version reads formats up to
    ``supported``. ``found`` is None if the file is damaged. Nothing was changed."""

    def __init__(self, path: str, found: int | None, supported: int) -> None:
        if found is None:
            self.trouble = f"{path} is damaged: it should hold the format number of its data directory"
            self.remedy = f"delete that file if no gossamer with a format above {supported} has used the directory"
        else:
            self.trouble = (
                f"{path}: a newer gossamer wrote this data directory in format {found}, "
                f"and this one reads formats up to {supported}"
            )
            self.remedy = "upgrade gossamer, or use another data directory"
        super().__init__(f"{self.trouble}; nothing was changed. {self.remedy.capitalize()}")
        self.path = path
        self.found = found
        self.supported = supported


class AnotherLoop(UsageError):
    """``what`` was called on an event loop other than the one on which the node was started. Nothing was done.

    ``is_closed``: the node's own loop was closed while the node was running. In that case ``node.stop()`` releases the
    port and the data directory, and raises this error. Writes that were not flushed may be lost.
    """

    def __init__(self, what: str, *, is_closed: bool = False) -> None:
        if is_closed and what == "node.stop()":
            text = (
                "the event loop of this node was closed while the node was running. Its port and data directory are "
                "released now; other members see it as down, and writes that were not flushed may be lost. "
                "Stop a node on the loop on which it was started"
            )
        elif is_closed:
            text = f"{what}: the event loop of this node was closed; nothing was done. Stop the node and start it again"
        else:
            text = (
                f"{what} was called on an event loop other than the node's; nothing was done. Use one loop for both: "
                "one `asyncio.run` in a program, and one loop scope for a test and its fixtures"
            )
        super().__init__(text)
        self.what = what
        self.is_closed = is_closed


class CannotListen(MeshError, OSError):
    """The address to listen at is in use, or does not belong to this host. The node did not start."""


class MayNotListen(CannotListen, NotPermitted, PermissionError):
    """This user has no permission to listen at the address, such as a port below 1024. The node did not start."""


class MembersMissing(TryAgain, TimeoutError):
    """Too few members were alive in time. Wait again, or continue with those that are."""


# -- messages --------------------------------------------------------------------------------------------------------


class AmbiguousName(UsageError):
    """Several members have the name ``name``. Nothing was sent. Use the id of one."""

    def __init__(self, name: str, nodes: Sequence[NodeId]) -> None:
        super().__init__(f"several members are named {name!r}: {names_of(nodes)}. Nothing was sent. Use the id of one")
        self.name = name
        self.nodes = tuple(nodes)


class UnknownMember(MeshError):
    """No member with that name or id is known. Nothing was sent."""

    def __init__(self, name: str) -> None:
        super().__init__(f"no member {name!r} is known; nothing was sent. `node.members()` lists the known members")
        self.name = name


class MemberGone(UnknownMember):
    """The member ``name`` will not return under its id, for ``reason``. Nothing was sent. Use another member."""

    def __init__(self, name: str, reason: str) -> None:
        MeshError.__init__(
            self,
            f"{name} will not return under this id: {reason}. Nothing was sent. "
            "Send to another member (`node.members()` lists them)",
        )
        self.name = name
        self.reason = reason


class ChainTooLong(UsageError):
    """The request already passed through the handlers of ``nodes``, each calling the next. Nothing was sent. Look for
    handlers that call each other in a loop."""

    def __init__(self, nodes: Sequence[NodeId]) -> None:
        super().__init__(
            f"request not sent: it already passed through {len(nodes)} nodes ({names_of(nodes)}). "
            "Handlers are probably calling each other in a loop"
        )
        self.nodes = tuple(nodes)


class NotReached(TryAgain):
    """``node`` is known, but cannot be reached now. Nothing was sent. Retrying is safe."""

    def __init__(self, node: NodeId, reason: str) -> None:
        super().__init__(f"cannot reach {node.short}: {reason}. Nothing was sent; retrying is safe")
        self.node = node
        self.reason = reason


class RequestTimeout(MayHaveHappened, TimeoutError):
    """``node`` did not reply to ``request`` within ``timeout_s``. Its handler may or may not have run."""

    def __init__(self, node: NodeId, request: str, timeout_s: float) -> None:
        super().__init__(
            f"{node.short} did not reply to {request!r} within {timeout_s:g} s. Its handler may or may not have run. "
            "Retry only if running it twice is harmless, or give the request a `key`"
        )
        self.node = node
        self.request = request
        self.timeout_s = timeout_s


class NoHandler(MeshError):
    """``node`` has no handler for ``request``, or one for another kind of call: ``instead``. No handler ran."""

    def __init__(self, node: NodeId, request: str, instead: str = "") -> None:
        if instead:
            text = (
                f"{request!r} at {node.short} has to be called with {instead}, or by node.call with "
                f"stream={instead == 'node.stream'}. The handler did not run"
            )
        elif request == ON_MESSAGE:
            text = f"{node.short} has no handler for messages. Register one there with @node.on_message"
        else:
            text = f"{node.short} has no handler for {request!r}. Register one there with @node.on({request!r})"
            if request.startswith("mesh/"):
                text += ", or pass the extension that answers it to Node(extensions=…)"
        super().__init__(text)
        self.node = node
        self.request = request
        self.instead = instead


_RETRY_WITH_KEY = (
    "Its handler may or may not have run. Retry only if running it twice is harmless, or give the request a `key`"
)


class AnswerLost(MayHaveHappened):
    """The link to ``node`` closed before it replied to ``request``. Its handler may or may not have run."""

    def __init__(self, node: NodeId, request: str, advice: str = _RETRY_WITH_KEY) -> None:
        super().__init__(f"the link to {node.short} closed before it replied to {request!r}. {advice}")
        self.node = node
        self.request = request


class Busy(TryAgain):
    """``node`` runs too many handlers, or is stopping. The handler of ``request`` did not run. Retrying is safe."""

    def __init__(self, node: NodeId, request: str) -> None:
        super().__init__(f"{node.short} is busy: the handler of {request!r} did not run. Retry later; that is safe")
        self.node = node
        self.request = request


class BodyInvalid(UsageError):
    """The handler of ``request`` at ``node`` did not run: the body has the wrong type; ``error`` names the field."""

    def __init__(self, node: NodeId, request: str, error: str) -> None:
        super().__init__(f"invalid body for {request!r} at {node.short}: {error}. The handler did not run")
        self.node = node
        self.request = request
        self.error = error


class Expired(TryAgain, TimeoutError):
    """The link to ``node`` was busy for ``ttl_s``, the message's time to live. Nothing was sent."""

    def __init__(self, node: NodeId, ttl_s: float) -> None:
        super().__init__(
            f"message to {node.short} expired after {ttl_s:g} s (ttl): the link was busy. Nothing was sent"
        )
        self.node = node
        self.ttl_s = ttl_s


class OutboxFull(TryAgain):
    """``pending`` bytes of durable messages already wait for ``to``; the limit is ``pending_max`` at present. This
    message was not stored. Messages to other members still are."""

    def __init__(self, pending: int, pending_max: int, to: NodeId | None = None) -> None:
        whom = "other members" if to is None else to.short
        super().__init__(
            f"the outbox for {whom} is full ({pending} bytes, current limit {pending_max}); this message was not "
            "stored. Send it again later, or give messages a ttl. If the member will not return, use `node.retire()` "
            "or `node.discard_letters()`"
        )
        self.pending = pending
        self.pending_max = pending_max
        self.to = to


class NoSuchLetter(MeshError):
    """No undeliverable message has the id ``letter_id``. Nothing was sent."""

    def __init__(self, letter_id: str) -> None:
        super().__init__(
            f"no undeliverable message has the id {letter_id!r}; nothing was sent. `node.dead_letters()` lists them"
        )
        self.letter_id = letter_id


class PublishFull(TryAgain):
    """``pending`` bytes already wait to be published. This message was not published."""

    def __init__(self, pending: int, pending_max: int) -> None:
        super().__init__(
            f"the publish queue is full ({pending} bytes, limit {pending_max}); this message was not published. "
            "Publish more slowly, or with on_full='wait' or 'drop_oldest'"
        )
        self.pending = pending
        self.pending_max = pending_max


class HandlerFailed(MeshError):
    """The handler of ``request`` at ``node`` raised an exception, whose text is ``error``. What it did before is not
    undone."""

    _hint = ""  # see ``retry_hints``

    def __init__(self, node: NodeId, request: str, error: str) -> None:
        super().__init__(f"the handler of {request!r} at {node.short} failed: {error}")
        self.node = node
        self.request = request
        self.error = error


__all__ = [
    "AccessDenied",
    "AmbiguousName",
    "AnotherLoop",
    "AnotherThread",
    "AnswerLost",
    "BacklogFull",
    "BackupError",
    "BodyInvalid",
    "Busy",
    "CannotListen",
    "ChainTooLong",
    "Closed",
    "DataOfAnotherMesh",
    "Expired",
    "HandlerFailed",
    "MayHaveHappened",
    "MayNotListen",
    "MemberGone",
    "MembersMissing",
    "MeshError",
    "NoHandler",
    "NoSuchLetter",
    "NotAdmitted",
    "NotConfirmed",
    "NotHandedOver",
    "NotPermitted",
    "NotReached",
    "OutboxFull",
    "PublishFull",
    "RequestTimeout",
    "SpaceDropped",
    "SpaceNotReady",
    "SpaceReadOnly",
    "SpaceRestoring",
    "StorageFailed",
    "StorageFault",
    "StorageInUse",
    "TooManySpaces",
    "TransactionSpansAwait",
    "TryAgain",
    "UnknownDataFormat",
    "UnknownMember",
    "UsageError",
    "ValueRefused",
    "WritesUndone",
]

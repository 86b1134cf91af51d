"""The requests that a command can send to a running node."""

from __future__ import annotations

from typing import Annotated, Any, Literal, TypeAlias

import msgspec
from msgspec import Meta

Key: TypeAlias = Annotated[str, Meta(max_length=512)]
Name: TypeAlias = Annotated[str, Meta(min_length=1, max_length=256)]
Amount: TypeAlias = Annotated[int, Meta(ge=-(1 << 62), le=1 << 62)]
Priority: TypeAlias = Literal["high", "normal", "low"]
Seconds: TypeAlias = Annotated[float, Meta(gt=0, le=86_400)]
Level: TypeAlias = Literal["one", "quorum", "all"]


class Request(msgspec.Struct, frozen=True, tag_field="do", kw_only=True):
    """The base class of requests. The field ``do`` on the wire names the request."""


class Status(Request, frozen=True, tag="status"):
    """The identity and state of the node."""


class Members(Request, frozen=True, tag="members"):
    """All members that the node knows, itself included."""


class Explain(Request, frozen=True, tag="explain"):
    """Why the node did or did not reach each peer."""


class Invite(Request, frozen=True, tag="invite"):
    """What another node of this user needs to join through this one; the secret only as the name of its file."""


class Leave(Request, frozen=True, tag="leave"):
    """Leave the mesh, then end the process."""


class Retire(Request, frozen=True, tag="retire"):
    """Declare that a member will not return, and close its logs."""

    member: Name


class Get(Request, frozen=True, tag="get"):
    """The value under ``key``."""

    key: Key
    space: Name = "main"


class Keys(Request, frozen=True, tag="keys"):
    """The keys of a space that begin with ``prefix``, at most a thousand, for shell completion."""

    prefix: Annotated[str, Meta(max_length=512)] = ""
    space: Name = "main"


class Write(Request, frozen=True, kw_only=True):
    """A change of one key. Answered once it is durable here and, with ``confirm``, held by others."""

    key: Key
    space: Name = "main"
    confirm: Level | None = None
    timeout: Seconds = 10.0


class Put(Write, frozen=True, tag="put"):
    """Set a register."""

    value: Any


class Increment(Write, frozen=True, tag="incr"):
    """Add to a counter; a negative amount is subtracted."""

    amount: Amount = 1


class Add(Write, frozen=True, tag="add"):
    """Add a value to a set."""

    value: Any


class Remove(Write, frozen=True, tag="remove"):
    """Remove a value from a set."""

    value: Any


class Field(Write, frozen=True, tag="field"):
    """Set one entry of a map."""

    field: Key
    value: Any


class Text(Request, frozen=True, tag="text"):
    """The text under ``key``, "" if nothing is there."""

    key: Key
    space: Name = "main"


class Edit(Write, frozen=True, tag="edit"):
    """Make the changes to a text that lead from ``base`` to ``new``."""

    base: str
    new: str


class Delete(Write, frozen=True, tag="delete"):
    """Remove a key and what is under it."""


class DropSpace(Request, frozen=True, tag="drop-space"):
    """Remove a space from every member; answered with whether there was one."""

    space: Name


class Dump(Request, frozen=True, tag="dump"):
    """All of a space: value, clock and digest."""

    space: Name = "main"


class Digest(Request, frozen=True, tag="digest"):
    """The digest of a space."""

    space: Name = "main"


class Watch(Request, frozen=True, tag="watch"):
    """Changes from now on: a stream."""

    key: Key | None = None
    space: Name = "main"


class Send(Request, frozen=True, tag="send"):
    """A message to one node. ``durable``: answered with its id once it is on disk, else with an empty one; ``ack``:
    answered once the handler there succeeded."""

    to: Name
    body: Any
    durable: bool = False
    ack: bool = False
    ttl: Annotated[float, Meta(gt=0, le=10**9)] | None = None
    priority: Priority = "normal"
    key: Annotated[str, Meta(max_length=128)] = ""


class Ask(Request, frozen=True, tag="request"):
    """A request to a handler of one node."""

    to: Name
    name: Name
    body: Any
    timeout: Seconds = 10.0
    priority: Priority = "normal"
    key: Annotated[str, Meta(max_length=128)] = ""


class Publish(Request, frozen=True, tag="publish"):
    """A message to all subscribers of a topic."""

    topic: Name
    body: Any


class Subscribe(Request, frozen=True, tag="subscribe"):
    """Messages on topics from now on: a stream, in which ``{"dropped": n}`` counts what did not arrive."""

    pattern: Name


class DeadLetters(Request, frozen=True, tag="dead-letters"):
    """Durable messages that could not be delivered."""


class Redeliver(Request, frozen=True, tag="redeliver"):
    """Send a dead letter again, or to another member; answered with its new id."""

    letter: Name
    to: Name | None = None


class PendingLetters(Request, frozen=True, tag="pending-letters"):
    """Durable messages that were not handled yet; all, or those to one member."""

    to: Name | None = None


class DiscardLetters(Request, frozen=True, tag="discard-letters"):
    """Discard the pending messages to one member; answered with their number."""

    to: Name


class Agents(Request, frozen=True, tag="agents"):
    """The agents of all nodes. Each field is a filter."""

    capability: Name | None = None
    type: Name | None = None
    tag: Name | None = None
    namespace: Name | None = None


class Pools(Request, frozen=True, tag="pools"):
    """The capabilities of a namespace, with how many agents offer each and how busy they are."""

    namespace: Name = "default"


class Wanted(Request, frozen=True):
    """The base class of calls: the function of an agent, and its arguments."""

    capability: Name
    arguments: Any = None
    version: Name | None = None
    namespace: Name = "default"
    agent: Name | None = None


class Call(Wanted, frozen=True, tag="call"):
    """The answer of an agent that offers ``capability``."""

    timeout: Seconds = 30.0
    retries: Annotated[int, Meta(ge=0, le=100)] | None = None


class ExplainCall(Wanted, frozen=True, tag="explain-call"):
    """Which agents would be asked, the best first, and why."""


class CallStream(Wanted, frozen=True, tag="call-stream"):
    """The items that an agent yields: a stream."""


class Drain(Request, frozen=True, tag="drain"):
    """Let the agents of a node (default: this one) finish their calls and refuse new ones. ``end`` undoes this."""

    member: Name | None = None
    end: bool = False
    timeout: Seconds = 300.0


class TaskRequest(Request, frozen=True):
    """The base class of requests about tasks."""


TaskId: TypeAlias = Annotated[str, Meta(min_length=1, max_length=256)]


class TaskSubmit(TaskRequest, frozen=True, tag="task-submit"):
    """Submit a task; answered once it is on disk."""

    name: Name
    arguments: Any = None
    key: Annotated[str, Meta(max_length=256)] | None = None
    namespace: Name = "default"
    priority: Priority = "normal"
    ttl: Annotated[float, Meta(gt=0, le=10**9)] | None = None
    version: Name | None = None


class TaskList(TaskRequest, frozen=True, tag="task-list"):
    """All tasks, and the members that did not answer."""


class TaskShow(TaskRequest, frozen=True, tag="task-show"):
    """All that is known of one task."""

    id: TaskId


class TaskCommand(TaskRequest, frozen=True, tag="task-wish"):
    """Pause, resume, cancel or retry a task."""

    id: TaskId
    want: Literal["pause", "resume", "cancel", "retry"]
    by: Annotated[str, Meta(max_length=256)] = ""


class TaskAnswer(TaskRequest, frozen=True, tag="task-answer"):
    """Answer a question of a task."""

    id: TaskId
    value: Any
    question: str | None = None
    by: Annotated[str, Meta(max_length=256)] = ""


class TaskResolve(TaskRequest, frozen=True, tag="task-resolve"):
    """Settle a ``once`` of a failed task: it continues with ``result``, or runs the step again."""

    id: TaskId
    step: str
    result: Any = None
    run_again: bool = False
    by: Annotated[str, Meta(max_length=256)] = ""


class TaskWatch(Request, frozen=True, tag="task-watch"):
    """The events of a task after number ``after``, until it ends: a stream.

    With ``reasons``, items ``{"reason": TEXT}`` between them explain why it waits.
    """

    id: TaskId
    after: Annotated[int, Meta(ge=0)] = 0
    reasons: bool = False


class Cut(Request, frozen=True, tag="cut"):
    """Block all traffic to and from these nodes (``up --chaos`` only)."""

    nodes: Annotated[list[Name], Meta(max_length=1024)]


class Heal(Request, frozen=True, tag="heal"):
    """Undo ``Cut`` (``up --chaos`` only)."""


class BlobPut(Request, frozen=True, tag="blob-put"):
    """Store a file that the node can read; answered with its reference."""

    path: Annotated[str, Meta(min_length=1, max_length=4096)]
    copies: Annotated[int, Meta(ge=1, le=16)] = 2
    keep: Annotated[float, Meta(gt=0)] | None = None


class BlobGet(Request, frozen=True, tag="blob-get"):
    """The content of a blob: a stream of bytes."""

    ref: Name


class BlobDelete(Request, frozen=True, tag="blob-delete"):
    """Remove a blob from all members; answered with whether there was one."""

    ref: Name


AnyRequest: TypeAlias = (
    Status | Members | Explain | Invite | Leave | Retire
    | Get | Keys | Put | Increment | Add | Remove | Field | Text | Edit | Delete | DropSpace | Dump | Digest | Watch
    | Send | Ask | Publish | Subscribe | DeadLetters | Redeliver | PendingLetters | DiscardLetters
    | Agents | Pools | Call | ExplainCall | CallStream | Drain | Cut | Heal | BlobPut | BlobGet | BlobDelete
    | TaskSubmit | TaskList | TaskShow | TaskCommand | TaskAnswer | TaskResolve | TaskWatch
)  # fmt: skip
AnyStream: TypeAlias = Watch | Subscribe | CallStream | BlobGet | TaskWatch

_decoder: msgspec.msgpack.Decoder[AnyRequest] = msgspec.msgpack.Decoder(AnyRequest)


def decode(raw: bytes) -> AnyRequest:
    """Decode the request in ``raw``. Raises ``msgspec.MsgspecError`` if it is invalid."""
    return _decoder.decode(raw)

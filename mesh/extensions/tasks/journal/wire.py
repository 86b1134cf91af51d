"""The scheduling messages between the coordinator of a task and the nodes that can run it.

The coordinator of a task sends ``OFFER`` to a node with an agent for it, which answers what it took. A node that was
full sends ``FREE`` later, to the coordinator whose task is first in line. ``HELD`` asks which tasks a node still runs.
``RUNNING`` asks an owner what one task is doing.
"""

from typing import Annotated, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.mesh.extensions.records.task_names import id_of as id_of

OFFER = "mesh/tasks/offer"
FREE = "mesh/tasks/free"
HELD = "mesh/tasks/held"
RUNNING = "mesh/tasks/running"
RUNNING_MAX = 32  # steps in one answer: with their stacks they have less than 256 KiB
OFFERS_MAX = 96  # in one message: with the small records that go with them they have less than 256 KiB
HELD_MAX = 4000  # ids in one message

Id: TypeAlias = Annotated[str, Meta(max_length=256)]
# Namespace, agent, task, and how many of them it can begin. A plain tuple, which a message carries without conversion.
# During a rate limit the count is negated: those slots are only for takeovers.
Free: TypeAlias = tuple[str, str, str, int]


class Order(NamedTuple):
    """The sort key of a task in the queue. The smallest is first."""

    priority: int
    due_ms: int
    key: str  # of its record


class Waiting(NamedTuple):
    """A task that has found no slot."""

    namespace: str
    name: str  # "AGENT/NAME" if it is for one agent
    order: Order


class Offer(msgspec.Struct, array_like=True, frozen=True):
    """A task that its coordinator offers to the agent ``agent``."""

    id: Id  # the key of the task's record
    namespace: str
    agent: str
    name: str
    version: str | None
    epoch: int  # the epoch of the next owner
    cause: str = ""  # what became of the last owner, or "" if there was none
    line: bytes = b""  # unused; it keeps ``row`` at the position where other members expect it
    row: bytes = b""  # the encoded header of the record; if the lines come with it, it grants the first ballot
    accepts_pause: bool = False  # it is a takeover, and only agents that have met a rate limit have a slot

    @property
    def is_takeover(self) -> bool:
        return self.epoch > 1


class Offers(msgspec.Struct, array_like=True, frozen=True):
    """The body of an ``OFFER`` request."""

    offers: Annotated[list[Offer], Meta(max_length=128)]
    waiting: list[Waiting] = []  # of the tasks that found no slot, the first in line of each kind
    takeovers: list[Id] = []  # the keys of those among ``waiting`` that have had an owner


class Taken(msgspec.Struct, array_like=True, frozen=True):
    """The reply to an ``OFFER`` request."""

    ids: list[Id]  # the offered tasks that the node runs now
    free: list[Free]  # how many more it can begin


class RunningStep(msgspec.Struct, frozen=True):
    """One item of the reply to a ``RUNNING`` request. The times are those of the current try."""

    kind: str  # "step", "once", or "function" for code outside of steps, which has no name and no times
    name: str
    at_ms: int | None
    duration_ms: int | None
    stack: str  # where it waits, formatted like a traceback

"""The messages with which nodes find one that runs a task.

The coordinator of a task sends ``OFFER`` to a node with an agent for it, which answers what it took. A node that was
full sends ``FREE`` later, to the coordinator whose task is first in line. ``HELD`` asks which tasks a node still runs.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

OFFER, FREE, HELD = "mesh/tasks/offer", "mesh/tasks/free", "mesh/tasks/held"
FORWARD = "mesh/tasks/forward"  # see ``forwarding``
OFFERS_MAX = 96  # in one message: with the small records that go with them they have less than 256 KiB
HELD_MAX = 4000  # ids in one message

Id: TypeAlias = Annotated[str, Meta(max_length=256)]
Order: TypeAlias = tuple[int, int, str]  # priority, time of submission in ms, id: the smallest is first
Free: TypeAlias = tuple[str, str, str, int]  # namespace, agent, task, and how many of them it can begin

Waiting: TypeAlias = tuple[str, str, Order]  # namespace and name of a task; "AGENT/NAME" if it is for one agent


class Offer(msgspec.Struct, array_like=True, frozen=True):
    """A task, for the agent ``agent``. ``id``: the key of its record. ``epoch``: the number of its next owner.
    ``cause``: what became of the last one, "" if there was none. ``line`` is unused. ``row``: the encoded header of the
    record; with its lines it grants the first ballot.
    """

    id: Id
    namespace: str
    agent: str
    name: str
    version: str | None
    epoch: int
    cause: str = ""
    line: bytes = b""
    row: bytes = b""


class Offers(msgspec.Struct, array_like=True, frozen=True):
    """``waiting``: of those that found no slot, the first in line of each kind."""

    offers: Annotated[list[Offer], Meta(max_length=128)]
    waiting: list[Waiting] = []


class Taken(msgspec.Struct, array_like=True, frozen=True):
    """Which of them it runs now, and how many more it can begin."""

    ids: list[Id]
    free: list[Free]


def id_of(namespace: str, name: str, key: str) -> str:
    """The id of a task with a key: all who submit it mean the same one."""
    return blake2b("\0".join((namespace, name, key)).encode(errors="surrogatepass"), digest_size=10).hexdigest()

"""What is to be done about a space, as values. The functions of this folder decide it, and ``Performer`` does it.

They change ``SpaceState`` themselves. Each action is performed before the function goes on, since what it finds then
may rest on it; one that fails raises there. Some take time. The function goes on after that, unless the space was
closed meanwhile, and whoever called it does not wait.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Hashable, Iterable, Sequence
from typing import Any, NamedTuple, TypeAlias, TypeVar

from crdt import Event as Changed
from mesh.base.errors import MeshError
from mesh.base.messages import LinkMessage
from mesh.protocol.effects import Event, Slot
from mesh.protocol.facts import Fact
from mesh.protocol.reasons import DropReason
from mesh.transport.base import Cut, Put
from mesh.transport.frame import SignedFrame
from mesh.transport.identity import NodeId, Origin


class Write(NamedTuple):
    """Have these on disk, cuts first, as soon as it takes them."""

    puts: Sequence[Put]
    cuts: Sequence[Cut] = ()


class Sweep(NamedTuple):
    """Remove what is in these, a little at a time."""

    cuts: Sequence[Cut]


class Feed(NamedTuple):
    """An event for the protocol stack."""

    event: Event


class Tell(NamedTuple):
    """A fact for observers."""

    fact: Fact


class TellDropped(NamedTuple):
    """That something was dropped, but not every time."""

    reason: DropReason


class Notify(NamedTuple):
    """Those who watch the space."""

    events: list[Changed]


class Send(NamedTuple):
    """To a linked peer."""

    peer: NodeId
    message: LinkMessage


class Spread(NamedTuple):
    """To every linked peer."""

    message: LinkMessage


class Seal(NamedTuple):
    """Sign the local writes that wait."""


class Discard(NamedTuple):
    """Drop the local writes that wait for a signature."""


class Refuse(NamedTuple):
    """``flush`` fails for all who wait: this node's operations ``first`` to ``last`` were undone."""

    reason: str
    first: int
    last: int


class EndFlushes(NamedTuple):
    """``flush`` returns for all who wait for what is on disk."""


class Durable(NamedTuple):
    """A log is on disk further than before."""

    slot: Slot


class Rebuild(NamedTuple):
    """Let the document follow, if it shows more than the logs hold, or ``is_forced``."""

    is_forced: bool = False


class FailConfirms(NamedTuple):
    """Writes of this node were undone, because its right has ended."""


class FailFlushes(NamedTuple):
    """Those who wait for local writes get ``error``."""

    error: MeshError


class Reindex(NamedTuple):
    """The document has other blocks: let the indexes of its tables follow."""


class Review(NamedTuple):
    """Let the logs follow the rights of their authors."""


class Bridge(NamedTuple):
    """A record that should be on disk is not: fold the space as it stands."""


class Offer(NamedTuple):
    """Take a frame, as if it had just come."""

    frame: SignedFrame
    peer: NodeId | None


class Retry(NamedTuple):
    """Take what waits for its turn in these logs."""

    origins: Iterable[Origin]


class Start(NamedTuple):
    """Do these too. The function goes on as soon as they have to wait."""

    actions: Actions


class Pause(NamedTuple):
    """Go on after that time; 0: in the next turn of the loop."""

    pause_ns: int


class GiveWay(NamedTuple):
    """Go on in the next turn of the loop, or after the pause that ``Journal.give_way_ns`` asks for."""


class TransactionEnd(NamedTuple):
    """Go on when no transaction is open. Of several with one ``key`` only the last does."""

    key: Hashable


class Work(NamedTuple):
    """Run ``function`` on a thread, and go on with what it returned, or raise what it raised."""

    function: Callable[[], object]


class Save(NamedTuple):
    """Go on when these are on disk. Raises ``StorageFault`` if it refuses them."""

    puts: Sequence[Put]


class Keep(NamedTuple):
    """Go on when these are on disk. One that refuses them gets them again."""

    puts: Sequence[Put]
    cuts: Sequence[Cut] = ()


Action: TypeAlias = (
    Write | Sweep | Feed | Tell | TellDropped | Notify | Send | Spread | Seal | Discard | Refuse | EndFlushes | Durable
    | Rebuild | Review | Bridge | Offer | Retry | Start | Pause | GiveWay | TransactionEnd | Work | Save | Keep
    | FailConfirms
    | FailFlushes | Reindex
)  # fmt: skip
T = TypeVar("T")
Deciding: TypeAlias = Generator[Action, Any, T]  # actions on the way to an answer
Actions: TypeAlias = Deciding[None]

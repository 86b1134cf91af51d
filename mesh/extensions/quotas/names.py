"""The names of the space, keys and requests of quotas. The extension needs them before it imports the rest."""

from collections.abc import Iterable, Iterator
from functools import lru_cache

from gossamer.mesh.core.extension import Context
from gossamer.mesh.state.base.visitors import is_visitor
from gossamer.mesh.state.space import Space
from gossamer.transport.identity import NodeId, Origin

SPACE = "mesh.quotas"  # a bounded counter for each quota, under "NAMESPACE/NAME" or "NAMESPACE/NAME/per SECONDS s"
LEDGERS = "ledgers"  # beside them, a map by the same keys: see ``mesh.extensions.quotas.ledger``
TOTALS = "totals"  # another such map, apart from the ledgers because every ``take`` writes to it
LEASES = "leases"  # and another, apart because it has an entry for each process without a disk that had a share
SHARE = "mesh/share"  # a request: transfer some of your free rights to me
INHERIT = "mesh/quota-inherit"  # I am stopping: fetch my rights with RELEASE
RELEASE = "mesh/quota-release"  # transfer all rights that you can to me
CLOCK = "mesh/quota-clock"  # how much do you have of the logs that decide who may reclaim rights?
EXCHANGE = "mesh/quota-exchange"  # store my writes, and then answer as for CLOCK


def keys_in(space: Space) -> Iterator[str]:
    return (key for key in space.live_keys() if "/" in key)


def absent_holders(context: Context, holders: Iterable[str]) -> list[str]:
    """Return those of the actors ``holders`` that have no disk, and are offline."""
    diskless = filter(is_visitor, holders)
    return [actor for actor in diskless if node_of(actor) != context.id and not context.is_present(node_of(actor))]


def period_of(key: str) -> float | None:
    """The seconds of a rate limit, or None for another quota."""
    _, _, *per = key.split("/")
    return float(per[0].split()[1]) if per else None


@lru_cache(4096)  # as many as a node remembers members
def node_of(actor: str) -> NodeId:
    """The node that writes as ``actor``."""
    return Origin.parse(actor).node

"""How a program tells its node where to look for the mesh."""

from collections.abc import Callable, Coroutine, Sequence
from typing import Any, cast

from msgspec import Struct

from gossamer.transport.base import Discovery, Env, Hint

UNNAMED = (
    "this node searches for no other, since nothing names its mesh: give all nodes the same secret=… or mesh=… "
    "(--secret-file, --mesh)"
)
UNDER_PYTEST = "the nodes of a pytest run discover only each other: to reach another one, give bootstrap=… (--join)"

LookUp = Callable[[Env, str, Callable[[Hint], None]], Coroutine[None, None, None]]


class JoinOptions(Struct, kw_only=True):
    """How a node looks for its mesh. With the defaults it does not look at all."""

    bootstrap: tuple[str, ...] = ()  # addresses of members
    discoveries: Sequence[Discovery] = ()  # those that the program has passed
    look_ups: Sequence[LookUp] = ()  # one for each registry
    searches_lan: bool = False
    may_be_alone: bool = True

    @property
    def has_seeds(self) -> bool:
        """Whether the program has pointed the node to a mesh."""
        return bool(self.bootstrap or self.discoveries or self.look_ups)


def checked_discovery(discovery: Any) -> Discovery:
    missing = [name for name in ("name", "start", "rescan", "explain", "stop") if not hasattr(discovery, name)]
    if missing:
        raise TypeError(
            f"discovery must be True, False or a Discovery, and {type(discovery).__name__} has no {missing[0]!r}. "
            "Give addresses and registries as bootstrap=[…]"
        )
    return cast(Discovery, discovery)

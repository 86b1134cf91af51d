"""The interface through which the protocols query the node's spaces. ``logs.py`` explains the terms."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from gossamer.mesh.protocol.effects import Slot


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalState:
    """Callbacks into the spaces, which the protocols must not import. The runtime supplies them."""

    is_withheld: Callable[[str], bool]  # whether a stream goes only to some members
    finished: Callable[[], Iterable[Slot]]  # the logs that an operation in another log has closed
    pruned_end: Callable[[Slot], int]  # a pruned log's last sequence number, or else 0
    awaits_directory: Callable[[], bool]  # whether the node is joining, and lacks the directory
    unfinished: Iterable[str]  # the streams of which an earlier run has fetched only a part
    on_unfinished: Callable[[str, bool], None]  # stores that a stream has become such a one, or has ceased to


# For protocols that run without a node.
NO_SPACES = LocalState(
    is_withheld=lambda stream: False,
    finished=tuple,
    pruned_end=lambda slot: 0,
    awaits_directory=lambda: True,
    unfinished=(),
    on_unfinished=lambda stream, is_unfinished: None,
)

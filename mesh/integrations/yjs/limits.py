"""The limits of Yjs rooms."""

from dataclasses import astuple, dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class RoomLimits:
    """The limits of ``Rooms`` on one node. The defaults are estimates.

    These limits are fixed: a room's name has at most 256 bytes, and a room shows the presence of 1,024 clients, with 64
    KiB each. At most 10,000 edits from Python wait for a failing disk. An ASGI server has its own limit for the size of
    a message.
    """

    room_bytes_max: int = 16 << 20  # size of one encoded document; a client's edit beyond that is refused
    queue_bytes_max: int = 32 << 20  # bytes that wait for one client; beyond that it has to reconnect
    connections_max: int = 10_000  # clients of all rooms together
    loaded_rooms_max: int = 10_000  # rooms that are in use at the same time

    def __post_init__(self) -> None:
        if min(astuple(self)) <= 0:
            raise ValueError(f"limits must be positive, got {self}")


DEFAULTS = RoomLimits()

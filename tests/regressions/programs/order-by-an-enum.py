"""Tickets have enums that are numbers, texts and neither.

Right: the first two are ordered as before, and a plain enum still equals only its own member."""

from dataclasses import dataclass
from enum import Enum, IntEnum, StrEnum

from gossamer.crdt import Document, Range


class Priority(IntEnum):
    HIGH = 10
    LOW = 9


class Desk(StrEnum):
    NORTH = "b"
    SOUTH = "a"


class Status(Enum):
    OPEN = 1
    DONE = 2


@dataclass
class Ticket:
    priority: Priority
    desk: Desk
    status: Status


for index in ((), ("priority", "desk", "status")):
    tickets = Document("desk").table("tickets", Ticket, index=index)
    tickets["1"] = Ticket(Priority.HIGH, Desk.NORTH, Status.OPEN)
    tickets["2"] = Ticket(Priority.LOW, Desk.SOUTH, Status.DONE)
    assert list(tickets.select(order="priority")) == list(tickets.select(order="desk")) == ["2", "1"]
    assert list(tickets.select({"priority": Range(Priority.HIGH, None)})) == ["1"]
    assert tickets.where(status=Status.DONE) == {"2": Ticket(Priority.LOW, Desk.SOUTH, Status.DONE)}

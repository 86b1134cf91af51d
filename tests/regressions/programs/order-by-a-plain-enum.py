"""Tickets are ordered by their status, a plain enum. Right: they are ordered by its value, also without an index."""

from dataclasses import dataclass
from enum import Enum

from gossamer.crdt import Document


class Status(Enum):
    OPEN = "open"
    DONE = "done"


@dataclass
class Ticket:
    status: Status


for index in ((), "status"):
    tickets = Document("desk").table("tickets", Ticket, index=index)
    tickets.update({"1": Ticket(Status.OPEN), "2": Ticket(Status.DONE)})
    assert list(tickets.select(order="status")) == ["2", "1"]

"""Priorities are texts that define their own order. Right: a query without an index follows it."""

from dataclasses import dataclass
from enum import StrEnum

from gossamer.crdt import Document


class Priority(StrEnum):
    LOW = "low"
    MID = "mid"
    HIGH = "high"

    def __lt__(self, other):
        return list(Priority).index(self) < list(Priority).index(other)


@dataclass
class Ticket:
    priority: Priority


tickets = Document("desk").table("tickets", Ticket)
tickets.update({priority.value: Ticket(priority) for priority in Priority})
assert list(tickets.select(order="priority")) == ["low", "mid", "high"]

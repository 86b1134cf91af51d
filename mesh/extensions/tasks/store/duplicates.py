"""Finds duplicate records of one task, and marks those that the importer or ``key_settlement`` drops.

Duplicates arise when both sides of a partition import the task, or accept its idempotency key.
"""

import asyncio
from typing import NamedTuple

from gossamer.mesh.extensions.records.log import is_committed, rank
from gossamer.mesh.extensions.records.records import Records
from gossamer.mesh.extensions.records.wire import Answer, Code, Find, Header
from gossamer.mesh.extensions.tasks.journal.entries import Ended
from gossamer.mesh.extensions.tasks.journal.head import Head, decode_head
from gossamer.transport.identity import NodeId

DROPPED_KEEP_MS = 1  # marks the end of a duplicate in stored journals, so it must not change


class Record(NamedTuple):
    """The best copy of one record, and the members that hold any copy of it."""

    header: Header
    holders: tuple[bytes, ...]
    is_firm: bool  # it is complete, and a majority of its keepers has all of it

    def is_of(self, at_ms: int) -> bool:
        """Whether it holds the task that was submitted then, and not another one with the same key."""
        if not self.header.head:
            return False
        head = decode_head(self.header.head)
        return head.at_ms == at_ms and not is_dropped(head)


def dropped(now_ms: int, why: str = "it was imported twice, and the other copy counts") -> Ended:
    """Return the last entry of a duplicate."""
    return Ended("canceled", now_ms, error=why, keep_ms=DROPPED_KEEP_MS)


def is_dropped(end: Ended | Head) -> bool:
    """Whether this is the end of a duplicate, and not that of its task."""
    return end.state == "canceled" and end.keep_ms == DROPPED_KEEP_MS


async def find_all(records: Records, id: str) -> tuple[list[Record], list[bytes]]:
    """Return all records that present members hold under an id, and the members that did not answer."""
    members = records.members.present()
    answers = await asyncio.gather(*(records.batcher.ask(NodeId(member), Find(id)) for member in members))
    by_key: dict[str, dict[bytes, Header]] = {}
    silent = []
    for member, answer in zip(members, answers, strict=True):
        if not isinstance(answer, Answer) or answer.code is Code.REFUSED:
            silent.append(member)
            continue
        for header in answer.found:
            by_key.setdefault(header.key, {})[member] = header
    found = []
    for _, copies in sorted(by_key.items()):
        best = max(copies.values(), key=rank)
        is_firm = bool(best.head) and is_committed(best, copies)
        found.append(Record(best, tuple(copies), is_firm))
    return found, silent

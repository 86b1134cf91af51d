"""Laws of tasks: each ends once, its epochs only rise, each has one owner, events have no holes, and of
all answers to a question one counts.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from sim.base.verdict import Violated
from sim.world import World

if TYPE_CHECKING:
    from mesh import TaskEvent, TaskHandle

ENDS = frozenset({"completed", "failed", "canceled", "rejected"})


def check_events(id: str, events: Sequence[TaskEvent]) -> None:
    """All events of a task that has ended, as they were read."""
    if [each.seq for each in events] != [*range(1, len(events) + 1)]:
        raise Violated(f"the events of {id} have holes: {[each.seq for each in events]}")
    epochs = [each.epoch for each in events]
    if epochs != sorted(epochs):
        raise Violated(f"the epochs of {id} do not rise: {epochs}")
    owners: defaultdict[int, set[str]] = defaultdict(set)
    for each in events:
        owners[each.epoch].add(each.node)
    if any(len(nodes) > 1 for nodes in owners.values()):
        raise Violated(f"{id} had two owners in one epoch: {dict(owners)}")
    if [each.seq for each in events if each.state in ENDS] != [len(events)]:
        raise Violated(f"{id} did not end once, with its last event: {[each.state for each in events]}")


def check_answers(id: str, acknowledged: Sequence[Any], unknown: Sequence[Any], used: Sequence[Any]) -> None:
    """The answers to one question: those for which ``answer`` has returned, those whose fate is unknown to their
    callers, and those with which a ``once`` ran."""
    if len(used) > 1:
        raise Violated(f"the `once` of {id} ran {len(used)} times")
    if len(acknowledged) > 1:
        raise Violated(f"{id} acknowledged several answers: {acknowledged}")
    if used and used[0] not in (acknowledged or unknown):
        raise Violated(f"{id} acted on the answer {used[0]!r}, and acknowledged {acknowledged}")


def check_ended(world: World, task: TaskHandle, within: float) -> list[TaskEvent]:
    """The events of a task that has to end within that many seconds."""
    events = list[Any]()

    async def read() -> None:
        events.extend([event async for event in task.events()])

    reading = world.start(read())
    world.run_until(reading.done, within=within)
    reading.result()
    check_events(task.id, events)
    return events

"""What the ledger must show, whatever happened. The laws take only a task's last state from the product."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import permutations

from tests.mesh.extensions.tasks.sagas.story import History


def violations(history: History) -> Iterator[str]:
    for order, reason in history.reasons.items():
        yield f"[every task ends] {order} is {reason}"
    places = places_by_key(history)
    for key, seen in places.items():
        state = history.states.get(order_of(key))
        if len(seen["once"]) > 1:
            yield f"[no once runs twice] {key} ran {len(seen['once'])} times"
        if state == "completed" and seen["release"]:
            yield f"[no completed task is undone] {key} was released"
        if state == "completed" and seen["booked"] and not seen["effect"]:
            yield f"[no completed task lacks an effect] {key} was never booked"
        if state in ("failed", "canceled") and order_of(key) not in history.reasons and seen["effect"]:
            if not seen["release"]:
                yield f"[each effect is undone] {key} of a {state} task stays"
            elif seen["release"][0] < seen["effect"][-1]:
                yield f"[an undo follows its effect] {key} was released before it was booked"
    for (key, first), (later, second) in permutations(places.items(), 2):
        if order_of(key) == order_of(later) and first["once"] and first["release"] and second["release"]:
            is_later = first["once"][0] < second["undo called"][0]
            if is_later and first["release"][0] < second["release"][0]:
                yield f"[undos run in reverse order] {key} was released before {later}"


def situations(history: History) -> set[str]:
    """What a run has reached. Over many seeds, this shows that the laws had something to judge."""
    found = {*history.states.values(), *(entry.key for entry in history.entries if entry.kind == "fault")}
    for key, seen in places_by_key(history).items():
        cancels = [at for at, entry in enumerate(history.entries) if entry[1:3] == ("cancel", order_of(key))]
        reached = {
            "an effect is undone": seen["effect"] and seen["release"],
            "an effect is withdrawn or never begun": seen["release"] and not seen["once"],
            "a once outlasts the wait for it": seen["effect"] and seen["release"] and not seen["booked"],
            "an undo outlasts an outage": seen["release failed"] and seen["release"],
            "a cancel meets a once": seen["effect"] and any(seen["once"][0] < at < seen["effect"][0] for at in cancels),
            "a cancel comes too late": cancels and history.states.get(order_of(key)) == "completed",
        }
        found.update(name for name, happened in reached.items() if happened)
    return found


def places_by_key(history: History) -> dict[str, dict[str, list[int]]]:
    """For each effect's key, the places of its entries in the ledger, by their kind."""
    places = defaultdict(lambda: defaultdict(list))
    for at, entry in enumerate(history.entries):
        if "/" in entry.key:
            places[entry.key][entry.kind].append(at)
    return places


def order_of(key: str) -> str:
    return key.partition("/")[0]

"""The limit on the bytes of a task's queued signals, which the inbox keeps as a running total."""

from __future__ import annotations

from hypothesis import example, given
from hypothesis import strategies as st
from msgspec import Raw

from gossamer.mesh.extensions.tasks.journal.entries import Received, Signaled
from gossamer.mesh.extensions.tasks.journal.inbox import QUEUED_BYTES_MAX, Inbox, Signal
from gossamer.mesh.extensions.tasks.journal.large_values import Large, reference

actions = st.sampled_from(["send", "send large", "receive", "drop", "put back"])


def large_signal(id: str, size: int) -> Signaled:
    return Signaled("item", reference(Large(size, 1, 1, (0, 0, 0))), "test", id)


@given(st.lists(st.tuples(actions, st.integers(1, 1000)), max_size=30))
@example([("send", 5), ("send large", 700), ("receive", 1), ("put back", 1), ("drop", 2)])
def test_only_the_queued_signals_count_towards_the_limit(history: list[tuple[str, int]]) -> None:
    inbox = Inbox()
    sizes: dict[str, int] = {}
    for position, (action, number) in enumerate(history):
        id = str(position)
        # This signal may have left the queue already.
        earlier = list(sizes)[number % len(sizes)] if sizes else "unknown"
        match action:
            case "send":
                sizes[id] = number
                inbox.add(Signal(position, Signaled("item", Raw(bytes(number)), "test", id)))
            case "send large":
                sizes[id] = number
                inbox.add(Signal(position, large_signal(id, number)))
            case "receive":
                inbox.take(Received(f"call {position}", earlier, "item", at_ms=0))
            case "drop":
                inbox.remove(earlier)
            case "put back":
                inbox.put_back(list(inbox.taken))
        free_bytes = QUEUED_BYTES_MAX - sum(sizes[queued] for queued in inbox.queued)
        assert inbox.has_space_for(large_signal("next", free_bytes))
        assert not inbox.has_space_for(large_signal("next", free_bytes + 1))

"""Lets a small job, or the call of a step, get a slot beside a job that refills each of its slots at once.

A caller that has waited for ``STARVED_S`` marks its calls as starved. A full provider then reserves its next free slot,
by refusing the calls of jobs that have another slot. So no job loses its last one. Calls do not queue at the provider
instead, since their timeouts would run there, and they could not move to a provider that becomes free sooner.
"""

from collections.abc import Hashable

STARVED_S = 1.0
RESERVED_S = 1.5  # longer than a waiting caller pauses between two requests
ACCEPTED_S = 1.0  # a call that was not refused within this time is taken to be running


class JobCalls:
    """The caller's side: the calls of one job that are under way.

    A provider does not confirm that a call has begun. If each call relied on the others, all could be refused together.
    So one of them insists on its slot, unless another is known to be running. A provider overrules that if it runs
    another call with the job's ``number``.
    """

    def __init__(self, number: int) -> None:
        self.number = number
        self._asked_at: dict[Hashable, float] = {}  # the oldest first
        self._insisting: Hashable | None = None
        self._served_at: float | None = None  # when a call last ran, or else when the first was sent

    def add(self, call: Hashable, now: float) -> None:
        oldest_at = next(iter(self._asked_at.values()), now)
        if self._insisting is None and now - oldest_at < ACCEPTED_S:
            self._insisting = call
        if self._served_at is None:
            self._served_at = now
        self._asked_at[call] = now

    def remove(self, call: Hashable) -> None:
        self._asked_at.pop(call, None)
        if call is self._insisting:
            self._insisting = None

    def on_served(self, now: float) -> None:
        self._served_at = now

    def has_others(self, call: Hashable) -> bool:
        return len(self._asked_at) > (call in self._asked_at)

    def may_yield(self, call: Hashable) -> bool:
        return call is not self._insisting

    def is_starved(self, call: Hashable, now: float) -> bool:
        return call is self._insisting and self._served_at is not None and now - self._served_at >= STARVED_S

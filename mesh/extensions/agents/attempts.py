"""The record of one call: which providers it has asked, why they refused, and how long it may still wait.

``caller`` creates this record, and decides from it whether to retry or wait. ``chooser`` uses it to ask each provider
at most once in a round.
"""

import asyncio
from dataclasses import dataclass, field
from math import inf
from typing import Protocol

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.agents.directory import Key, Offer
from gossamer.mesh.extensions.agents.reserved_slots import STARVED_S
from gossamer.mesh.extensions.agents.waiting import CurrentTry
from gossamer.mesh.extensions.agents.wire import Answer, Ask


class Assignment(Protocol):
    """Lets a ``call_each`` job distribute its calls among the providers. The job retries after ``ProvidersBusy``."""

    def allows(self, offer: Offer) -> bool:
        """Whether this provider may be asked now. If not, it counts as full."""

    def assign(self, offer: Offer) -> None:
        """Note that this provider is asked now, instead of any earlier one."""

    def on_rate_limit(self, pause_s: float) -> None:
        """Note that a provider accepts no call for that long."""

    def is_only_call(self) -> bool:
        """Whether the job has no other call under way."""

    def marked(self, ask: Ask) -> Ask:
        """Return ``ask`` with the flags of the job, for the provider that was assigned last."""


@dataclass(slots=True)
class Attempts:
    """The attempts of one call so far."""

    asked: set[Key] = field(default_factory=set)
    full: set[Key] = field(default_factory=set)  # providers that refused the call
    refusals: list[str] = field(default_factory=list)
    rate_limits_s: tuple[float, ...] = ()  # the pauses of those providers that have refused because of a rate limit
    failed: MeshError | None = None
    repeated: int = 0
    is_patient: bool = False  # it would rather wait than go to a provider that keeps failing
    assignment: Assignment | None = None
    step_try: CurrentTry | None = None  # the try that makes the call
    waits_until: float = -inf  # deadline for waiting while all providers are full
    reserve_max_s: float = 0.0  # the wait ends at most this much earlier, to leave time for the answer
    rounds: int = 0  # rounds in which all providers were full
    waited_s: float = 0.0  # the pauses between those rounds
    # It waits for a reserved slot or the end of a rate limit. Either may come just before the deadline.
    needs_full_timeout: bool = False
    extra_s: float = 0.0  # the part of the wait that does not count for the timeout of a request

    @property
    def is_starved_step(self) -> bool:
        return self.step_try is not None and self.waited_s >= STARVED_S

    def refused(self, key: Key, reason: str) -> None:
        self.full.add(key)
        self.refusals.append(reason)

    def on_full(self, key: Key, answer: Answer) -> None:
        """Record a refusal that the provider has sent."""
        self.refused(key, str(answer.value))
        if answer.is_reserved:
            self.needs_full_timeout = True
        if (pause_s := answer.rate_limit_s) is not None:
            self.needs_full_timeout = True
            self.rate_limits_s += (pause_s,)
            if self.assignment is not None:
                self.assignment.on_rate_limit(pause_s)

    async def pause(self, seconds: float) -> None:
        """Wait before the next round. If a stop interrupts this, the step can tell that the function has not run."""
        if self.step_try is not None:
            self.step_try.on_provider_wait(seconds)
            self.step_try.is_refused = not self.repeated
        await asyncio.sleep(seconds)
        if self.step_try is not None:
            self.step_try.is_refused = False
        self.waited_s += seconds

    def allow_withdrawal(self) -> None:
        """Let the step end this call by raising an error, unless the function may have run."""
        if self.step_try is not None and self.step_try.on_all_refused is not None and not self.repeated:
            self.step_try.on_all_refused()

    def begin_round(self) -> None:
        """Allow the providers to be asked again, except where the function may have run."""
        if self.repeated:
            self.asked -= self.full
        else:
            self.asked.clear()
            self.failed = None
        self.full.clear()
        self.refusals.clear()
        self.rate_limits_s = ()

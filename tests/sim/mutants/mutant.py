"""A deliberate breakage of our own code, and the story that has to catch it."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from gossamer.sim.outcome import Outcome
from tests.sim.scenarios import find

Breakage = Callable[[], Iterator[None]]


BUGS_OF_ITS_OWN = (TypeError, AttributeError, NameError, KeyError, IndexError, ImportError, UnboundLocalError)


@dataclass(frozen=True)
class Mutant:
    """One breakage, the story that catches it, and within how many seeds (from 0 on). ``by``: what the error has to
    say, where it is there to prove that one checker bites. ``first``: the seed that is known to catch it, where that is
    not 0; it is tried before the others."""

    name: str
    story: str
    within: int
    breaks: Callable[[], Any]
    by: str = ""
    first: int = 0

    @property
    def home(self) -> str:
        """The module it is in."""
        return self.breaks.__module__.rsplit(".", 1)[-1]

    @property
    def moral(self) -> str:
        return (self.breaks.__doc__ or "").strip()

    def hunt(self) -> tuple[int, Outcome | None]:
        """Seeds used, and the outcome that caught it; ``None`` when it lives."""
        return self._hunt(self.by)

    def hunt_any(self) -> tuple[int, Outcome | None]:
        """The same, whatever the error says."""
        return self._hunt("")

    def _hunt(self, by: str) -> tuple[int, Outcome | None]:
        story = find(self.story)
        for used, seed in enumerate(sorted(range(self.within), key=lambda each: each != self.first), 1):
            with self.breaks():
                outcome = story.run(seed)
            if outcome.error is not None:
                if isinstance(root(outcome.error), BUGS_OF_ITS_OWN):
                    raise AssertionError(f"{self.name} is itself broken") from outcome.error
                if re.search(by, f"{type(outcome.error).__name__}: {outcome.error}"):
                    return used, outcome
        return self.within, None


def root(error: BaseException) -> BaseException:
    """What it began with."""
    return error if error.__cause__ is None else root(error.__cause__)


MUTANTS: dict[str, Mutant] = {}


def mutant(story: str, within: int, by: str = "", first: int = 0) -> Callable[[Breakage], Breakage]:
    """Make a generator that breaks something while it is suspended a mutant, called as the function is."""

    def wrap(breakage: Breakage) -> Breakage:
        name = breakage.__name__.replace("_", "-")
        MUTANTS[name] = Mutant(name, story, within, contextmanager(breakage), by, first)
        return breakage

    return wrap

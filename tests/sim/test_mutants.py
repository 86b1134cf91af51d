"""The simulator bites: breakages of our own protocols are caught. All of them: ``python -m tests.sim.mutants``."""

from __future__ import annotations

import pytest

from tests.sim.mutants import MUTANTS
from tests.sim.scenarios import find

SLOW = {
    "chaos",
    "chaos-folding",
    "overload",
    "thundering-heal",
    "last-copies-rot",
    "letters",
    "calls",
    "ring",
    "topics",
    "newcomers",
    "narrow",
}
FAST = [name for name, each in MUTANTS.items() if each.story not in SLOW]
FAST += ["damage-in-silence", "window-not-kept", "keys-forgotten", "taking-in-waits-on-handing-on"]  # one of each story


def test_there_are_enough_mutants_and_each_says_what_it_breaks() -> None:
    assert len(MUTANTS) >= 25 and len(FAST) >= 15
    assert sum(each.home in ("messages", "topics") for each in MUTANTS.values()) >= 20
    assert all(each.moral for each in MUTANTS.values())


def test_every_mutant_breaks_something_that_exists() -> None:
    for each in MUTANTS.values():
        with each.breaks():
            assert find(each.story).name == each.story


@pytest.mark.parametrize("name", FAST)
@pytest.mark.slow
def test_a_mutant_is_caught(name: str) -> None:
    seeds, outcome = MUTANTS[name].hunt()
    assert outcome is not None, f"{name} lives after {seeds} seeds of {MUTANTS[name].story}"

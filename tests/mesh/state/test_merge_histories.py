"""What members show depends only on the edits that they have: not on how long one was away, or on who knew of it.

``python -m tests.mesh.state.merges SEED 1`` prints the history of a seed.
"""

from __future__ import annotations

from collections import Counter

import pytest

from tests.mesh.state.merges.history import INGREDIENTS, run_history

SEEDS = range(40)


@pytest.mark.parametrize("seed", [*SEEDS[:3], *(pytest.param(seed, marks=pytest.mark.soak) for seed in SEEDS[3:])])
def test_each_member_shows_the_plain_merge_of_its_edits(seed: int) -> None:
    run_history(seed)


@pytest.mark.slow
def test_the_histories_have_every_ingredient() -> None:
    seen = sum(map(run_history, SEEDS), Counter())
    assert [ingredient for ingredient in INGREDIENTS if not seen[ingredient]] == []

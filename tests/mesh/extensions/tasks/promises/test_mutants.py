"""The property finds faults of the first release that are put back into the engine."""

from __future__ import annotations

import pytest

from tests.mesh.extensions.tasks.promises.generator import case_of
from tests.mesh.extensions.tasks.promises.laws import violations
from tests.mesh.extensions.tasks.promises.simulation import simulate
from tests.sim.mutants.tasks import TASK_MUTANTS

pytestmark = pytest.mark.pure


@pytest.mark.parametrize("name", TASK_MUTANTS)
@pytest.mark.slow
def test_a_mutant_is_caught(name: str) -> None:
    mutant = TASK_MUTANTS[name]
    seed = next(filter(mutant.is_caught_by, mutant.seeds), None)
    assert seed is not None, f"it lives; `python -m tests.sim.mutants.tasks {name}` searches for other seeds"
    assert not violations(simulate(case_of(seed))), "the case fails without the mutant too"

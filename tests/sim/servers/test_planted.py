"""The default search finds each planted bug within 100 seeds, and raises no false alarm."""

import pytest

from tests.sim.servers.support import require_servers

require_servers()
from tests.sim.servers.planted import APPS, BugFound, scenario_of  # noqa: E402 - it needs the drivers

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.mark.parametrize("name", APPS)
def test_the_bug_is_found_and_the_fix_passes_that_seed(name):
    outcomes = (scenario_of(APPS[name], fixed=False).run(seed) for seed in range(100))
    failure = next((outcome for outcome in outcomes if outcome.error is not None), None)
    assert failure is not None
    assert isinstance(failure.error, BugFound), failure.explain()
    print(f"{name}: seed {failure.seed}")
    assert scenario_of(APPS[name], fixed=True).run(failure.seed).error is None


@pytest.mark.parametrize("seeds", [10, pytest.param(100, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", APPS)
def test_the_fixed_twin_passes(name, seeds):
    for seed in range(seeds):
        outcome = scenario_of(APPS[name], fixed=True).run(seed)
        assert outcome.error is None, outcome.explain()

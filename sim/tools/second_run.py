"""Runs a failing seed again before its replay is promised, if its world had a ``Server``.

Such a server can read things that no seed decides. The failure is then real, but a replay would not show it again.
"""

from functools import partial

from gossamer.sim.base.errors import SimError
from gossamer.sim.base.forks import ChildDied
from gossamer.sim.base.plan import Plan
from gossamer.sim.scenario import Scenario
from gossamer.sim.servers.transcript import Transcript
from gossamer.sim.tools.silence import silent_hosts


class DoesNotReplay(SimError):
    """A run has failed, and a second run of the same plan has differed from it."""


def why_no_replay(scenario: Scenario, plan: Plan, first: Transcript | None) -> str:
    """Run ``plan`` again if the run that has failed with it has a transcript. Returns "" unless they differ."""
    if first is None:
        return ""
    try:
        second, has_failed = scenario.apart(partial(_run, scenario, plan))
    except ChildDied:
        return first.why_no_replay(None, has_failed=True)
    return first.why_no_replay(second, has_failed=has_failed)


def _run(scenario: Scenario, plan: Plan) -> tuple[Transcript | None, bool]:
    with silent_hosts():
        outcome = scenario.run(plan.seed, plan=plan)
    return outcome.transcript, outcome.error is not None

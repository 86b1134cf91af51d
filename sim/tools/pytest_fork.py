"""Runs a simulated test in a forked child, together with its fixtures: for ``--sim-fork``, and for a second run."""

import signal
from functools import partial
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from gossamer.sim.base.forks import CAN_FORK, ChildDied, run_forked
from gossamer.sim.scenario import SEED
from gossamer.sim.servers.scratch import share_cache
from gossamer.sim.servers.transcript import LATEST, Transcript

# A test that has failed by a timeout would hang in its second run. So that has a limit, relative to the first.
SECOND_RUN_FACTOR = 5
SECOND_RUN_LEAST_S = 120

is_second_run = False  # whether this process is one


def enable(config: pytest.Config) -> None:
    if not CAN_FORK:
        raise pytest.UsageError("--sim-fork needs Linux; run many seeds with `gossamer sim swarm` instead")
    config.pluginmanager.register(_ForkEachSeed())


class _ForkEachSeed:
    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        if SEED not in getattr(item, "fixturenames", ()):
            return None
        hooks = item.ihook
        hooks.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        call = pytest.CallInfo.from_call(partial(_run_apart, item, nextitem), "call", reraise=KeyboardInterrupt)
        # An error here means that the child has died or timed out.
        reports = call.result if call.excinfo is None else [hooks.pytest_runtest_makereport(item=item, call=call)]
        for report in reports:
            hooks.pytest_runtest_logreport(report=report)
        hooks.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True


def _run_apart(item: pytest.Item, nextitem: pytest.Item | None) -> list[pytest.TestReport]:
    config = item.config
    if (folders := getattr(config, "_tmp_path_factory", None)) is not None:
        folders.getbasetemp()  # or each child would begin a session's folder, and delete those of earlier ones
    share_cache()
    try:
        reports = run_forked(partial(_run_in_child, item))
    finally:
        item.session._setupstate.teardown_exact(nextitem)  # what earlier tests have set up in this process
    return [config.hook.pytest_report_from_serializable(config=config, data=data) for data in reports]


def _run_in_child(item: pytest.Item) -> list[dict[str, Any]]:
    hook = item.config.hook
    return [hook.pytest_report_to_serializable(config=item.config, report=report) for report in _run_test(item)]


def _run_test(item: pytest.Item) -> list[pytest.TestReport]:
    for finalizers, _ in item.session._setupstate.stack.values():
        finalizers.clear()  # the parent still needs the fixtures that it has set up
    return runtestprotocol(item, log=False)


def why_no_replay(item: pytest.Item, first: Transcript, took_s: float) -> str:
    """Run a test again that has failed with a ``Server``, after its teardown. Returns "" unless the runs differ."""
    try:
        second, has_failed = run_forked(partial(_run_again, item, took_s), repeats_calls=False)
    except ChildDied:
        return first.why_no_replay(None, has_failed=True)
    return first.why_no_replay(second, has_failed=has_failed)


def _run_again(item: Any, first_took_s: float) -> tuple[Transcript | None, bool]:
    global is_second_run
    is_second_run = True
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(max(SECOND_RUN_LEAST_S, round(SECOND_RUN_FACTOR * first_took_s)))
    if debugger := item.config.pluginmanager.get_plugin("pdbinvoke"):
        item.config.pluginmanager.unregister(debugger)
    item._request = False  # as at the end of a test's protocol, so that it gets new fixtures
    LATEST.clear()
    has_failed = any(report.failed for report in _run_test(item))
    return next(iter(LATEST), None), has_failed

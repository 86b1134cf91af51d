"""``pytest --sim-fork``: runs each seed of a simulated test in a forked child, together with its fixtures."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from gossamer.sim.base.forks import CAN_FORK, run_forked
from gossamer.sim.scenario import SEED
from gossamer.sim.servers.scratch import share_cache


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
    for finalizers, _ in item.session._setupstate.stack.values():
        finalizers.clear()  # the parent still needs the fixtures that it has set up
    reports = runtestprotocol(item, log=False)
    return [item.config.hook.pytest_report_to_serializable(config=item.config, report=report) for report in reports]

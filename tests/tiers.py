"""Divides the tests between `make test` (``--tier fast``) and the rest of the gate (``--tier rest``).

``heavy.txt`` lists the rest, and `make durations` writes it from the times of one run. A test that it does not list is
fast, so a stale list costs time, but loses no test.
"""

from collections import defaultdict
from pathlib import Path

import pytest

HEAVY = Path(__file__).with_name("heavy.txt")
CASE_MAX_S = 0.1  # a test is fast if its cases take less on average,
FILE_SHARE_S = 0.3  # and so are the cheapest tests of each file, up to this time

# The README and the main properties are in `make test` whatever they take.
ESSENTIAL = (
    "tests/test_docs.py::test_the_readme_runs_as_typed_and_in_order",
    "tests/crdt/test_every_type.py::test_every_type_obeys_the_laws",
    "tests/crdt/test_laws.py::",
    "tests/mesh/extensions/tasks/promises/test_laws.py::test_a_task_that_moves_breaks_no_law",
    "tests/mesh/extensions/tasks/test_sagas.py::test_each_order_is_complete_or_fully_undone",
    "tests/mesh/protocol/test_laws.py::",
    "tests/sim/test_scenarios.py::test_chaos_holds",
)

# These need packages that `make test` does not install, or root, or they share a fixture that takes seconds.
NEVER_FAST = (
    "tests/browser/",
    "tests/crdt/test_beside_others.py",
    "tests/deploy/",
    "tests/lan/",
    "tests/mesh/state/test_full_volume.py",
    "tests/released/",
    "tests/sim/libraries/",
    "tests/test_frozen.py",
    "tests/test_house.py",
    "tests/test_packages.py",
    "tests/test_web_apps.py",
    "tests/test_web_tables.py",
    "tests/vm/",
    "tests/windows/",
    "tests/wine/",
)


def function_of(node_id):
    return node_id.partition("[")[0]


def choose_heavy(durations, skipped):
    """Return the functions that are not fast, or their file if it has no others. ``durations`` is by case."""
    files = defaultdict(lambda: defaultdict(list))
    for case, seconds in durations.items():
        if not case.startswith(NEVER_FAST):
            files[case.partition("::")[0]][function_of(case)].append(seconds)
    heavy = []
    for file, functions in files.items():
        spent_s = 0.0
        found = []
        for function, cases in sorted(functions.items(), key=lambda pair: sum(pair[1])):
            spent_s += sum(cases)
            is_cheap = sum(cases) / len(cases) < CASE_MAX_S or spent_s < FILE_SHARE_S
            if not function.startswith(ESSENTIAL) and (function in skipped or not is_cheap):
                found.append(function)
        heavy += [file] if len(found) == len(functions) else found
    return sorted(heavy)


class Tier:
    """The plugin that selects one tier."""

    def __init__(self, name):
        self.is_fast = name == "fast"
        self.heavy = set(HEAVY.read_text(encoding="utf-8").splitlines())

    def is_heavy(self, node_id):
        return node_id.startswith(NEVER_FAST) or not self.heavy.isdisjoint(
            [node_id.partition("::")[0], function_of(node_id)]
        )

    def pytest_ignore_collect(self, collection_path, config):
        # None leaves the decision to the other plugins.
        return (self.is_fast and self.is_heavy(collection_path.relative_to(config.rootpath).as_posix())) or None

    def pytest_collection_modifyitems(self, items):
        items[:] = [item for item in items if self.is_heavy(item.nodeid) != self.is_fast]


class Recorder:
    """The plugin that writes ``heavy.txt`` after a run that was not interrupted."""

    def __init__(self):
        self.durations = defaultdict(float)
        self.skipped = set()

    def pytest_runtest_logreport(self, report):
        self.durations[report.nodeid] += report.duration
        if report.skipped:
            self.skipped.add(function_of(report.nodeid))

    def pytest_sessionfinish(self, exitstatus):
        if exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            lines = ["# Written by `make durations`: see tiers.py.", *choose_heavy(self.durations, self.skipped)]
            HEAVY.write_text("\n".join(lines) + "\n", encoding="utf-8")

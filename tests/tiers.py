"""Divides the tests into tiers (``--tier``).

    fast          `make test`
    rest          the other tests of the gate; of a test in ``heavy.txt``, only the first case
    cases         the further cases of those tests, which are a stage of `.ci/full`
    integrations  the heavy tests of integrations, which are a stage of `.ci/full`

``heavy.txt`` lists the tests that are not fast, and `make durations` writes it from the times of one run. A test that
it does not list is fast, so a stale list costs time, but loses no test.
"""

from collections import defaultdict
from pathlib import Path

import pytest

from tests.budget import function_of

TIERS = ("fast", "rest", "cases", "integrations")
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
    # Each of these cases fails if the bug above it is planted.
    # A resumed mirror forgets the ids that were written.
    "tests/mesh/state/test_sql_properties.py::test_a_mirror_that_a_kill_has_left",
    # A row reports a wrong last sequence number.
    "tests/crdt/test_rows.py::test_rows_equal_single_writes[0]",
    # Compaction needs any log to be stable, instead of all.
    "tests/mesh/state/test_large_tables.py::test_tables_hold_under_chaos[1]",
    # Undos do not wait for grandchildren.
    "tests/mesh/extensions/tasks/test_undo.py::test_an_undo_waits_for_a_thread_but_the_caller_does_not[2-cancel]",
    # A pull replaces a file without checking it again.
    "tests/mesh/extensions/folders/test_folders.py::test_a_file_that_is_edited_during_the_transfer_stays",
    # A server ignores the seed. The test is skipped where Redis is not installed.
    "tests/sim/servers/test_seeds.py::test_random_replies_of_redis_follow_the_seed",
)

# These need packages that `make test` does not install, or root, or they share a fixture that takes seconds.
NEVER_FAST = (
    "tests/browser/",
    "tests/crdt/test_texts_against_libraries.py",
    "tests/deploy/",
    "tests/lan/",
    "tests/mesh/extensions/dask/test_cluster.py",
    "tests/mesh/state/test_full_volume.py",
    "tests/released/",
    "tests/sim/libraries/",
    "tests/test_pyinstaller.py",
    "tests/test_source_rules.py",
    "tests/test_packages.py",
    "tests/test_stages.py",
    "tests/test_user_types.py",
    "tests/test_web_apps.py",
    "tests/test_web_tables.py",
    "tests/vm/",
    "tests/windows/",
    "tests/wine/",
)

# These connect gossamer to other software. The gate runs only their fast tests.
INTEGRATIONS = (
    "tests/browser/",
    "tests/crdt/test_texts_against_libraries.py",
    "tests/deploy/",
    "tests/lan/",
    "tests/mesh/extensions/a2a/",
    "tests/mesh/extensions/archive/",
    "tests/mesh/extensions/brokers/",
    "tests/mesh/extensions/dask/",
    "tests/mesh/extensions/gateway/",
    "tests/mesh/extensions/mcp/",
    "tests/mesh/extensions/observe/",
    "tests/mesh/extensions/registries/",
    "tests/mesh/extensions/yjs/",
    "tests/sim/libraries/",
    "tests/test_pyinstaller.py",
    "tests/test_web_apps.py",
    "tests/test_web_tables.py",
)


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
            if function in skipped or not is_cheap:
                found.append(function)
        heavy += [file] if len(found) == len(functions) else found
    return sorted(heavy)


class Tier:
    """The plugin that selects one tier."""

    def __init__(self, name):
        self.name = name
        self.heavy = set(HEAVY.read_text(encoding="utf-8").splitlines())

    def is_heavy(self, node_id):
        return node_id.startswith(NEVER_FAST) or not self.heavy.isdisjoint(
            [node_id.partition("::")[0], function_of(node_id)]
        )

    def tier_of(self, node_id, is_first_case):
        if node_id.startswith(ESSENTIAL) or not self.is_heavy(node_id):
            return "fast"
        if node_id.startswith(INTEGRATIONS):
            return "integrations"
        return "rest" if is_first_case or node_id.startswith(NEVER_FAST) else "cases"

    def may_have_tests(self, file):
        if self.name == "fast":
            return not self.is_heavy(file) or any(test.startswith(file) for test in ESSENTIAL)
        return file.startswith(INTEGRATIONS) == (self.name == "integrations")

    def pytest_ignore_collect(self, collection_path, config):
        if collection_path.is_dir() or self.may_have_tests(collection_path.relative_to(config.rootpath).as_posix()):
            return None  # which leaves the decision to the other plugins
        return True

    @pytest.hookimpl(trylast=True)  # after the selection by markers, which may drop a first case
    def pytest_collection_modifyitems(self, items):
        first_cases = {}
        selected = []
        for item in items:
            first = first_cases.setdefault(function_of(item.nodeid), item)
            if self.tier_of(item.nodeid, is_first_case=item is first) == self.name:
                selected.append(item)
        items[:] = selected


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

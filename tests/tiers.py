"""Divides the tests into tiers (``--tier``).

    fast          `make test`
    rest          the other tests of the gate; of a test in ``heavy.txt``, only the first case
    cases         the further cases of those tests, which are a stage of `.ci/full`
    integrations  the heavy tests of integrations, which are a stage of `.ci/full`

``heavy.txt`` lists the tests that are not fast, and `make durations` writes it from the times of one run. A test that
it does not list is fast, so a stale list costs time, but loses no test. A name that ends in "[...]" stands for the
cases of a test after its first. So `make test` has one case of many tests, instead of many cases of a few.
"""

from collections import defaultdict
from pathlib import Path

import pytest

from tests.budget import function_of

TIERS = ("fast", "rest", "cases", "integrations")
HEAVY = Path(__file__).with_name("heavy.txt")
CASE_MAX_S = 0.1  # a test is fast if its cases take less on average,
FILE_SHARE_S = 0.3  # and so are the cheapest tests of each file, up to this time,
CORE_CASE_MAX_S = 0.18  # and the first case of a test in ``CORE``, up to this time
FURTHER_CASES = "[...]"

# CRDT laws, replication and durability, membership, Raft, task journals, durable messages and rights.
CORE = (
    "tests/crdt/mirror/",
    "tests/crdt/test_",
    "tests/mesh/extensions/consensus/",
    "tests/mesh/extensions/namespaces/",
    "tests/mesh/extensions/records/",
    "tests/mesh/extensions/tasks/",
    "tests/mesh/messaging/",
    "tests/mesh/protocol/",
    "tests/mesh/state/",
    "tests/mesh/trust/",
)

# The README and the main properties are in `make test` whatever they take.
ESSENTIAL = (
    "tests/test_docs.py::test_the_readme_runs_as_typed_and_in_order",
    "tests/crdt/test_every_type.py::test_every_type_obeys_the_laws",
    "tests/crdt/test_laws.py::",
    "tests/mesh/extensions/tasks/promises/test_laws.py::test_a_task_that_moves_breaks_no_law",
    "tests/mesh/extensions/tasks/test_sagas.py::test_each_order_is_complete_or_fully_undone[0]",
    "tests/mesh/protocol/test_laws.py::",
    "tests/sim/test_scenarios.py::test_chaos_holds",
    "tests/crdt/test_paging.py::test_a_paged_document_equals_one_in_memory_after_every_step[0]",
    "tests/crdt/test_nested_transactions.py::test_a_failed_block_undoes_only_its_own_writes[seeds0]",
    "tests/crdt/test_sequences.py::test_what_several_type_at_one_place_is_never_mixed",
    "tests/mesh/extensions/consensus/test_task_leases.py::test_no_deposit_is_lost_or_doubled_and_no_task_fails_while_workers_stop_and_crash[21]",
    "tests/mesh/extensions/records/test_stops_in_turn.py::test_no_order_of_stops_and_starts_loses_a_task_or_repeats_a_once[0]",
    "tests/mesh/extensions/tasks/test_returning_keeper.py::test_a_returning_keeper_repeats_no_once[key-5]",
    "tests/mesh/extensions/tasks/test_round_trips.py::test_submitters_that_race_for_a_key_get_one_task[0]",
    "tests/mesh/messaging/test_durable_faults.py::test_whoever_falls_and_when_none_is_lost_none_counted_twice[0]",
    "tests/mesh/protocol/test_repair.py::test_asks_for_exactly_what_it_lacks_and_tells_what_they_lack",
    "tests/mesh/state/test_absent_members.py::test_both_sides_of_a_long_cut_compact_and_every_write_counts[0]",
    "tests/mesh/state/test_combined_faults.py::test_what_was_acknowledged_is_never_lost",
    "tests/mesh/state/test_compaction.py::test_compaction_never_changes_what_is_read",
    "tests/mesh/state/test_rebuilding.py::test_all_agree_and_nothing_that_was_on_disk_is_lost",
    "tests/mesh/state/test_spaces.py::test_loss_and_disorder_cost_nothing_but_time",
    "tests/mesh/state/test_transactions.py::test_a_space_has_exactly_the_writes_that_succeeded",
    "tests/mesh/trust/test_writes.py::test_what_was_built_on_undone_writes_is_the_same_in_every_order[seeds0]",
    "tests/mesh/extensions/records/test_disks.py::test_a_keeper_with_a_damaged_header_does_not_vote_for_an_old_copy[0-False]",
    "tests/mesh/extensions/records/test_majorities.py::test_an_old_copy_does_not_run_beside_a_keeper_that_has_forgotten_the_task[0]",
    "tests/mesh/extensions/records/test_majorities.py::test_an_old_copy_does_not_swallow_a_new_task_under_its_key[0]",
    "tests/mesh/extensions/records/test_majorities.py::test_the_first_pages_of_a_creation_that_was_given_up_hide_no_task[0-3]",
    "tests/mesh/messaging/test_durable.py::test_over_others_too_a_sender_that_starts_again_is_heard_at_once",
    "tests/mesh/messaging/test_durable_faults.py::test_a_power_cut_never_separates_the_writes_of_a_handler_from_its_mark[2-durable]",
    "tests/mesh/protocol/test_overlay.py::test_new_neighbours_in_a_large_mesh_send_their_members_only_if_these_differ",
    "tests/mesh/protocol/test_overlay.py::test_nodes_that_die_in_a_large_mesh_are_missed_by_all",
    "tests/mesh/protocol/test_repair.py::test_who_does_not_deliver_is_passed_over_whatever_else_it_sends",
    "tests/mesh/state/test_absent_members.py::test_readers_keep_the_frames_that_an_absent_writer_would_not_take_as_their_snapshot",
    # These files test the safety rules of the core one by one, and need all their cases.
    "tests/crdt/test_causality.py::",
    "tests/crdt/test_races.py::",
    "tests/mesh/extensions/consensus/raft/test_one_server.py::",
    "tests/mesh/extensions/consensus/test_log_on_disk.py::",
    "tests/mesh/extensions/consensus/test_sessions.py::",
    "tests/mesh/extensions/consensus/test_store_limits.py::",
    "tests/mesh/extensions/records/test_keepers_and_writers.py::",
    "tests/mesh/extensions/tasks/test_journal_rules.py::",
    "tests/mesh/messaging/test_durable_restarts.py::",
    "tests/mesh/protocol/test_fetch_rules.py::",
    "tests/mesh/protocol/test_member_rules.py::",
    "tests/mesh/state/test_awaited_members.py::",
    "tests/mesh/state/test_journal_faults.py::",
    "tests/mesh/state/test_slow_disks.py::",
    "tests/mesh/trust/test_decisions.py::",
    # Each of these cases fails if the bug above it is planted.
    # A resumed mirror forgets the ids that were written.
    "tests/mesh/state/test_sql_properties.py::test_a_mirror_that_a_kill_has_left",
    # A row reports a wrong last sequence number.
    "tests/crdt/test_rows.py::test_rows_equal_single_writes[0]",
    # Compaction needs any log to be stable, instead of all.
    "tests/mesh/state/test_large_tables.py::test_tables_hold_under_chaos[1]",
    # A pattern for spaces reaches into a private namespace.
    "tests/mesh/extensions/namespaces/test_private.py::test_a_pattern_for_spaces_or_tasks_does_not_reach_inside",
    # Undos do not wait for grandchildren.
    "tests/mesh/extensions/tasks/test_undo.py::test_an_undo_waits_for_a_thread_but_the_caller_does_not[2-cancel]",
    # A pull replaces a file without checking it again.
    "tests/mesh/extensions/folders/test_folders.py::test_a_file_that_is_edited_during_the_transfer_stays",
    # A keeper that has missed a claim does not promise the ballot of the lines that it accepts.
    "tests/mesh/extensions/records/test_log.py::test_committed_lines_stay",
    # A durable message counts as handled although its commit has failed.
    "tests/mesh/messaging/test_durable_faults.py::test_whatever_happens_while_a_handler_is_at_work_each_counts_once_and_in_order[0-False]",
    # Anti-entropy serves own writes that are not on disk.
    "tests/mesh/state/test_unsaved_writes.py::",
    # A server ignores the seed. The test is skipped where Redis is not installed.
    "tests/sim/servers/test_seeds.py::test_random_replies_of_redis_follow_the_seed",
)

# These need packages that `make test` does not install, or root, or they share a fixture that takes seconds.
NEVER_FAST = (
    "tests/browser/",
    "tests/crdt/test_texts_against_libraries.py",
    "tests/deploy/",
    "tests/lan/",
    "tests/mesh/dbapi/test_pandas.py",
    "tests/mesh/dbapi/test_sqlalchemy.py",
    "tests/mesh/integrations/dask/test_cluster.py",
    "tests/mesh/extensions/exec/test_each.py",
    "tests/mesh/extensions/exec/test_rights.py",
    "tests/mesh/state/test_full_volume.py",
    "tests/regressions/",
    "tests/released/",
    "tests/sim/libraries/",
    "tests/test_pyinstaller.py",
    "tests/test_annotations.py",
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
    "tests/mesh/integrations/a2a/",
    "tests/mesh/integrations/archive/",
    "tests/mesh/integrations/brokers/",
    "tests/mesh/integrations/dask/",
    "tests/mesh/integrations/gateway/",
    "tests/mesh/integrations/mcp/",
    "tests/mesh/extensions/observe/",
    "tests/mesh/integrations/registries/",
    "tests/mesh/integrations/yjs/",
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
            if function in skipped or not (is_cheap or (function.startswith(CORE) and cases[0] < CORE_CASE_MAX_S)):
                found.append(function)
            elif len(cases) > 1 and not is_cheap:
                found.append(function + FURTHER_CASES)
        heavy += [file] if functions.keys() == {*found} else found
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
        is_further_case = not is_first_case and function_of(node_id) + FURTHER_CASES in self.heavy
        if node_id.startswith(ESSENTIAL) or not (is_further_case or self.is_heavy(node_id)):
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

"""Every shipped story holds, for one seed, in `make soak` for two; what a swarm once found stays here with its seed."""

from __future__ import annotations

from functools import partialmethod
from pathlib import Path

import pytest

from gossamer.sim.base.plan import load
from gossamer.sim.scenario import scenario
from gossamer.sim.scenarios.chaos import run_chaos
from gossamer.sim.world import World
from tests.sim.scenarios import by_name, find, site

REPLAYS = Path(__file__).with_name("replays")  # what was found, as whole plans: the draws of a seed may change since
CHAOS = ["chaos", "chaos-folding"]
SLOW = {
    "agents", "blobs", "bursts", "clients", "consensus-chaos", "crowd", "few-subscribers", "folders", "keepers",
    "newcomers",
    "partial-spaces", "private-namespace", "quota-retired", "quota-retired-too-early", "quota-scale-down", "quotas",
    "ring", "rollout", "size", "task-deploy", "task-on-both-sides", "task-once", "task-scale-down", "task-schedule",
    "site", "tasks", "weak-devices",
}  # fmt: skip
STORIES = sorted(set(by_name()) - {*CHAOS, "hour", "hundred", "mass-failure", "thousand"})  # these take long


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.soak)])  # a swarm takes thousands
@pytest.mark.parametrize(
    "name", [pytest.param(each, marks=pytest.mark.slow if each in SLOW else ()) for each in STORIES]
)
def test_a_shipped_story_holds(name: str, seed: int) -> None:
    find(name)(seed)


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", CHAOS)
def test_chaos_holds(name: str, seed: int) -> None:
    find(name)(seed)


@pytest.mark.soak
@pytest.mark.large
@pytest.mark.parametrize("seed", [3, 8, 16, 38, 141])
def test_found_a_site_pays_once_finds_its_blobs_and_serves_its_scripts(seed):
    find("site")(seed)


@pytest.mark.soak
def test_a_hundred_nodes_hold():
    find("hundred")(1)


@pytest.mark.parametrize("seed", [1, 2])
def test_links_on_demand_do_not_count_against_partial_views(seed):
    find("partial-views")(seed)


@pytest.mark.soak
def test_a_site_holds_for_ten_times_as_long():
    with World(seed=0) as world:
        site.live(world, 10 * site.DAYS)


@pytest.mark.soak
def test_a_site_holds_for_a_year():
    with World(seed=0, skip_idle=True) as world:
        site.live(world, 365 // site.PERIOD_DAYS, rests=True)
        assert world.now > 365 * site.DAY_S


@pytest.mark.soak
@pytest.mark.parametrize("name", STORIES)
def test_a_shipped_story_also_holds_when_idle_time_is_skipped(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(World, "__init__", partialmethod(World.__init__, skip_idle=True))
    find(name)(0)


@scenario(nodes=5)
def busy_chaos(world: World) -> None:
    """As ``chaos`` was when it found what is told again below."""
    run_chaos(world, writes_per_s=4.0)


def replay(name: str) -> None:
    plan = load(REPLAYS / f"{name}.json")
    story = busy_chaos if plan.scenario == "chaos" else find(plan.scenario)
    error = story.run(plan.seed, plan=plan).error
    if error is not None:
        raise error


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 4])
def test_found_own_stamps_go_on_when_a_machine_boots_with_a_clock_behind(seed: int) -> None:
    """A node whose clock was set back over a restart did not follow its own older stamps, since they were too far
    ahead; the next change then differed by a negative step, which no decoder takes: peers refused it for good, and
    the node itself could not start again."""
    replay(f"chaos-{seed}")


@pytest.mark.slow
def test_found_a_holder_that_was_passed_over_is_not_asked_again_and_again() -> None:
    """n2's disk had lost one record of a log. n1 asked n2 for it, passed it over, and asked n2 again, since all other
    holders had an ask of another (causally blocked) log outstanding and so counted as more loaded: for ever."""
    replay("chaos-19")


def test_found_what_was_written_after_a_lost_disk_is_not_taken_for_a_backups() -> None:
    """n5's disk was lost, and a crash came while the others brought its former log back. They had compacted the rest,
    so that part was taken for an older copy at the next start, and what n5 had written since, and sent, was taken
    back."""
    replay("chaos-4490")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 7])
def test_found_a_node_that_starts_in_a_split_does_not_compact_alone(seed: int) -> None:
    """n4 was killed and started again while it was cut off with n3 from the others. It had heard of nobody yet (or
    only of members that were down already, which were no news), so nobody else counted, and it compacted its logs
    beyond what the others had on disk. Who counts is kept on disk since; found by ``check_floors``."""
    replay(f"chaos-folding-{seed}")


def test_found_a_torn_batch_takes_nothing_that_was_durable() -> None:
    """The simulator's own mistake: a torn commit of a compaction did its cuts and lost the snapshot they were made for.
    No storage that keeps the contract (all or nothing) does so; a node then came back without all it had promised."""
    find("crash-points")(14)


def test_found_a_compaction_waits_until_the_base_it_builds_on_is_on_disk() -> None:
    """n5's disk took a second for a commit. It compacted again before the base of the last compaction was on disk, so
    onto an older one under the new floors: the second base had holes, and took the place of the first. After a power
    cut everything above the holes was gone, acknowledged or not."""
    replay("chaos-folding-267")


def test_found_repair_is_told_when_a_broken_record_lowers_a_head() -> None:
    """A record of n4 rotted; when its disk refused a commit it was rebuilt, and held less. The repair core still
    believed the old heads, asked for what comes after them, and n4 set aside 116 frames for ever."""
    replay("chaos-folding-220")


def test_found_a_log_that_fell_is_asked_for_without_being_told_of_it_again() -> None:
    """A record of n3's own former log rotted, and its space was made anew up to that record. The others had told n3 of
    that log long ago, and took it to hold it still: nobody said so again until whole vectors were compared, after a
    minute, and all that rests on that log waited with it."""
    replay("chaos-40235")


def test_found_what_lies_behind_a_broken_record_is_taken_up_again() -> None:
    """A record of n5's own log rotted; its disk refused a commit while it was cut off, and the space was made anew up
    to that record. Peers brought the record back, but not what n5 had acknowledged behind it, which nobody else had:
    it was gone until the next start, unnamed. And n4, which had heard of it, asked for it for ever."""
    replay("chaos-20098")


@pytest.mark.slow
def test_what_rots_before_anybody_else_has_it_is_no_liveness_fault() -> None:
    """n3's own frame broke before it was sent to anybody: nothing can bring it back. ``Losses`` excuses just that."""
    replay("chaos-folding-248")


def test_found_a_log_keeps_its_name_before_its_first_frame() -> None:
    """n3 was handed rights, had written nothing itself yet, and lost its power: it came back under another name, since
    a log's name was on disk with its first frame only. The rights were nobody's."""
    find("tickets")(2)


@pytest.mark.slow
def test_a_bridge_over_a_rotten_record_is_no_unstable_compaction() -> None:
    """A false alarm of ``check_floors``: a record of n5 rotted, it compacted its space as it stood so that the others
    get past the hole, and n3 joined that snapshot: its floor was above what n1 had on disk, and rightly so."""
    replay("chaos-10004")


def test_a_bridge_counts_whose_builder_lived_between_two_looks_only() -> None:
    """A false alarm of ``check_floors``, which looks once a second: n1 had bridged a rotten record and lost its power
    at once, twice; while it ran in between it sent the snapshot, and no look met it alive."""
    replay("chaos-5187")


@pytest.mark.slow
def test_found_a_newcomer_learns_from_who_was_just_started_whom_to_wait_for() -> None:
    """n3 had lost its disk, came back on n2's side of a cut and met only n2, which had been started anew and knew the
    others from its disk alone. n3 counted n2 and nobody else, and compacted what those behind the cut did not have."""
    replay("chaos-folding-32")


@pytest.mark.slow
def test_found_a_damaged_disk_is_no_older_copy() -> None:
    """A record of n5's own log rotted and it started again, when others had compacted that log. A snapshot does not
    show where two histories part, so n5 took its disk for a restored backup: it handed back what the others hold."""
    replay("chaos-folding-125")


@pytest.mark.slow
def test_found_a_snapshot_that_ends_at_a_rotten_record_is_joined() -> None:
    """n4 lacked what the others had compacted, and its own record at the end of that snapshot had rotted: it could not
    compare the histories, took that for a conflict, and asked for the same snapshot again, for ever."""
    find("last-copies-rot")(69)


@pytest.mark.slow
def test_found_a_log_that_was_taken_back_whole_is_asked_for_no_more() -> None:
    """n4 had told n3 of a new log, and took it back before it left. At zero it still counted in n4's digest, so the two
    never agreed, and n3 asked for it for ever. (It had been taken back without need: the record by which n4 could tell
    its own history from another's was the damaged one.)"""
    find("last-copies-rot")(72)


def test_found_a_history_that_was_withdrawn_is_served_no_more() -> None:
    """n1's disk was an older copy, written to apart from the others, by as many writes as they held. It gave way, took
    in their history, and served its own once more, from records that were not deleted yet: proof that it had signed
    two. All dropped that log, and with it what n1 had acknowledged before."""
    find("apart-backup")(40005)


@pytest.mark.slow
def test_whose_disk_was_wiped_in_a_split_is_alone_with_its_new_log() -> None:
    """A false alarm of ``check_floors``: n4 was wiped and cut off, started twice, and compacted what it alone had."""
    replay("chaos-folding-194")


@pytest.mark.slow
def test_what_the_dead_took_along_may_stay_aside() -> None:
    """A false alarm of ``quiet``: n2 died for good, and of its last two frames n3 had got the second alone."""
    replay("chaos-105")


def test_found_a_record_that_proved_a_former_log_can_rot_after_a_refused_commit() -> None:
    """n2's disk refused a commit, so it went on in a new log; then the last record of the former one rotted, and what
    it held was never compacted for the others: all that n2 wrote from there on reached nobody."""
    replay("chaos-50521")


@pytest.mark.slow
def test_found_a_task_waits_for_the_other_side_of_a_cut_less_than_a_millisecond() -> None:
    """Less than half of one was none: it asked again and again how long it had to wait."""
    find("task-on-both-sides")(2)


@pytest.mark.slow
def test_found_who_waited_for_the_other_side_of_a_cut_looks_whether_it_went_on() -> None:
    """n4 had waited while n2 did all steps of a task. After the heal it began the task from its first step, until it
    heard that it did not own it any more."""
    find("tasks")(1000)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [64, 97])
def test_found_a_newcomer_whose_first_neighbour_is_behind_reads_no_old_messages(seed: int) -> None:
    find("newcomers")(seed)
